//! The small objects through which a recovery and the cluster that it replaces talk, in the backup destination.
//!
//! | object | writer | meaning |
//! |---|---|---|
//! | claim | a recovery that has not begun | "Does this timeline still serve?" It stops nobody. |
//! | answer | a member that has a leader | "It does." |
//! | notice | the recovered cluster | "This timeline was replaced." |
//! | receipt | the recovered cluster | "The notice was read back", so it is never written again. |
//!
//! A recovery that could not leave its claim asks later, with an unconfirmed notice. A cluster that serves withdraws that.
//! Otherwise the recovered cluster makes it certain after the usual wait.
//!
//! None of them is encrypted, so a member with the wrong key takes part, too.

use crate::standing::{Certainty, Evidence, Situation, Verdict, decide};
use bytes::Bytes;
use quorate_backup::catalog::survey;
use quorate_backup::names::notice as notice_name;
use quorate_backup::storage::{ObjectStorage, StorageError};
use quorate_proto::quoratepb::Notice;

/// The pause between two looks, ms.
pub const LOOK_INTERVAL_MS: u64 = 5_000;

/// Each member looks three times within this wait, so an election or a restart does not pass for silence, ms.
pub(crate) const ANSWER_WAIT_MS: u64 = 3 * LOOK_INTERVAL_MS;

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

/// How far a notice has got.
enum Delivery {
    Done,
    /// It is unconfirmed, and waits for an answer.
    Asking,
    Withdrawn,
}

/// Takes the next step with a notice. `has_waited`: it has stood unconfirmed for the whole wait.
fn deliver(storage: &dyn ObjectStorage, notice: &Notice, has_waited: bool) -> Result<Delivery, StorageError> {
    let name = notice_name(notice.timeline);
    let receipt_name = format!("{name}.receipt-{:016x}", notice.id);
    let (receipt, found) = (storage.get(&receipt_name)?, storage.get(&name)?);
    let text = match (receipt.as_deref(), found.as_deref()) {
        (None, found) if notice.is_certain || found == Some(CERTAIN) => CERTAIN,
        (None, _) if has_stopped_backup(storage, notice.timeline)? => return Ok(Delivery::Done),
        (None, _) => UNCONFIRMED,
        (Some(UNCONFIRMED), Some(UNCONFIRMED)) if has_waited => CERTAIN,
        (Some(UNCONFIRMED), Some(UNCONFIRMED)) => return Ok(Delivery::Asking),
        (Some(_), Some(WITHDRAWN)) => return Ok(Delivery::Withdrawn),
        (Some(_), _) => return Ok(Delivery::Done),
    };

    storage.put(&name, Bytes::from_static(text))?;
    if storage.get(&name)?.is_none_or(|found| found != text && found != WITHDRAWN) {
        return Err(StorageError::Unavailable("the destination does not keep what is written to it".to_owned()));
    }
    storage.put(&receipt_name, Bytes::from_static(text))?;
    Ok(if text == CERTAIN { Delivery::Done } else { Delivery::Asking })
}

/// Returns whether the operator has stopped a timeline's backup, so that it could not withdraw a notice.
fn has_stopped_backup(storage: &dyn ObjectStorage, timeline: u64) -> Result<bool, StorageError> {
    let mut manifests = survey(storage)?.into_iter().filter_map(|run| run.manifest);
    let newest = manifests.rfind(|manifest| manifest.timeline.is_some_and(|named| named.id == timeline));
    Ok(newest.is_some_and(|manifest| manifest.has_ended))
}

/// A problem that a member has found at its last look, and that the operator must know about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The member cannot read or answer the claims for its own timeline.
    Deaf(StorageError),
    /// It cannot write a notice that its cluster owes.
    Owed(StorageError),
    /// This timeline has withdrawn its notice, so it serves beside the cluster that replaced it.
    Withdrawn(u64),
}

/// One member's watch on its backup destination. It also writes the notices that its cluster owes there.
pub struct Lookout {
    /// Each notice with the time since which it was seen to stand unconfirmed.
    owed: Vec<(Notice, Option<u64>)>,
    trouble: Option<Trouble>,
    next_ms: u64,
    is_starting: bool,
    /// Whether this member's last answer could not be written.
    is_unheard: bool,
}

impl Lookout {
    /// `is_starting`: the process has just started, and found this backup running.
    pub fn new(owed: Vec<Notice>, is_starting: bool) -> Self {
        let owed = owed.into_iter().map(|notice| (notice, None)).collect();
        Self { owed, trouble: None, next_ms: 0, is_starting, is_unheard: false }
    }

    pub fn trouble(&self) -> Option<&Trouble> {
        self.trouble.as_ref()
    }

    /// Looks, if it is time. A destination that cannot be read stops nobody.
    pub fn look(&mut self, now_ms: u64, timeline: u64, has_leader: bool, storage: &dyn ObjectStorage) -> Verdict {
        if timeline == 0 || now_ms < self.next_ms {
            return Verdict::Serve;
        }
        self.next_ms = now_ms + LOOK_INTERVAL_MS;

        let (is_starting, is_unheard) = (std::mem::take(&mut self.is_starting), self.is_unheard);
        let reaction = self.react(storage, timeline, Situation { is_starting, has_leader, is_unheard });
        self.trouble = reaction.clone().err().map(Trouble::Deaf);
        self.pay(now_ms, storage);
        reaction.unwrap_or_default()
    }

