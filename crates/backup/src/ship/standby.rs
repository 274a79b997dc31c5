//! A member that does not upload. It checks that it could, reports if not, and takes over when the uploader fails.

use super::{CHECK_INTERVAL_MS, Failure, PROPOSAL_MS, Work, hold, shortened};
use crate::key::id_of;
use crate::trial;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{BackupMark, BackupReport};

/// So long nothing may get on before another member takes over, ms: normally, when the uploader cannot be reached, and
/// when it reports a problem.
const TIMEOUT_MS: u64 = 50_000;
const TIMEOUT_GONE_MS: u64 = 2_000;
const TIMEOUT_PROBLEM_MS: u64 = 10_000;
/// The members do not move at the same time, ms.
const STAGGER_MS: u64 = 250;
/// One that lacks a part of the log waits so many times as long: others may have it.
const LACKING_FACTOR: u64 = 5;
/// Between two checks while the last one found a problem, ms.
const RECHECK_MS: u64 = 3_000;
/// Between two tests of a replica's writes while they work, ms. A bucket with versioning keeps each of them.
const WRITE_TEST_MS: u64 = 3_600_000;
/// A manifest that lacks so many tokens is not the one that the uploader writes.
const TOKENS_BEHIND_MAX: u64 = 2;

const APART: &str = "it does not find what the uploader wrote. Either the place was emptied, or the members do not share it: \
    they all need the same directory or bucket";

#[derive(Default)]
pub(super) struct Standby {
    /// The uploader, its progress, and since when that is as it is.
    seen: Option<((u64, u64, i64), u64)>,
    /// Why this member could not upload, and whether that is because it sees another destination.
    trouble: Option<(String, bool)>,
    check_ms: u64,
    /// How far the uploader was at the last check, and whether it had a problem.
    checked: (u64, u64, bool),
    /// Whether the last check could expect a manifest.
    expected_manifest: bool,
    proposed_ms: Option<u64>,
    /// When it first saw the series.
    begun_ms: Option<u64>,
    /// When a replica tests its writes next.
    write_test_ms: u64,
}

impl Standby {
    pub(super) fn turn(&mut self, work: &mut Work<'_>, mark: &BackupMark) -> Option<Operation> {
        let now_ms = work.now.ms;
        if has_moved(work) && now_ms < *self.begun_ms.get_or_insert(now_ms) + hold::MOVED_WAIT_MS {
            return None;
        }

        // What an uploader with a problem does is no progress.
        let progress =
            if mark.problem.is_empty() { (mark.member, mark.index, mark.checked_unix_s) } else { (mark.member, 0, 0) };
        let is_idle =
            !work.view.has_tokens && work.view.is_covered_by(mark) && mark.problem.is_empty() && mark.member != 0;
        let since_ms =
            self.seen.filter(|(seen, _)| *seen == progress && !is_idle).map_or(now_ms, |(_, since_ms)| since_ms);
        self.seen = Some((progress, since_ms));

        // An idle cluster is checked once for each manifest.
        let state = (mark.index, mark.token_count, mark.problem.is_empty());
        let is_due = now_ms >= self.check_ms && (self.trouble.is_some() || self.check_ms == 0 || state != self.checked);
        if mark.member != 0 && (is_due || mark.proven.is_some() != self.expected_manifest) {
            self.checked = state;
            self.check(work, mark);
        }
        if self.proposed_ms.is_some_and(|proposed_ms| now_ms < proposed_ms + PROPOSAL_MS) {
            return None;
        }

        let proposal = if self.takes_over(work, mark, now_ms - since_ms) {
            let claim = BackupMark { member: work.member.id, home: work.member.home, ..mark.clone() };
            Some(work.proposal(mark, claim))
        } else {
            self.report(work)
        };
        proposal.inspect(|_| self.proposed_ms = Some(now_ms))
    }

