//! The small objects through which a recovery and the cluster that it replaces talk, in the backup destination.
//!
//! | object | writer | meaning |
//! |---|---|---|
//! | claim | a recovery that has not begun | "Does this timeline still serve?" It stops nobody. |
//! | answer | a member that has a leader | "It does." |
//! | notice | the recovered cluster | "This timeline was replaced." |
//! | receipt | the recovered cluster | "The notice was read back", so it is never written again. |
//!
//! None of them is encrypted, so a member with the wrong key takes part, too.

use crate::standing::{Certainty, Evidence, Situation, Verdict, decide};
use bytes::Bytes;
use quorate_backup::names::notice as notice_name;
use quorate_backup::storage::{ObjectStorage, StorageError};
use quorate_proto::quoratepb::Notice;

/// The pause between two looks, ms.
pub const LOOK_INTERVAL_MS: u64 = 5_000;

/// The contents of a notice. Release 0.4.0 knows the same three.
const CERTAIN: &[u8] = b"replaced\n";
const UNCONFIRMED: &[u8] = b"replaced, unless it serves\n";
const WITHDRAWN: &[u8] = b"withdrawn\n";

fn claim_name(timeline: u64) -> String {
    format!("{}.claim", notice_name(timeline))
}

fn answer_name(timeline: u64) -> String {
    format!("{}.serves", notice_name(timeline))
}

/// Asks a timeline whether it serves. `run` tells this claim from earlier ones.
pub(crate) fn claim(storage: &dyn ObjectStorage, timeline: u64, run: u64) -> Result<(), StorageError> {
    storage.put(&claim_name(timeline), format!("{run:016x}\n").into())
}

/// Returns the claim that a timeline has answered last, or nothing.
pub(crate) fn answer(storage: &dyn ObjectStorage, timeline: u64) -> Result<Bytes, StorageError> {
    Ok(storage.get(&answer_name(timeline))?.unwrap_or_default())
}

/// Reads the notice for a timeline.
pub fn read(storage: &dyn ObjectStorage, timeline: u64) -> Result<Option<Certainty>, StorageError> {
    Ok(match storage.get(&notice_name(timeline))?.as_deref() {
        Some(CERTAIN) => Some(Certainty::Certain),
        Some(UNCONFIRMED) => Some(Certainty::Unconfirmed),
        _ => None,
    })
}

/// Withdraws the notice for a timeline that serves, and returns whether there was one.
///
/// A cluster does this before it starts a backup in a destination. It could not answer a claim there, so its silence proved nothing.
pub fn withdraw(storage: &dyn ObjectStorage, timeline: u64) -> Result<bool, StorageError> {
    if read(storage, timeline)?.is_none() {
        return Ok(false);
    }
    storage.put(&notice_name(timeline), Bytes::from_static(WITHDRAWN)).map(|()| true)
}

/// Writes a notice that the timeline `own` owes, unless a receipt says that this was done.
fn deliver(storage: &dyn ObjectStorage, notice: &Notice, own: u64) -> Result<(), StorageError> {
    let name = notice_name(notice.timeline);
    let receipt = format!("{name}.by-{own:016x}");
    if storage.get(&receipt)?.is_some() {
        return Ok(());
    }

    // An unconfirmed notice must not weaken a certain one.
    let is_certain = notice.is_certain || read(storage, notice.timeline)? == Some(Certainty::Certain);
    let text = if is_certain { CERTAIN } else { UNCONFIRMED };
    storage.put(&name, Bytes::from_static(text))?;

    let found = storage.get(&name)?;
    if found.as_deref() != Some(text) && (is_certain || found.as_deref() != Some(WITHDRAWN)) {
        return Err(StorageError::Unavailable("the destination does not keep what is written to it".to_owned()));
    }
    storage.put(&receipt, Bytes::from_static(text))
}

/// One member's watch on its backup destination. It also writes the notices that its cluster owes there.
pub struct Lookout {
    owed: Vec<Notice>,
    failure: Option<StorageError>,
    next_ms: u64,
    is_starting: bool,
}

impl Lookout {
    /// `is_starting`: the process has just started, and found this backup running.
    pub fn new(owed: Vec<Notice>, is_starting: bool) -> Self {
        Self { owed, failure: None, next_ms: 0, is_starting }
    }

    /// Returns why a notice is still owed, if one is.
    pub fn failure(&self) -> Option<&StorageError> {
        self.failure.as_ref()
    }

