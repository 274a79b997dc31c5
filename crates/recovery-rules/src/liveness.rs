//! The liveness probe: finds out through the backup destination whether the cluster that a recovery would replace still serves.
//!
//! A member calls [`probe_destination`] once to leave a claim, and then repeatedly until the wait is over. The command compares
//! the results with [`LivenessProbe::ensure_silent`]. A cluster is alive if it answers the claim, uploads an entry that no
//! surviving member has, or commits a new ownership token. Members of releases 0.3 and 0.4 do not know claims, and commit a
//! token when they see the probe object that is written with the claim.

use crate::fence_notice::{self, ANSWER_WAIT_MS, POLL_INTERVAL_MS};
use crate::fencing::Certainty;
use crate::flags::RecoveryFlags;
use crate::member_report::{MemberReport, fence_id};
use crate::refusal::{Refusal, SignOfLife};
use quorate_backup::catalog::{StoredSeries, list_all};
use quorate_backup::storage::{ObjectStorage, StorageError};
use quorate_backup::upload::{listing_interval_ms, send_probe};
use quorate_proto::quoratepb::{BackupManifest, Destination, LifeSign, LivenessRequest, Notice};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of notices that a recovered cluster remembers.
const NOTICES_MAX: usize = 32;

/// Returns these timelines, and all timelines in a destination that a chain of recoveries connects with them.
pub fn related_timelines(all_series: &[StoredSeries], ids: impl IntoIterator<Item = u64>) -> BTreeSet<u64> {
    let timelines = all_series.iter().filter_map(|series| series.manifest.as_ref()?.timeline);
    let links: Vec<[u64; 2]> = timelines
        .filter(|timeline| timeline.is_recovery)
        .map(|timeline| [timeline.id, timeline.parent])
        .filter(|link| !link.contains(&0))
        .collect();

    let mut related: BTreeSet<u64> = ids.into_iter().filter(|&id| id != 0).collect();
    while let Some(link) = links.iter().find(|[child, parent]| related.contains(child) != related.contains(parent)) {
        related.extend(link);
    }
    related
}

/// Reads the signs of life in a destination, and then leaves claims if the request has a claim id. `is_own` recognizes the
/// series of the member's configured cluster. It selects the timelines if the request names none, as for a snapshot file.
pub fn probe_destination(
    storage: &dyn ObjectStorage,
    url: &str,
    probe_request: &LivenessRequest,
    is_own: &dyn Fn(&BackupManifest) -> bool,
) -> Destination {
    let mut destination = Destination { url: url.to_owned(), ..Destination::default() };
    match read_signs(storage, probe_request, is_own) {
        Ok(signs) => destination.signs = signs,
        Err(failure) => destination.read_failure = failure.to_string(),
    }

    let leave_claim = |sign: &LifeSign| {
        fence_notice::claim(storage, sign.timeline, probe_request.claim)?;
        send_probe(storage, &sign.series, probe_request.claim as u8)
    };
    let mut to_probe = destination.signs.iter().filter(|sign| probe_request.claim != 0 && may_answer(sign));
    destination.write_failure =
        to_probe.try_for_each(leave_claim).err().map(|failure| failure.to_string()).unwrap_or_default();
    destination
}