    fn check(&mut self, work: &Work<'_>, mark: &BackupMark) {
        self.expected_manifest = mark.proven.is_some();
        let apart = || self.expected_manifest.then(|| (APART.to_owned(), true));
        self.trouble = match work
            .key_problem()
            .map_or_else(|| hold::confirm(work, mark), |text| Err(Failure::Passing(text)))
        {
            Ok(manifest) if manifest.token_count + TOKENS_BEHIND_MAX <= mark.token_count && mark.problem.is_empty() => {
                apart()
            }
            Err(Failure::NotHeld) => apart(),
            Err(Failure::Passing(text)) => Some((shortened(&text), false)),
            // The uploader deals with another cluster.
            Ok(_) | Err(Failure::TakenOver | Failure::Lacking) => None,
        };

        // A replica never uploads, so without this test it would first write during a recovery.
        if work.now.is_replica && self.trouble.is_none() && work.now.ms >= self.write_test_ms {
            match trial::test_writes(work.storage, work.directory, &format!("replica-{:x}", work.member.id)) {
                Ok(()) => self.write_test_ms = work.now.ms + WRITE_TEST_MS,
                Err(error) => {
                    self.trouble = Some((shortened(&format!("it cannot write to the backup: {error}")), false))
                }
            }
        }
        self.check_ms = work.now.ms + if self.trouble.is_some() { RECHECK_MS } else { CHECK_INTERVAL_MS };
    }

    fn takes_over(&self, work: &mut Work<'_>, mark: &BackupMark, waited_ms: u64) -> bool {
        let timeout_ms = match mark {
            _ if work.now.is_replica => return false,
            BackupMark { member: 0, .. } => 0,
            _ if matches!(self.trouble, Some((_, false))) => return false,
            _ if work.now.is_uploader_gone => TIMEOUT_GONE_MS,
            BackupMark { problem, .. } if !problem.is_empty() => TIMEOUT_PROBLEM_MS,
            _ => TIMEOUT_MS,
        };
        let Some(waited_ms) =
            waited_ms.checked_sub(work.now.rank * STAGGER_MS).filter(|&waited_ms| waited_ms >= timeout_ms)
        else {
            return false;
        };

        let next = work.log.read(mark.index + 1, work.view.applied.index, 1);
        let has_log = next.is_ok_and(|next| next.first().is_none_or(|entry| entry.index == mark.index + 1));
        has_log || waited_ms >= LACKING_FACTOR * timeout_ms.clamp(STAGGER_MS, TIMEOUT_PROBLEM_MS)
    }

    /// A report, if the cluster's is wrong or getting old.
    fn report(&self, work: &Work<'_>) -> Option<Operation> {
        let told = work.view.state.reports.iter().find(|report| report.member == work.member.id);
        let is_current = match (told, &self.trouble) {
            (Some(told), _) if told.home != work.member.home => false,
            (Some(told), None) => told.problem.is_empty(),
            (Some(told), Some((_, is_apart))) => {
                !told.problem.is_empty()
                    && told.is_apart == *is_apart
                    && work.now.unix_s.abs_diff(told.unix_s) * 1_000 < CHECK_INTERVAL_MS
            }
            _ => false,
        };
        if is_current || !work.view.has_tokens {
            return None;
        }

        let (problem, is_apart) = self.trouble.clone().unwrap_or_default();
        let (subject, member, key_id) = (work.series.run, work.member.id, id_of(work.member.key.as_ref()));
        let report = BackupReport {
            subject,
            member,
            unix_s: work.now.unix_s,
            problem,
            is_apart,
            key_id,
            home: work.member.home,
        };
        Some(Operation::BackupReport(Box::new(report)))
    }
}

/// Whether this member ran with another data directory or other URLs when it last reported. It may be one of a cloned cluster.
pub(super) fn has_moved(work: &Work<'_>) -> bool {
    work.view.state.reports.iter().any(|report| report.member == work.member.id && report.home != work.member.home)
}