    /// Looks, if it is time. A destination that cannot be read stops nobody; the uploader reports that.
    pub fn look(&mut self, now_ms: u64, timeline: u64, has_leader: bool, storage: &dyn ObjectStorage) -> Verdict {
        if timeline == 0 || now_ms < self.next_ms {
            return Verdict::Serve;
        }
        self.next_ms = now_ms + LOOK_INTERVAL_MS;

        let situation = Situation { is_starting: std::mem::take(&mut self.is_starting), has_leader };
        let verdict = react(storage, timeline, situation).unwrap_or_default();

        self.failure = None;
        while let Some(notice) = self.owed.last().filter(|_| self.failure.is_none()) {
            match deliver(storage, notice, timeline) {
                Ok(()) => drop(self.owed.pop()),
                Err(failure) => self.failure = Some(failure),
            }
        }
        verdict
    }
}

/// Reads the notice and the claim for a timeline, and answers them. [`Verdict::Refuse`] is returned only for a new answer.
fn react(storage: &dyn ObjectStorage, timeline: u64, situation: Situation) -> Result<Verdict, StorageError> {
    let notice = read(storage, timeline)?;
    let verdict = notice.map_or(Verdict::Serve, |certainty| decide(Evidence::Notice(certainty), situation));
    match verdict {
        Verdict::Wait | Verdict::Fence => return Ok(verdict),
        Verdict::Refuse => storage.put(&notice_name(timeline), Bytes::from_static(WITHDRAWN))?,
        Verdict::Serve => {}
    }

    if decide(Evidence::Claim, situation) == Verdict::Refuse
        && let Some(claim) = storage.get(&claim_name(timeline))?
        && claim != answer(storage, timeline)?
    {
        return storage.put(&answer_name(timeline), claim).map(|()| Verdict::Refuse);
    }
    Ok(verdict)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_backup::memory_storage::{Fault, MemoryStorage};

    const OLD: u64 = 7;
    const NEW: u64 = 8;

    fn heir(is_certain: bool) -> Lookout {
        Lookout::new(vec![Notice { timeline: OLD, is_certain, ..Notice::default() }], true)
    }

    fn verdict(storage: &MemoryStorage, is_starting: bool, has_leader: bool) -> Verdict {
        Lookout::new(Vec::new(), is_starting).look(0, OLD, has_leader, storage)
    }

    #[test]
    fn the_notices_of_release_0_4_keep_their_meaning() {
        for (text, at_start, later) in [
            ("replaced\n", Verdict::Fence, Verdict::Fence),
            ("replaced, unless it serves\n", Verdict::Wait, Verdict::Refuse),
            ("withdrawn\n", Verdict::Serve, Verdict::Serve),
        ] {
            let storage = MemoryStorage::default();
            storage.overwrite("replaced/0000000000000007", Some(text.into()));
            assert_eq!((verdict(&storage, true, false), verdict(&storage, false, true)), (at_start, later), "{text}");
        }
    }

    #[test]
    fn a_claim_stops_nobody_and_only_a_member_with_a_leader_answers_it_once() {
        let storage = MemoryStorage::default();
        claim(&storage, OLD, 1).unwrap();
        assert_eq!(verdict(&storage, true, false), Verdict::Serve);
        assert!(answer(&storage, OLD).unwrap().is_empty());

        assert_eq!(
            [true, false].map(|is_starting| verdict(&storage, is_starting, true)),
            [Verdict::Refuse, Verdict::Serve]
        );
        assert_eq!(answer(&storage, OLD).unwrap(), "0000000000000001\n");
    }

    #[test]
    fn a_notice_stays_owed_until_it_was_read_back_and_is_then_never_written_again() {
        let (storage, mut lookout) = (MemoryStorage::default(), heir(false));
        storage.fail(Fault::Refused);
        lookout.look(0, NEW, true, &storage);
        assert!(lookout.failure().is_some());

        storage.fail(Fault::None);
        lookout.look(LOOK_INTERVAL_MS, NEW, true, &storage);
        assert_eq!((lookout.failure(), verdict(&storage, false, true)), (None, Verdict::Refuse));

        heir(false).look(0, NEW, true, &storage);
        assert_eq!(verdict(&storage, true, false), Verdict::Serve);
    }

    #[test]
    fn an_unconfirmed_notice_does_not_weaken_a_certain_one() {
        let storage = MemoryStorage::default();
        heir(true).look(0, NEW, true, &storage);
        heir(false).look(0, NEW + 1, true, &storage);
        assert_eq!(verdict(&storage, false, true), Verdict::Fence);
    }
}
