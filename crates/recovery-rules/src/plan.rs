//! Chooses the data of a recovery, and says how the new timeline begins.
//!
//! Invariant: without `--from` or `--to`, the chosen data has every committed change of every other candidate.

use crate::compare::{compare, is_continuous_backup};
use crate::flags::RecoveryFlags;
use crate::liveness::{LivenessProbe, related_timelines};
use crate::member_report::{MemberReport, removed_names};
use crate::refusal::{Refusal, UnusableBackup};
use crate::votes;
use quorate_backup::catalog::StoredSeries;
use quorate_go_compat::Timestamp;
use quorate_proto::quoratepb::{
    DataSummary, LivenessRequest, NamedAdmission, RecoveryPlan, RecoverySource, Replaced, Succession,
};
use quorate_store::lock_pause::PAUSE_S_MIN;
use quorate_store::meta::timeline::{DataLoss, NextSeries, TimelineStart};
use std::cmp::Ordering;
use std::collections::BTreeSet;

/// The name of the backup among those of the members.
pub const BACKUP: &str = "backup";

/// A backup's time is rounded up, and its uploader's last confirmation may be a second old, s.
const BACKUP_TIME_MARGIN_S: i64 = 2;

/// Data that a new timeline could begin with.
#[derive(Clone, Debug)]
pub struct Candidate<'a> {
    /// The member that can read the data.
    pub member: &'a MemberReport,
    /// `None` stands for the member's current data.
    pub source: Option<RecoverySource>,
    pub data_summary: DataSummary,
}

impl Candidate<'_> {
    /// Whether the data is a continuous backup or a snapshot file.
    pub fn is_backup(&self) -> bool {
        self.source.as_ref().is_some_and(|source| !source.is_set_aside)
    }

    /// The value of `--from` that selects this data.
    pub fn name(&self) -> &str {
        if self.is_backup() { BACKUP } else { self.member.name() }
    }

    pub fn timeline(&self) -> u64 {
        self.data_summary.timeline.map_or(0, |timeline| timeline.id)
    }
}

/// A recovery that may begin.
#[derive(Debug)]
pub struct Plan<'a> {
    /// All data that was considered.
    pub candidates: Vec<Candidate<'a>>,
    /// The data that the recovery takes. Its member builds the new timeline.
    pub chosen: Candidate<'a>,
    /// The instructions for that member, without the results of the liveness probe.
    instructions: RecoveryPlan,
    /// The timelines and destinations to probe first. A drill replaces no real cluster, so it probes nothing.
    pub probe_request: LivenessRequest,
    /// The names of the new voters.
    pub voters: BTreeSet<&'a str>,
}

/// Plans a recovery from the members' data or the backup. `backup` is `None` if nobody knows of one.
pub fn recovery<'a>(
    reports: &'a [MemberReport],
    flags: &RecoveryFlags,
    backup: Result<Option<Candidate<'a>>, UnusableBackup>,
) -> Result<Plan<'a>, Refusal> {
    let mut candidates = current_data(reports);

    // A drill that copied an earlier drill would never see new data, unless that is what the operator asks for.
    let is_named = |candidate: &Candidate<'_>| flags.from.as_deref() == Some(candidate.name());
    candidates.retain(|candidate| !flags.replaces_drill_of(candidate.member) || is_named(candidate));
    let has_survivor = !candidates.is_empty();

    // A cloned disk belongs to the backup's cluster. Any other data, such as a copy that was kept for good, is a real cluster's.
    if let Ok(Some(backup)) = &backup
        && flags.is_drill
        && !candidates.iter().any(is_named)
        && let Some(real) = candidates.iter().find(|own| {
            own.data_summary.cluster_id != backup.data_summary.cluster_id && !flags.fences(own.member.fence_id())
        })
    {
        return Err(Refusal::DrillOnData { name: real.name().to_owned(), id: real.member.fence_id() });
    }
    candidates.extend(backup.clone().ok().flatten());

    let chosen = match (flags.from.as_deref(), backup) {
        (Some(name), _) if reports.iter().any(|member| member.name() == name) => {
            let survivor = named(&candidates, name)?;
            if flags.has_target { Err(Refusal::TargetOfMember) } else { Ok(survivor) }
        }
        (Some(name), _) if name != BACKUP && !name.contains('/') => Err(Refusal::UnknownSource(name.to_owned())),
        (None, Err(reason)) if !flags.has_target && has_survivor => {
            Err(Refusal::BackupMayBeNewer { reason, name: newest(&candidates)?.name().to_owned() })
        }
        (_, Err(reason)) => Err(Refusal::UnusableBackup(reason)),
        (None, _) if !flags.has_target => newest(&candidates),
        (_, Ok(backup)) => backup.ok_or(Refusal::NoBackup),
    }?;
    Plan::new(reports, flags, candidates, chosen)
}

