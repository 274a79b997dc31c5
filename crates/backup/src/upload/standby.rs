//! A member that does not upload. It checks that it could, reports if not, and takes over when the uploader fails.

use super::{CHECK_INTERVAL_MS, Context, PROPOSAL_TIMEOUT_MS, UploadError, ownership, problem_text, proposal};
use crate::key::id_of;
use crate::preflight;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupMark, BackupReport};

/// How long the upload may make no progress before another member takes over, ms: normally, when the uploader cannot be
/// reached, and when it reports a problem.
const TIMEOUT_MS: u64 = 50_000;
const TIMEOUT_GONE_MS: u64 = 2_000;
const TIMEOUT_PROBLEM_MS: u64 = 10_000;
/// The delay for each rank, so that the members do not all take over at once, ms.
const STAGGER_MS: u64 = 250;
/// A member with a gap in its log waits this many times as long, because another member may have the entries.
const LOG_GAP_FACTOR: u64 = 5;
/// The interval between two checks while the last one found a problem, ms.
const RECHECK_MS: u64 = 3_000;
/// The interval between two successful write tests, ms. A bucket with versioning keeps each of them.
const WRITE_TEST_MS: u64 = 3_600_000;
/// A manifest that is this many tokens behind the mark is not the one that the uploader writes.
const TOKENS_BEHIND_MAX: u64 = 2;

/// The values that a standby compares to tell whether the uploader advances.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Progress {
    uploader: u64,
    index: u64,
    listed_unix_s: i64,
}

#[derive(Default)]
pub(super) struct Standby {
    /// The uploader's progress, and the time at which it last changed.
    observed: Option<(Progress, u64)>,
    /// Why this member could not upload.
    problem: Option<UploadError>,
    check_ms: u64,
    /// The uploader's index and token count at the last check, and whether it was free of problems.
    checked: (u64, u64, bool),
    /// Whether the last check could expect a manifest.
    expected_manifest: bool,
    proposed_ms: Option<u64>,
    /// When this member began to wait because it has moved.
    begun_ms: Option<u64>,
    /// When this member tests its writes next.
    write_test_ms: u64,
}

impl Standby {
    pub(super) fn tick(&mut self, context: &mut Context<'_>, mark: &BackupMark) -> Option<Operation> {
        let now_ms = context.input.now_ms;
        if has_moved(context) && now_ms < *self.begun_ms.get_or_insert(now_ms) + ownership::MOVED_WAIT_MS {
            return None;
        }

        // The marks of an uploader with a problem do not count as progress.
        let progress = match mark.problem.is_empty() {
            true => Progress { uploader: mark.member, index: mark.index, listed_unix_s: mark.checked_unix_s },
            false => Progress { uploader: mark.member, ..Progress::default() },
        };
        let since_ms =
            self.observed.filter(|(observed, _)| *observed == progress).map_or(now_ms, |(_, since_ms)| since_ms);
        self.observed = Some((progress, since_ms));

        // An idle cluster is checked once for each manifest.
        let state = (mark.index, mark.token_count, mark.problem.is_empty());
        let is_due = now_ms >= self.check_ms && (self.problem.is_some() || self.check_ms == 0 || state != self.checked);
        if mark.member != 0 && (is_due || mark.verified_base.is_some() != self.expected_manifest) {
            self.checked = state;
            self.check(context, mark);
        }
        if self.proposed_ms.is_some_and(|proposed_ms| now_ms < proposed_ms + PROPOSAL_TIMEOUT_MS) {
            return None;
        }

        let proposal = if self.should_take_over(context, mark, now_ms - since_ms) {
            let takeover =
                BackupMark { member: context.member.id, location_hash: context.member.location_hash, ..mark.clone() };
            Some(proposal(mark, takeover))
        } else {
            self.report(context)
        };
        proposal.inspect(|_| self.proposed_ms = Some(now_ms))
    }