fn read_signs(
    storage: &dyn ObjectStorage,
    probe_request: &LivenessRequest,
    is_own: &dyn Fn(&BackupManifest) -> bool,
) -> Result<Vec<LifeSign>, StorageError> {
    let all_series = list_all(storage)?;
    let related = related_timelines(&all_series, probe_request.timelines.iter().copied());

    // Only the newest series of each timeline counts.
    let mut signs = BTreeMap::new();
    for (series, manifest) in all_series.iter().filter_map(|series| Some((series, series.manifest.as_ref()?))) {
        let timeline = manifest.timeline.map_or(0, |timeline| timeline.id);
        if related.contains(&timeline) || related.is_empty() && is_own(manifest) {
            let probe_wait_ms = listing_interval_ms(series.objects.len()) + POLL_INTERVAL_MS;
            let sign = LifeSign {
                timeline,
                cluster_id: manifest.cluster_id,
                series: series.directory.clone(),
                index: series.end(),
                token_count: manifest.token_count,
                is_stopped: manifest.has_ended,
                wait_ms: if manifest.answers_claims { ANSWER_WAIT_MS } else { probe_wait_ms },
                ..LifeSign::default()
            };
            signs.insert(timeline, sign);
        }
    }

    for sign in signs.values_mut() {
        sign.is_fenced = fence_notice::read(storage, sign.timeline)? == Some(Certainty::Certain);
        sign.answer = fence_notice::answer(storage, sign.timeline)?;
    }
    Ok(signs.into_values().collect())
}

/// Whether a timeline may still serve and poll the destination.
fn may_answer(sign: &LifeSign) -> bool {
    !sign.is_stopped && !sign.is_fenced
}

/// The first state of the destinations, with which later states are compared.
pub struct LivenessProbe<'a> {
    reports: &'a [MemberReport],
    flags: &'a RecoveryFlags,
    probe_request: &'a LivenessRequest,
    first: Vec<Destination>,
}

impl<'a> LivenessProbe<'a> {
    /// `reports` come from the members that take part. `probe_request` has the claim id, and `first` is the first state of the
    /// destinations.
    pub fn new(
        reports: &'a [MemberReport],
        flags: &'a RecoveryFlags,
        probe_request: &'a LivenessRequest,
        first: Vec<Destination>,
    ) -> Self {
        Self { reports, flags, probe_request, first }
    }