/// Plans the return to the data from before a recovery. That is the current data of the members that were fenced, and the data
/// that the others have `kept`. An undo begins a timeline like any recovery, so that no revision falls and the undone cluster
/// is fenced.
pub fn undo<'a>(
    reports: &'a [MemberReport],
    flags: &RecoveryFlags,
    kept: Vec<Candidate<'a>>,
) -> Result<Plan<'a>, Refusal> {
    let is_fenced =
        |timeline: u64| reports.iter().any(|member| member.is_superseded() && member.timeline().id == timeline);
    let mut candidates = current_data(reports);
    candidates.retain(|candidate| is_fenced(candidate.timeline()));
    candidates.iter_mut().for_each(|candidate| candidate.data_summary.is_doubtful = false);

    // A recovery from the backup lists no timeline as given up, although members that returned later have set its parent's data
    // aside. That data is the last recovery's only if some member keeps none of it. If all do, they kept it in an earlier recovery.
    let of_parent = kept.iter().filter(|kept| kept.timeline() == kept.member.timeline().parent).count();
    let have_joined_later = of_parent < reports.iter().filter(|member| member.answer.is_ok()).count();
    let is_of_last_recovery = |kept: &Candidate<'_>| {
        let (own, succession, old) = (kept.member.timeline(), kept.member.succession(), kept.timeline());
        let was_given_up = succession.given_up.contains(&old)
            || own.parent == old && (have_joined_later || !succession.knows_given_up);
        !is_fenced(own.id) && own.is_recovery && was_given_up
    };
    candidates.extend(kept.into_iter().filter(is_of_last_recovery));

    let chosen = match flags.from.as_deref() {
        _ if candidates.is_empty() => Err(Refusal::NothingToUndo),
        Some(name) => named(&candidates, name),
        None => newest(&candidates),
    }?;
    Plan::new(reports, flags, candidates, chosen)
}

/// The members' current data. The member whose data is taken gets a vote, so replicas come last.
fn current_data(reports: &[MemberReport]) -> Vec<Candidate<'_>> {
    let (replicas, others): (Vec<&MemberReport>, Vec<&MemberReport>) =
        reports.iter().partition(|member| member.is_replica());
    let holders = others.into_iter().chain(replicas);
    let holders = holders
        .filter_map(|member| Some(Candidate { member, source: None, data_summary: member.data_summary()?.clone() }));

    // A member that still waits for its first snapshot has an empty store, without users.
    holders.filter(|holder| holder.data_summary.index > 0).collect()
}

fn named<'a>(candidates: &[Candidate<'a>], name: &str) -> Result<Candidate<'a>, Refusal> {
    let found = candidates.iter().find(|candidate| !candidate.is_backup() && candidate.name() == name);
    found.cloned().ok_or_else(|| Refusal::EmptySource(name.to_owned()))
}

/// Returns the first candidate that is not doubtful, and is at least as new as all others.
fn newest<'a>(candidates: &[Candidate<'a>]) -> Result<Candidate<'a>, Refusal> {
    let covers_all = |one: &&Candidate<'_>| {
        candidates.iter().all(|other| compare(&one.data_summary, &other.data_summary).is_some_and(Ordering::is_ge))
    };
    if let Some(newest) = candidates.iter().filter(|candidate| !candidate.data_summary.is_doubtful).find(covers_all) {
        return Ok(newest.clone());
    }

    let choices =
        Vec::from_iter(candidates.iter().map(|candidate| format!("--from={}", candidate.name()))).join(" or ");
    let mut pairs = candidates.iter().flat_map(|one| candidates.iter().map(move |other| (one, other)));
    Err(match pairs.find(|(one, other)| compare(&one.data_summary, &other.data_summary).is_none()) {
        Some((one, other)) => Refusal::Diverged { one: one.name().to_owned(), other: other.name().to_owned(), choices },
        None if candidates.is_empty() => Refusal::NoData,
        None => Refusal::Doubtful(choices),
    })
}

