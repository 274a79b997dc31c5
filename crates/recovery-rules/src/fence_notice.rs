//! The small objects in the backup destination through which a recovery probes and fences the cluster that it replaces.
//!
//! | object | writer | meaning |
//! |---|---|---|
//! | claim | a recovery that has not begun | "Does this timeline still serve?" It stops nobody. |
//! | answer | a member that has a leader | "It does." |
//! | notice | the recovered cluster | "This timeline was replaced." |
//! | receipt | the recovered cluster | "The notice was read back", so it is never written again. |
//!
//! If a recovery could not leave its claim, the recovered cluster probes later, with an unconfirmed notice. An old cluster that
//! serves withdraws that notice. Otherwise the recovered cluster makes it certain after the usual wait.
//!
//! None of these objects is encrypted, so that a member with the wrong key takes part, too.

use crate::fencing::{Certainty, Evidence, FencingDecision, LocalState, decide};
use bytes::Bytes;
use quorate_backup::catalog::list_all;
use quorate_backup::names::notice as notice_name;
use quorate_backup::storage::{ObjectStorage, StorageError};
use quorate_proto::quoratepb::Notice;

/// The interval at which each member polls the destination, ms.
pub const POLL_INTERVAL_MS: u64 = 5_000;

/// How long a timeline may take to answer, ms. Each member polls three times meanwhile, so that an election or a restart is not
/// mistaken for a lost cluster.
pub(crate) const ANSWER_WAIT_MS: u64 = 3 * POLL_INTERVAL_MS;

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

/// Asks a timeline whether it serves. `claim_id` distinguishes this claim from earlier ones.
pub(crate) fn claim(storage: &dyn ObjectStorage, timeline: u64, claim_id: u64) -> Result<(), StorageError> {
    storage.put(&claim_name(timeline), format!("{claim_id:016x}\n").into())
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

/// The state of a notice's delivery.
enum Delivery {
    Done,
    /// The notice is unconfirmed, and the old timeline may still withdraw it.
    AwaitingAnswer,
    Withdrawn,
}

/// Takes the next step in a notice's delivery. `has_waited` says whether it has been unconfirmed for the whole wait.
fn deliver(storage: &dyn ObjectStorage, notice: &Notice, has_waited: bool) -> Result<Delivery, StorageError> {
    let name = notice_name(notice.timeline);
    let receipt_name = format!("{name}.receipt-{:016x}", notice.id);
    let (receipt, found) = (storage.get(&receipt_name)?, storage.get(&name)?);
    let text = match (receipt.as_deref(), found.as_deref()) {
        (None, found) if notice.is_certain || found == Some(CERTAIN) => CERTAIN,
        (None, _) if has_stopped_backup(storage, notice.timeline)? => return Ok(Delivery::Done),
        (None, _) => UNCONFIRMED,
        (Some(UNCONFIRMED), Some(UNCONFIRMED)) if has_waited => CERTAIN,
        (Some(UNCONFIRMED), Some(UNCONFIRMED)) => return Ok(Delivery::AwaitingAnswer),
        (Some(_), Some(WITHDRAWN)) => return Ok(Delivery::Withdrawn),
        (Some(_), _) => return Ok(Delivery::Done),
    };

    storage.put(&name, Bytes::from_static(text))?;
    if storage.get(&name)?.is_none_or(|found| found != text && found != WITHDRAWN) {
        return Err(StorageError::WriteLost);
    }
    storage.put(&receipt_name, Bytes::from_static(text))?;
    Ok(if text == CERTAIN { Delivery::Done } else { Delivery::AwaitingAnswer })
}

/// Returns whether the operator has stopped a timeline's backup, so that it could not withdraw a notice.
fn has_stopped_backup(storage: &dyn ObjectStorage, timeline: u64) -> Result<bool, StorageError> {
    let mut manifests = list_all(storage)?.into_iter().filter_map(|series| series.manifest);
    let newest = manifests.rfind(|manifest| manifest.timeline.is_some_and(|named| named.id == timeline));
    Ok(newest.is_some_and(|manifest| manifest.has_ended))
}

/// A problem that the last poll has found, and that the operator must know about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchProblem {
    /// The member cannot read or answer the claims for its own timeline.
    CannotAnswer(StorageError),
    /// The member cannot write a notice for a timeline that its cluster has replaced.
    CannotDeliver(StorageError),
    /// This timeline has withdrawn its notice, so it serves beside the cluster that replaced it.
    Withdrawn(u64),
}