    fn members_of(&self, timeline: u64) -> impl Iterator<Item = &'a MemberReport> {
        self.reports.iter().filter(move |member| member.data_summary().is_some() && member.timeline().id == timeline)
    }

    /// Whether a member of this timeline has reported a leader, so that the recovery stops the timeline through the peer ports.
    /// A clone of a whole cluster has the original's ids, so stopping it must never fence the original through the destination.
    fn has_leader_at_peer_port(&self, timeline: u64) -> bool {
        self.members_of(timeline).any(MemberReport::has_leader)
    }

    /// Whether a sign of life from this timeline refuses the recovery.
    fn must_be_silent(&self, sign: &LifeSign) -> bool {
        may_answer(sign)
            && !self.has_leader_at_peer_port(sign.timeline)
            && !self.flags.fences(fence_id(sign.timeline, sign.cluster_id))
    }

    /// How long the timelines may take to answer, ms.
    pub fn wait_ms(&self) -> u64 {
        let signs = self.first.iter().flat_map(|destination| &destination.signs);
        signs.filter(|sign| self.must_be_silent(sign)).map(|sign| sign.wait_ms).max().unwrap_or(0)
    }

    /// Refuses the recovery if a timeline has shown a sign of life since the first state was read.
    pub fn ensure_silent(&self, later: &[Destination]) -> Result<(), Refusal> {
        for (first, later) in self.first.iter().zip(later) {
            for before in first.signs.iter().filter(|sign| self.must_be_silent(sign)) {
                let url = first.url.clone();
                if !later.read_failure.is_empty() {
                    return Err(Refusal::NoAnswerRead { url, failure: later.read_failure.clone() });
                }

                let after = later.signs.iter().find(|sign| sign.timeline == before.timeline);
                if let Some(sign) = after.and_then(|after| self.sign_of_life(before, after)) {
                    let cluster_id = before.cluster_id;
                    return Err(Refusal::ServesElsewhere {
                        cluster_id,
                        url,
                        sign,
                        id: fence_id(before.timeline, cluster_id),
                    });
                }
            }
        }
        Ok(())
    }

    fn sign_of_life(&self, before: &LifeSign, after: &LifeSign) -> Option<SignOfLife> {
        // A survivor without a quorum may still upload what it has.
        let held = self
            .members_of(before.timeline)
            .filter_map(MemberReport::data_summary)
            .map(|data_summary| data_summary.index);
        if after.answer != before.answer {
            Some(SignOfLife::AnsweredClaim)
        } else if after.index > held.fold(before.index, u64::max) {
            Some(SignOfLife::NewEntries)
        } else if after.series != before.series || after.token_count > before.token_count {
            Some(SignOfLife::NewManifest)
        } else {
            None
        }
    }

    /// Returns the notices that the recovered cluster must write, including those of the members' earlier recoveries. There is
    /// none for a timeline whose backup the operator has stopped.
    pub fn notices(&self) -> Vec<Notice> {
        let inherited = self.reports.iter().flat_map(|member| member.succession().notices);
        let mut notices = Vec::new();
        for notice in inherited.chain(self.first.iter().flat_map(|destination| self.new_notices(destination))) {
            let is_same = |other: &Notice| (other.timeline, &other.url) == (notice.timeline, &notice.url);
            if notice.is_certain || !notices.iter().any(is_same) {
                notices.retain(|other| !is_same(other));
                notices.push(notice);
            }
        }
        notices.split_off(notices.len().saturating_sub(NOTICES_MAX))
    }

    fn new_notices(&self, destination: &Destination) -> Vec<Notice> {
        // A snapshot file has no timeline, so nothing proves that those in the destination are its ancestors.
        let found =
            destination.signs.iter().filter(|sign| may_answer(sign) && !self.probe_request.timelines.is_empty());
        let found = found.map(|sign| (sign.timeline, destination.write_failure.is_empty()));
        let missing = self.missing(destination).map(|timeline| (timeline, false));

        let notice = |(timeline, was_probed): (u64, bool)| Notice {
            timeline,
            url: destination.url.clone(),
            is_certain: !self.has_leader_at_peer_port(timeline) && (was_probed || self.flags.fences(timeline)),
            id: self.probe_request.claim,
        };

        // The members that do not take part may be a quorum. So they get an unconfirmed notice, which they withdraw if they
        // serve.
        let are_all_here = self.reports.iter().all(|member| member.answer.is_ok());
        let needs_notice =
            |(timeline, _): &(u64, bool)| *timeline != 0 && !(are_all_here && self.has_leader_at_peer_port(*timeline));
        found.chain(missing).filter(needs_notice).map(notice).collect()
    }

    /// The timelines whose members back up to this destination, although the probe found no series of theirs in it.
    fn missing(&self, destination: &Destination) -> impl Iterator<Item = u64> {
        let backs_up_there = |member: &&MemberReport| {
            member.reply().is_some_and(|reply| reply.is_backup_running && reply.backup_url == destination.url)
        };
        let timelines = self.reports.iter().filter(backs_up_there).map(|member| member.timeline().id);
        timelines.filter(|timeline| destination.signs.iter().all(|sign| sign.timeline != *timeline))
    }

    /// Returns whether the operator has stopped a timeline's backup in a destination.
    pub fn is_stopped(&self, url: &str, timeline: u64) -> bool {
        let signs =
            self.first.iter().filter(|destination| destination.url == url).flat_map(|destination| &destination.signs);
        signs.into_iter().any(|sign| sign.timeline == timeline && sign.is_stopped)
    }

    /// Returns a line for each destination through which the old cluster cannot be probed. `prober` names the member that has
    /// tried.
    pub fn risks(&self, prober: &str) -> Vec<String> {
        let risk = |destination: &Destination| {
            let Destination { url, read_failure, write_failure, .. } = destination;
            let failure = if !read_failure.is_empty() {
                format!("cannot read {url}: {read_failure}")
            } else if !write_failure.is_empty() {
                format!("cannot write to {url}: {write_failure}")
            } else {
                self.missing(destination).next().map(|_| format!("finds nothing of its cluster's backup in {url}"))?
            };
            Some(format!(
                "Risk: {prober} {failure}\n  So the old cluster cannot be asked there. It is not fenced through the backup until the new \
                 cluster can write there, and without --fence not at all if it serves then"
            ))
        };
        self.first.iter().filter_map(risk).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quoratepb::{DataSummary, RecoveryReply, Succession, Timeline};

    #[test]
    fn recoveries_relate_timelines_and_a_restore_does_not() {
        let series = |(id, parent, is_recovery)| {
            let timeline = Some(Timeline { id, parent, is_recovery, ..Timeline::default() });
            StoredSeries {
                manifest: Some(BackupManifest { timeline, ..BackupManifest::default() }),
                ..StoredSeries::default()
            }
        };
        let all_series =
            [(1, 0, false), (2, 1, true), (3, 1, false), (4, 2, true), (5, 3, true), (6, 0, true), (7, 1, true)]
                .map(series);
        assert_eq!(related_timelines(&all_series, [4, 0]), BTreeSet::from([1, 2, 4, 7]));
    }

    #[test]
    fn a_notice_is_certain_only_after_a_claim_or_with_fence_and_outlives_a_second_recovery() {
        let earlier = Notice { timeline: 6, is_certain: true, id: 1, ..Notice::default() };
        let reply = RecoveryReply {
            data_summary: Some(DataSummary {
                timeline: Some(Timeline { id: 7, ..Timeline::default() }),
                ..DataSummary::default()
            }),
            succession: Some(Succession { notices: vec![earlier], ..Succession::default() }),
            is_backup_running: true,
            ..RecoveryReply::default()
        };
        let reports = [MemberReport { member: Default::default(), answer: Ok(reply) }];
        let probe_request = LivenessRequest { timelines: vec![7], claim: 2, ..LivenessRequest::default() };
        let notices = |destination, may_fence| {
            let flags = RecoveryFlags { may_fence, ..RecoveryFlags::default() };
            let notices = LivenessProbe::new(&reports, &flags, &probe_request, vec![destination]).notices();
            Vec::from_iter(notices.iter().map(|notice| (notice.timeline, notice.is_certain)))
        };

        let found = |is_stopped| Destination {
            signs: vec![LifeSign { timeline: 7, is_stopped, ..LifeSign::default() }],
            ..Destination::default()
        };
        let read_only = Destination { write_failure: "no".to_owned(), ..found(false) };
        assert_eq!(notices(found(false), Vec::new()), [(6, true), (7, true)]);
        assert_eq!(notices(read_only.clone(), Vec::new()), [(6, true), (7, false)]);
        assert_eq!(notices(read_only, vec![7]), [(6, true), (7, true)]);
        assert_eq!(notices(Destination::default(), Vec::new()), [(6, true), (7, false)]);
        assert_eq!(notices(found(true), Vec::new()), [(6, true)]);
    }

    #[test]
    fn each_sign_of_life_refuses_the_recovery() {
        let at = |sign: LifeSign| {
            vec![Destination { signs: vec![LifeSign { timeline: 7, ..sign }], ..Destination::default() }]
        };
        let (flags, probe_request) = (RecoveryFlags::default(), LivenessRequest::default());
        let probe = LivenessProbe::new(&[], &flags, &probe_request, at(LifeSign::default()));

        assert_eq!(probe.ensure_silent(&at(LifeSign::default())), Ok(()));
        for sign in [
            LifeSign { answer: "1".into(), ..LifeSign::default() },
            LifeSign { index: 1, ..LifeSign::default() },
            LifeSign { token_count: 1, ..LifeSign::default() },
            LifeSign { series: "next".to_owned(), ..LifeSign::default() },
        ] {
            assert!(matches!(probe.ensure_silent(&at(sign)), Err(Refusal::ServesElsewhere { .. })));
        }
        assert!(
            probe.ensure_silent(&[Destination { read_failure: "down".to_owned(), ..Destination::default() }]).is_err()
        );
    }
}