impl<'a> Plan<'a> {
    fn new(
        reports: &'a [MemberReport],
        flags: &RecoveryFlags,
        candidates: Vec<Candidate<'a>>,
        chosen: Candidate<'a>,
    ) -> Result<Self, Refusal> {
        let builder = chosen.member;
        if !builder.reply().is_some_and(|reply| reply.supports_probe) {
            return Err(Refusal::EarlierRelease(builder.name().to_owned()));
        }

        let voters = votes::voters(reports, [builder.name()]);
        let lost_voters =
            reports.iter().filter(|member| member.answer.is_err() && votes::has_replica_voter(reports, &voters));
        let others = || reports.iter().filter(|member| member.name() != builder.name());
        let summaries = || {
            reports
                .iter()
                .filter_map(MemberReport::data_summary)
                .chain(candidates.iter().map(|candidate| &candidate.data_summary))
        };
        let of_members = candidates.iter().filter(|candidate| !candidate.is_backup()).map(Candidate::timeline);
        let witnessed = BTreeSet::from_iter(current_data(reports).iter().map(Candidate::timeline).chain(of_members));

        let drills = || reports.iter().filter(|member| flags.replaces_drill_of(member));
        let inherited = drills().flat_map(|member| member.succession().timelines).map(|replaced| replaced.id);
        let mut earlier_drills = Vec::new();
        for id in inherited.chain(drills().map(|member| member.timeline().id)).filter(|id| *id != 0) {
            earlier_drills.retain(|known| *known != id);
            earlier_drills.push(id);
        }

        let outage_s = proven_outage_s(reports, flags);
        let instructions = RecoveryPlan {
            source: chosen.source.clone(),
            known_revision: summaries()
                .map(|data_summary| data_summary.revision.max(data_summary.highest_revision))
                .max()
                .unwrap_or(0),
            known_term: summaries()
                .map(|data_summary| data_summary.term.max(data_summary.current_term))
                .max()
                .unwrap_or(0),
            lock_pause_s: (flags.lock_pause_s.unwrap_or(PAUSE_S_MIN) - outage_s).max(0),
            // The locks in a drill's data are held in the original.
            outage_s: (flags.lock_pause_s.is_none() && !flags.is_drill).then_some(outage_s),
            witnessed: witnessed.into_iter().collect(),
            lost_voters: lost_voters.map(|member| member.name().to_owned()).collect(),
            invited: votes::invited(others(), &voters),
            returning: others()
                .map(|MemberReport { member, .. }| NamedAdmission {
                    name: member.name.clone(),
                    is_allowed: true,
                    peer_urls: member.peer_urls.clone(),
                })
                .collect(),
            removed: removed_names(reports),
            taken_timeline: chosen.timeline(),
            cluster_id: reports
                .iter()
                .filter_map(MemberReport::data_summary)
                .map(|data_summary| data_summary.cluster_id)
                .next()
                .unwrap_or(0),
            is_drill: flags.is_drill,
            earlier_drills,
            drill_cluster_id: drills()
                .find_map(MemberReport::data_summary)
                .map_or(0, |data_summary| data_summary.cluster_id),
            is_undo: flags.is_undo,
            ..RecoveryPlan::default()
        };

        let probe_request =
            if flags.is_drill { LivenessRequest::default() } else { probe_request_for(reports, &candidates) };
        Ok(Self { candidates, chosen, instructions, probe_request, voters })
    }