/// Polls a member's backup destination for claims and notices. It also delivers the notices of the member's own cluster there.
pub struct FenceWatcher {
    /// The notices to deliver, each with the time since which it has been seen unconfirmed.
    pending: Vec<(Notice, Option<u64>)>,
    problem: Option<WatchProblem>,
    next_ms: u64,
    is_starting: bool,
    /// The name of the object that this member has last failed to write as its answer.
    failed_answer: Option<String>,
}

impl FenceWatcher {
    /// `is_starting` says whether the process has just started and found this backup running.
    pub fn new(pending: Vec<Notice>, is_starting: bool) -> Self {
        let pending = pending.into_iter().map(|notice| (notice, None)).collect();
        Self { pending, problem: None, next_ms: 0, is_starting, failed_answer: None }
    }

    pub fn problem(&self) -> Option<&WatchProblem> {
        self.problem.as_ref()
    }

    /// Polls the destination if a poll is due. A destination that cannot be read stops no member.
    pub fn poll(
        &mut self,
        now_ms: u64,
        timeline: u64,
        has_leader: bool,
        storage: &dyn ObjectStorage,
    ) -> FencingDecision {
        if timeline == 0 || now_ms < self.next_ms {
            return FencingDecision::Serve;
        }
        self.next_ms = now_ms + POLL_INTERVAL_MS;

        let is_starting = std::mem::take(&mut self.is_starting);
        let reaction = self.has_failed_to_answer(storage, timeline).and_then(|has_failed_to_answer| {
            self.check_own_timeline(storage, timeline, LocalState { is_starting, has_leader, has_failed_to_answer })
        });
        self.problem = reaction.clone().err().map(WatchProblem::CannotAnswer);
        self.deliver_pending(now_ms, storage);
        reaction.unwrap_or_default()
    }

    /// Returns whether the cluster's answer is missing because this member failed to write it. A claim that another member has
    /// answered since does not count.
    fn has_failed_to_answer(&mut self, storage: &dyn ObjectStorage, timeline: u64) -> Result<bool, StorageError> {
        if self.failed_answer == Some(answer_name(timeline))
            && storage.get(&claim_name(timeline))? == Some(answer(storage, timeline)?)
        {
            self.failed_answer = None;
        }
        Ok(self.failed_answer.is_some())
    }

    /// Reads the notice and the claim for a timeline, and answers them. [`FencingDecision::RejectRecovery`] is returned only for a new answer.
    fn check_own_timeline(
        &mut self,
        storage: &dyn ObjectStorage,
        timeline: u64,
        local_state: LocalState,
    ) -> Result<FencingDecision, StorageError> {
        let notice = read(storage, timeline)?;
        let decision =
            notice.map_or(FencingDecision::Serve, |certainty| decide(Evidence::Notice(certainty), local_state));
        match decision {
            FencingDecision::Wait | FencingDecision::Fence => return Ok(decision),
            FencingDecision::RejectRecovery => {
                self.write_answer(storage, &notice_name(timeline), Bytes::from_static(WITHDRAWN))?
            }
            FencingDecision::Serve => {}
        }

        if decide(Evidence::Claim, local_state) == FencingDecision::RejectRecovery
            && let Some(claim) = storage.get(&claim_name(timeline))?
            && claim != answer(storage, timeline)?
        {
            self.write_answer(storage, &answer_name(timeline), claim)?;
            return Ok(FencingDecision::RejectRecovery);
        }
        Ok(decision)
    }