    /// Reads the notice and the claim for a timeline, and answers them. [`Verdict::Refuse`] is returned only for a new answer.
    fn react(
        &mut self,
        storage: &dyn ObjectStorage,
        timeline: u64,
        situation: Situation,
    ) -> Result<Verdict, StorageError> {
        let notice = read(storage, timeline)?;
        let verdict = notice.map_or(Verdict::Serve, |certainty| decide(Evidence::Notice(certainty), situation));
        match verdict {
            Verdict::Wait | Verdict::Fence => return Ok(verdict),
            Verdict::Refuse => self.answer(storage, &notice_name(timeline), Bytes::from_static(WITHDRAWN))?,
            Verdict::Serve => {}
        }

        if decide(Evidence::Claim, situation) == Verdict::Refuse
            && let Some(claim) = storage.get(&claim_name(timeline))?
            && claim != answer(storage, timeline)?
        {
            self.answer(storage, &answer_name(timeline), claim)?;
            return Ok(Verdict::Refuse);
        }
        Ok(verdict)
    }

    fn answer(&mut self, storage: &dyn ObjectStorage, name: &str, text: Bytes) -> Result<(), StorageError> {
        let written = storage.put(name, text);
        self.is_unheard = written.is_err();
        written
    }

    /// Takes the next step with each notice that is owed.
    fn pay(&mut self, now_ms: u64, storage: &dyn ObjectStorage) {
        self.owed.retain_mut(|(notice, asked_ms)| {
            let has_waited = asked_ms.is_some_and(|asked_ms| now_ms >= asked_ms + ANSWER_WAIT_MS);
            let trouble = match deliver(storage, notice, has_waited) {
                Ok(Delivery::Done) => return false,
                Ok(Delivery::Asking) => {
                    asked_ms.get_or_insert(now_ms);
                    return true;
                }
                Ok(Delivery::Withdrawn) => Trouble::Withdrawn(notice.timeline),
                Err(failure) => Trouble::Owed(failure),
            };

            // A destination that fails here may have kept the answer out, too.
            (self.trouble, *asked_ms) = (Some(trouble), None);
            true
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_backup::memory_storage::{Fault, MemoryStorage};
    use quorate_backup::{manifest, names};
    use quorate_proto::quoratepb::{BackupManifest, BackupSeries, Timeline};

    const OLD: u64 = 7;
    const NEW: u64 = 8;

    fn heir(is_certain: bool) -> Lookout {
        Lookout::new(vec![Notice { timeline: OLD, is_certain, id: is_certain.into(), ..Notice::default() }], true)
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
        assert!(matches!(lookout.trouble(), Some(Trouble::Owed(_))));

        storage.fail(Fault::None);
        lookout.look(LOOK_INTERVAL_MS, NEW, true, &storage);
        assert_eq!((lookout.trouble(), verdict(&storage, false, true)), (None, Verdict::Refuse));

        let mut restarted = heir(false);
        restarted.look(0, NEW, true, &storage);
        assert_eq!(
            (restarted.trouble(), verdict(&storage, true, false)),
            (Some(&Trouble::Withdrawn(OLD)), Verdict::Serve)
        );
    }

    #[test]
    fn an_unconfirmed_notice_becomes_certain_if_nobody_withdraws_it() {
        let (storage, mut lookout) = (MemoryStorage::default(), heir(false));
        let certainties = [0, ANSWER_WAIT_MS - LOOK_INTERVAL_MS, ANSWER_WAIT_MS].map(|now_ms| {
            lookout.look(now_ms, NEW, true, &storage);
            read(&storage, OLD).unwrap().unwrap()
        });
        assert_eq!(certainties, [Certainty::Unconfirmed, Certainty::Unconfirmed, Certainty::Certain]);
    }

    #[test]
    fn a_cluster_that_could_not_write_its_answer_is_not_fenced_for_its_silence() {
        let (storage, mut serving) = (MemoryStorage::default(), Lookout::new(Vec::new(), false));
        claim(&storage, OLD, 1).unwrap();
        storage.fail(Fault::Refused);
        serving.look(0, OLD, true, &storage);
        assert!(matches!(serving.trouble(), Some(Trouble::Deaf(_))));

        storage.fail(Fault::None);
        heir(true).look(0, NEW, true, &storage);
        assert_eq!(serving.look(LOOK_INTERVAL_MS, OLD, true, &storage), Verdict::Refuse);
        assert_eq!(read(&storage, OLD), Ok(None));
    }

    #[test]
    fn an_answer_that_gets_through_late_does_not_defeat_a_later_recovery() {
        let (storage, mut serving) = (MemoryStorage::default(), Lookout::new(Vec::new(), false));
        claim(&storage, OLD, 1).unwrap();
        for (look, fault) in [(0, Fault::Refused), (1, Fault::None)] {
            storage.fail(fault);
            serving.look(look * LOOK_INTERVAL_MS, OLD, true, &storage);
        }

        heir(true).look(0, NEW, true, &storage);
        assert_eq!(serving.look(2 * LOOK_INTERVAL_MS, OLD, true, &storage), Verdict::Fence);
    }

    #[test]
    fn a_timeline_whose_backup_was_stopped_is_not_asked_late() {
        let storage = MemoryStorage::default();
        let timeline = Some(Timeline { id: OLD, ..Timeline::default() });
        let ended = BackupManifest { timeline, has_ended: true, ..BackupManifest::default() };
        manifest::write(&storage, &names::directory(&BackupSeries { run: 1, ..BackupSeries::default() }), &ended)
            .unwrap();

        heir(false).look(0, NEW, true, &storage);
        assert_eq!(read(&storage, OLD), Ok(None));
    }

    #[test]
    fn an_unconfirmed_notice_does_not_weaken_a_certain_one() {
        let storage = MemoryStorage::default();
        heir(true).look(0, NEW, true, &storage);
        heir(false).look(0, NEW + 1, true, &storage);
        assert_eq!(verdict(&storage, false, true), Verdict::Fence);
    }
}