    /// The member that probes the backup destinations: the one that could read the backup, if any could.
    pub fn prober(&self) -> &'a MemberReport {
        let supports_probe =
            |candidate: &&Candidate<'_>| candidate.member.reply().is_some_and(|reply| reply.supports_probe);
        self.candidates
            .iter()
            .filter(supports_probe)
            .find(|candidate| candidate.is_backup())
            .unwrap_or(&self.chosen)
            .member
    }

    /// Returns the instructions for the building member, with the results of the liveness probe.
    pub fn instructions_after(&self, probe: &LivenessProbe<'_>) -> RecoveryPlan {
        let is_backup_stopped = self
            .chosen
            .source
            .as_ref()
            .is_some_and(|source| probe.is_stopped(&source.destination, self.chosen.timeline()));
        RecoveryPlan { notices: probe.notices(), is_backup_stopped, ..self.instructions.clone() }
    }

    /// The time before which every acknowledged write is in the chosen data, or `None` if that is unknown.
    pub fn kept_until_unix_s(&self) -> Option<i64> {
        let mut until_s = 0;
        for Candidate { data_summary, .. } in &self.candidates {
            // Nobody knows when two candidates diverged.
            if compare(data_summary, &self.chosen.data_summary)?.is_le() {
                until_s = until_s.max(data_summary.confirmed_unix_s).max(data_summary.unix_s - BACKUP_TIME_MARGIN_S);
            }
        }
        (until_s > 0).then_some(until_s)
    }
}

/// Returns for how long the old cluster has certainly granted no lock, s.
fn proven_outage_s(reports: &[MemberReport], flags: &RecoveryFlags) -> i64 {
    // Only a member with data knows who the cluster's members are. Empty members may have waited on other machines while the
    // cluster served, and one that `--fence` names may still serve.
    if !flags.may_fence.is_empty() || current_data(reports).is_empty() {
        return 0;
    }

    // Nobody knows for how long a member that is silent has had no leader.
    reports.iter().map(|member| member.reply().map_or(0, |reply| reply.leaderless_s)).min().unwrap_or(0)
}