    fn check(&mut self, context: &Context<'_>, mark: &BackupMark) {
        self.expected_manifest = mark.verified_base.is_some();
        let not_shared = || self.expected_manifest.then_some(UploadError::NotShared);
        let manifest = context.check_key().and_then(|()| ownership::read_own_manifest(context, mark));
        let is_own = manifest.is_ok();
        self.problem = match manifest {
            Ok(manifest) if manifest.token_count + TOKENS_BEHIND_MAX <= mark.token_count && mark.problem.is_empty() => {
                not_shared()
            }
            Err(UploadError::NotOwned) => not_shared(),
            Err(UploadError::Absent) if !self.expected_manifest => None,
            // The uploader deals with another cluster.
            Ok(_) | Err(UploadError::TakenOver) => None,
            Err(error) => Some(error),
        };

        // Without this test, a member would first write when the uploader has failed, or during a recovery.
        if is_own && self.problem.is_none() && context.input.now_ms >= self.write_test_ms {
            let name = format!("member-{:x}", context.member.id);
            match preflight::test_writes(context.storage, context.directory, &name) {
                Ok(()) => self.write_test_ms = context.input.now_ms + WRITE_TEST_MS,
                Err(error) => self.problem = Some(UploadError::WriteTest(error)),
            }
        }
        self.check_ms = context.input.now_ms + if self.problem.is_some() { RECHECK_MS } else { CHECK_INTERVAL_MS };
    }

    /// Whether this member reaches the destination, but does not find there what the uploader wrote.
    fn sees_other_destination(&self) -> bool {
        matches!(self.problem, Some(UploadError::NotShared | UploadError::Absent))
    }

    fn should_take_over(&self, context: &mut Context<'_>, mark: &BackupMark, waited_ms: u64) -> bool {
        let timeout_ms = match mark {
            _ if context.input.is_replica => return false,
            BackupMark { member: 0, .. } => 0,
            // The write test also deletes, which an upload can do without.
            _ if !matches!(self.problem, None | Some(UploadError::NotShared | UploadError::WriteTest(_))) => {
                return false;
            }
            _ if context.input.is_uploader_gone => TIMEOUT_GONE_MS,
            BackupMark { problem, .. } if !problem.is_empty() => TIMEOUT_PROBLEM_MS,
            _ => TIMEOUT_MS,
        };
        let Some(waited_ms) =
            waited_ms.checked_sub(context.input.rank * STAGGER_MS).filter(|&waited_ms| waited_ms >= timeout_ms)
        else {
            return false;
        };

        let next = context.log.read(mark.index + 1, context.view.applied.index, 1);
        let has_log = next.is_ok_and(|next| next.first().is_none_or(|entry| entry.index == mark.index + 1));
        has_log || waited_ms >= LOG_GAP_FACTOR * timeout_ms.clamp(STAGGER_MS, TIMEOUT_PROBLEM_MS)
    }

    /// Returns a new report if this member's replicated report is wrong or about to expire.
    fn report(&self, context: &Context<'_>) -> Option<Operation> {
        let reported = context.view.state.reports.iter().find(|report| report.member == context.member.id);
        let is_current = match (reported, &self.problem) {
            (Some(reported), _) if reported.location_hash != context.member.location_hash => false,
            (Some(reported), None) => reported.problem.is_empty(),
            (Some(reported), Some(_)) => {
                !reported.problem.is_empty()
                    && reported.sees_other_destination == self.sees_other_destination()
                    && context.input.unix_s.abs_diff(reported.unix_s) * 1_000 < CHECK_INTERVAL_MS
            }
            _ => false,
        };
        if is_current {
            return None;
        }

        let (problem, sees_other_destination) =
            (self.problem.as_ref().map(problem_text).unwrap_or_default(), self.sees_other_destination());
        let (subject, member, key_id) =
            (context.series.series_id, context.member.id, id_of(context.member.key.as_ref()));
        let report = BackupReport {
            subject,
            member,
            unix_s: context.input.unix_s,
            problem,
            sees_other_destination,
            key_id,
            location_hash: context.member.location_hash,
        };
        Some(Operation::BackupReport(Box::new(report)))
    }
}

/// Whether this member ran with another data directory or other URLs when it last reported. It may be one of a cloned cluster.
pub(super) fn has_moved(context: &Context<'_>) -> bool {
    context
        .view
        .state
        .reports
        .iter()
        .any(|report| report.member == context.member.id && report.location_hash != context.member.location_hash)
}