    fn write_answer(&mut self, storage: &dyn ObjectStorage, name: &str, text: Bytes) -> Result<(), StorageError> {
        let written = storage.put(name, text);
        self.failed_answer = written.is_err().then(|| name.to_owned());
        written
    }

    /// Takes the next step in the delivery of each pending notice.
    fn deliver_pending(&mut self, now_ms: u64, storage: &dyn ObjectStorage) {
        self.pending.retain_mut(|(notice, unconfirmed_since_ms)| {
            let has_waited = unconfirmed_since_ms
                .is_some_and(|unconfirmed_since_ms| now_ms >= unconfirmed_since_ms + ANSWER_WAIT_MS);
            let problem = match deliver(storage, notice, has_waited) {
                Ok(Delivery::Done) => return false,
                Ok(Delivery::AwaitingAnswer) => {
                    unconfirmed_since_ms.get_or_insert(now_ms);
                    return true;
                }
                Ok(Delivery::Withdrawn) => WatchProblem::Withdrawn(notice.timeline),
                Err(failure) => WatchProblem::CannotDeliver(failure),
            };

            // The old timeline may have failed to write its answer, too, so the wait begins again.
            (self.problem, *unconfirmed_since_ms) = (Some(problem), None);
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

    fn recovered_cluster(is_certain: bool) -> FenceWatcher {
        FenceWatcher::new(vec![Notice { timeline: OLD, is_certain, id: is_certain.into(), ..Notice::default() }], true)
    }

    fn decision(storage: &MemoryStorage, is_starting: bool, has_leader: bool) -> FencingDecision {
        FenceWatcher::new(Vec::new(), is_starting).poll(0, OLD, has_leader, storage)
    }

    #[test]
    fn the_notices_of_release_0_4_keep_their_meaning() {
        for (text, at_start, later) in [
            ("replaced\n", FencingDecision::Fence, FencingDecision::Fence),
            ("replaced, unless it serves\n", FencingDecision::Wait, FencingDecision::RejectRecovery),
            ("withdrawn\n", FencingDecision::Serve, FencingDecision::Serve),
        ] {
            let storage = MemoryStorage::default();
            storage.overwrite("replaced/0000000000000007", Some(text.into()));
            assert_eq!((decision(&storage, true, false), decision(&storage, false, true)), (at_start, later), "{text}");
        }
    }

    #[test]
    fn a_claim_stops_nobody_and_only_a_member_with_a_leader_answers_it_once() {
        let storage = MemoryStorage::default();
        claim(&storage, OLD, 1).unwrap();
        assert_eq!(decision(&storage, true, false), FencingDecision::Serve);
        assert!(answer(&storage, OLD).unwrap().is_empty());

        assert_eq!(
            [true, false].map(|is_starting| decision(&storage, is_starting, true)),
            [FencingDecision::RejectRecovery, FencingDecision::Serve]
        );
        assert_eq!(answer(&storage, OLD).unwrap(), "0000000000000001\n");
    }

    #[test]
    fn a_notice_stays_pending_until_it_was_read_back_and_is_then_never_written_again() {
        let (storage, mut watcher) = (MemoryStorage::default(), recovered_cluster(false));
        storage.fail(Fault::Refused);
        watcher.poll(0, NEW, true, &storage);
        assert!(matches!(watcher.problem(), Some(WatchProblem::CannotDeliver(_))));

        storage.fail(Fault::None);
        watcher.poll(POLL_INTERVAL_MS, NEW, true, &storage);
        assert_eq!((watcher.problem(), decision(&storage, false, true)), (None, FencingDecision::RejectRecovery));

        let mut restarted = recovered_cluster(false);
        restarted.poll(0, NEW, true, &storage);
        assert_eq!(
            (restarted.problem(), decision(&storage, true, false)),
            (Some(&WatchProblem::Withdrawn(OLD)), FencingDecision::Serve)
        );
    }

    #[test]
    fn an_unconfirmed_notice_becomes_certain_if_nobody_withdraws_it() {
        let (storage, mut watcher) = (MemoryStorage::default(), recovered_cluster(false));
        let certainties = [0, ANSWER_WAIT_MS - POLL_INTERVAL_MS, ANSWER_WAIT_MS].map(|now_ms| {
            watcher.poll(now_ms, NEW, true, &storage);
            read(&storage, OLD).unwrap().unwrap()
        });
        assert_eq!(certainties, [Certainty::Unconfirmed, Certainty::Unconfirmed, Certainty::Certain]);
    }

    #[test]
    fn a_cluster_that_could_not_write_its_answer_is_not_fenced_for_its_silence() {
        let (storage, mut serving) = (MemoryStorage::default(), FenceWatcher::new(Vec::new(), false));
        claim(&storage, OLD, 1).unwrap();
        storage.fail(Fault::Refused);
        serving.poll(0, OLD, true, &storage);
        assert!(matches!(serving.problem(), Some(WatchProblem::CannotAnswer(_))));

        storage.fail(Fault::None);
        recovered_cluster(true).poll(0, NEW, true, &storage);
        assert_eq!(serving.poll(POLL_INTERVAL_MS, OLD, true, &storage), FencingDecision::RejectRecovery);
        assert_eq!(read(&storage, OLD), Ok(None));
    }

    #[test]
    fn an_answer_that_gets_through_late_does_not_defeat_a_later_recovery() {
        let (storage, mut serving) = (MemoryStorage::default(), FenceWatcher::new(Vec::new(), false));
        claim(&storage, OLD, 1).unwrap();
        for (poll, fault) in [(0, Fault::Refused), (1, Fault::None)] {
            storage.fail(fault);
            serving.poll(poll * POLL_INTERVAL_MS, OLD, true, &storage);
        }

        recovered_cluster(true).poll(0, NEW, true, &storage);
        assert_eq!(serving.poll(2 * POLL_INTERVAL_MS, OLD, true, &storage), FencingDecision::Fence);
    }

    #[test]
    fn a_claim_that_another_member_has_answered_does_not_defeat_a_later_recovery() {
        let (storage, mut serving) = (MemoryStorage::default(), FenceWatcher::new(Vec::new(), false));
        claim(&storage, OLD, 1).unwrap();
        storage.fail(Fault::Refused);
        serving.poll(0, OLD, true, &storage);

        storage.fail(Fault::None);
        assert_eq!(decision(&storage, false, true), FencingDecision::RejectRecovery);
        recovered_cluster(true).poll(0, NEW, true, &storage);
        assert_eq!(serving.poll(POLL_INTERVAL_MS, OLD, true, &storage), FencingDecision::Fence);
    }

    #[test]
    fn a_timeline_whose_backup_was_stopped_is_not_asked_late() {
        let storage = MemoryStorage::default();
        let timeline = Some(Timeline { id: OLD, ..Timeline::default() });
        let ended = BackupManifest { timeline, has_ended: true, ..BackupManifest::default() };
        manifest::write(&storage, &names::directory(&BackupSeries { series_id: 1, ..BackupSeries::default() }), &ended)
            .unwrap();

        recovered_cluster(false).poll(0, NEW, true, &storage);
        assert_eq!(read(&storage, OLD), Ok(None));
    }

    #[test]
    fn an_unconfirmed_notice_does_not_weaken_a_certain_one() {
        let storage = MemoryStorage::default();
        recovered_cluster(true).poll(0, NEW, true, &storage);
        recovered_cluster(false).poll(0, NEW + 1, true, &storage);
        assert_eq!(decision(&storage, false, true), FencingDecision::Fence);
    }
}