/// Names every timeline that the recovery knows of, and every destination in which one of them may back up.
fn probe_request_for(reports: &[MemberReport], candidates: &[Candidate<'_>]) -> LivenessRequest {
    let replies = reports.iter().filter_map(MemberReport::reply);
    let known = replies.flat_map(|reply| [&reply.backup_url, &reply.configured_backup_url]);
    let backups = candidates.iter().filter(|candidate| is_continuous_backup(&candidate.data_summary));
    let sources = backups.filter_map(|candidate| Some(&candidate.source.as_ref()?.destination));
    let urls = BTreeSet::from_iter(known.chain(sources).filter(|url| !url.is_empty()).cloned());

    let timelines = reports.iter().map(|member| member.timeline().id).chain(candidates.iter().map(Candidate::timeline));
    let timelines = BTreeSet::from_iter(timelines.filter(|timeline| *timeline != 0));
    LivenessRequest { urls: urls.into_iter().collect(), timelines: timelines.into_iter().collect(), claim: 0 }
}

/// Returns how the new timeline starts. Only the data comes from the source: the series that are `known` in the backup
/// destinations may have later revisions and terms. `next` has the time of day.
pub fn timeline_start(instructions: &RecoveryPlan, known: &[StoredSeries], next: NextSeries) -> TimelineStart {
    let timelines = || known.iter().filter_map(|series| series.manifest.as_ref()?.timeline);
    let revisions = known.iter().flat_map(StoredSeries::restorable_ranges).map(|range| range.revision);
    let loss = DataLoss {
        known_revision: revisions.fold(instructions.known_revision, i64::max),
        unix_s: next.unix_s,
        lock_pause_s: instructions.lock_pause_s,
        queue_pause_s: 0,
        outage_s: instructions.outage_s,
    };

    let begun = known.iter().filter_map(|series| Timestamp::unix_s_of_file_name(&series.directory));
    let next = NextSeries { unix_s: begun.map(|begun_s| begun_s + 1).fold(next.unix_s, i64::max), ..next };
    let stays_stopped = instructions.is_backup_stopped && next.flag_url.is_empty();
    TimelineStart {
        parent_term: timelines().map(|timeline| timeline.first_term).fold(instructions.known_term, u64::max),
        loss: Some(loss),
        succession: succession(instructions, known),
        returning: instructions.returning.clone(),
        removed: instructions.removed.clone(),
        backup: (!stays_stopped).then_some(next),
        is_drill: instructions.is_drill,
        ..TimelineStart::default()
    }
}

/// Lists the timelines that the recovery replaces, including those that earlier recoveries made of the same data.
fn succession(instructions: &RecoveryPlan, known: &[StoredSeries]) -> Succession {
    // A drill records no data that it has given up, because an undo would give it its original's id and backup again.
    if instructions.is_drill {
        let timelines = instructions.earlier_drills.iter().map(|&id| Replaced { id, is_witnessed: true }).collect();
        let lost_voters = instructions.lost_voters.clone();
        return Succession { timelines, lost_voters, knows_given_up: true, ..Succession::default() };
    }

    let ids = related_timelines(known, instructions.witnessed.iter().copied().chain([instructions.taken_timeline]));
    let mut timelines: Vec<Replaced> =
        ids.into_iter().map(|id| Replaced { id, is_witnessed: instructions.witnessed.contains(&id) }).collect();

    // The store drops the start of a list that is too long, so the most important timelines come last.
    timelines.sort_by_key(|replaced| (replaced.is_witnessed, replaced.id == instructions.taken_timeline));
    Succession {
        timelines,
        lost_voters: instructions.lost_voters.clone(),
        notices: instructions.notices.clone(),
        given_up: instructions.witnessed.clone(),
        is_undo: instructions.is_undo,
        knows_given_up: true,
        is_drill: false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::Member;
    use quorate_proto::quoratepb::{RecoveryReply, Timeline};

    fn data_summary(id: u64, term: u64, index: u64) -> DataSummary {
        DataSummary {
            timeline: Some(Timeline { id, id_entry_index: 3, ..Timeline::default() }),
            term,
            index,
            ..DataSummary::default()
        }
    }

    fn member(name: &str, is_replica: bool, data_summary: DataSummary) -> MemberReport {
        let member = Member { name: name.to_owned(), is_replica, ..Member::default() };
        let reply = RecoveryReply {
            member: Some(member.clone()),
            data_summary: Some(data_summary),
            supports_probe: true,
            ..RecoveryReply::default()
        };
        MemberReport { member, answer: Ok(reply) }
    }

    /// Returns the name of the chosen data, and until when it has every write.
    fn choice(
        reports: &[MemberReport],
        backup: DataSummary,
        from: Option<&str>,
    ) -> Result<(String, Option<i64>), Refusal> {
        let backup = DataSummary { unix_s: 110, ..backup };
        let backup = Candidate { member: &reports[0], source: Some(RecoverySource::default()), data_summary: backup };
        let plan = recovery(
            reports,
            &RecoveryFlags { from: from.map(str::to_owned), ..RecoveryFlags::default() },
            Ok(Some(backup)),
        )?;
        Ok((plan.chosen.name().to_owned(), plan.kept_until_unix_s()))
    }

    #[test]
    fn a_drill_of_the_backup_replaces_a_clone_but_no_other_cluster() {
        let drill = |cluster_id, may_fence| {
            let reports = [member("a", false, DataSummary { cluster_id, ..data_summary(7, 2, 9) })];
            let data_summary = DataSummary { cluster_id: 1, ..data_summary(7, 2, 20) };
            let backup = Candidate { member: &reports[0], source: Some(RecoverySource::default()), data_summary };
            let flags = RecoveryFlags { is_drill: true, may_fence, ..RecoveryFlags::default() };
            recovery(&reports, &flags, Ok(Some(backup))).map(drop)
        };
        assert_eq!([drill(1, Vec::new()), drill(2, vec![7])], [Ok(()), Ok(())]);
        assert!(matches!(drill(2, Vec::new()), Err(Refusal::DrillOnData { id: 7, .. })));
    }

    #[test]
    fn a_replica_is_the_last_source_and_none_before_its_first_copy() {
        let reports = [
            member("a", true, data_summary(7, 2, 9)),
            member("b", true, data_summary(7, 0, 0)),
            member("c", false, data_summary(7, 2, 9)),
        ];
        assert_eq!(Vec::from_iter(current_data(&reports).iter().map(Candidate::name)), ["c", "a"]);
    }

    #[test]
    fn only_data_that_the_chosen_data_covers_tells_what_is_kept() {
        let replica = DataSummary { confirmed_unix_s: 100, ..data_summary(7, 2, 40) };
        let reports = [member("replica", true, replica), member("restarted", false, data_summary(7, 2, 30))];
        let kept = [None, Some("replica"), Some("restarted")]
            .map(|from| choice(&reports, data_summary(7, 2, 50), from).unwrap().1);
        assert_eq!(kept, [Some(108), Some(100), None]);
    }

    #[test]
    fn diverged_data_is_taken_only_by_its_name_and_promises_nothing() {
        let rolled_back = DataSummary { confirmed_unix_s: 200, ..data_summary(7, 3, 20) };
        let fenced = DataSummary { is_doubtful: true, ..data_summary(6, 2, 20) };
        for own in [rolled_back, fenced] {
            let reports = [member("m1", false, own)];
            assert!(matches!(choice(&reports, data_summary(7, 2, 70), None), Err(Refusal::Diverged { .. })));
            for name in ["m1", BACKUP] {
                assert_eq!(choice(&reports, data_summary(7, 2, 70), Some(name)), Ok((name.to_owned(), None)));
            }
        }
    }

    #[test]
    fn an_undo_takes_the_data_of_members_that_joined_later_but_none_from_an_earlier_recovery() {
        let reports = ["m1", "m2"].map(|name| {
            let timeline = Some(Timeline { id: 8, parent: 7, is_recovery: true, ..Timeline::default() });
            let mut recovered = member(name, false, DataSummary { timeline, ..data_summary(8, 9, 9) });
            recovered.answer.as_mut().unwrap().succession =
                Some(Succession { knows_given_up: true, ..Succession::default() });
            recovered
        });
        let source = Some(RecoverySource { is_set_aside: true, ..RecoverySource::default() });
        let chosen = |keepers: &[MemberReport]| {
            let kept = keepers.iter().map(|member| Candidate {
                member,
                source: source.clone(),
                data_summary: data_summary(7, 2, 50),
            });
            undo(&reports, &RecoveryFlags::default(), kept.collect()).map(|plan| plan.chosen.name().to_owned())
        };
        assert_eq!((chosen(&reports[1..]), chosen(&reports)), (Ok("m2".to_owned()), Err(Refusal::NothingToUndo)));
    }

    fn from_backup<'a>(reports: &'a [MemberReport], flags: &RecoveryFlags) -> Plan<'a> {
        let source = Some(RecoverySource::default());
        recovery(
            reports,
            flags,
            Ok(Some(Candidate { member: &reports[0], source, data_summary: data_summary(7, 2, 50) })),
        )
        .unwrap()
    }

    #[test]
    fn the_lock_pause_is_shortened_only_by_an_outage_that_a_member_with_data_has_seen() {
        let pause_s = |has_data: bool, fenced: &[u64]| {
            let mut reports = [member("m1", false, data_summary(7, 2, 9))];
            let reply = reports[0].answer.as_mut().unwrap();
            (reply.leaderless_s, reply.data_summary) = (45, reply.data_summary.take().filter(|_| has_data));
            let flags = RecoveryFlags { may_fence: fenced.to_vec(), ..RecoveryFlags::default() };
            from_backup(&reports, &flags).instructions.lock_pause_s
        };
        assert_eq!(
            [pause_s(true, &[]), pause_s(false, &[]), pause_s(true, &[7]), pause_s(false, &[7])],
            [15, 60, 60, 60]
        );
    }

    #[test]
    fn a_drill_replaces_earlier_drills_and_takes_their_cluster_id_but_not_their_data() {
        let mut reports = [member("m1", false, DataSummary { cluster_id: 3, ..data_summary(9, 5, 900) })];
        let timelines = vec![Replaced { id: 8, is_witnessed: true }];
        reports[0].answer.as_mut().unwrap().succession =
            Some(Succession { is_drill: true, timelines, ..Succession::default() });

        let plan = from_backup(&reports, &RecoveryFlags { is_drill: true, ..RecoveryFlags::default() });
        assert_eq!((plan.chosen.name(), plan.instructions.drill_cluster_id), (BACKUP, 3));
        let replaced = succession(&plan.instructions, &[]).timelines;
        assert_eq!(Vec::from_iter(replaced.iter().map(|replaced| replaced.id)), [8, 9]);
    }

    #[test]
    fn doubtful_data_is_neither_taken_nor_dropped_unasked() {
        let damaged = |index| [member("m1", false, DataSummary { is_doubtful: true, ..data_summary(7, 2, index) })];
        assert_eq!(choice(&damaged(50), data_summary(7, 2, 50), None).unwrap().0, BACKUP);
        assert!(matches!(choice(&damaged(51), data_summary(7, 2, 50), None), Err(Refusal::Doubtful(_))));
    }
}
