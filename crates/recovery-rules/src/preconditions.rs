//! Decides from the members' reports whether a recovery may begin, or whether an earlier one must be finished.

use crate::flags::RecoveryFlags;
use crate::member_report::{MemberReport, foreign_members, names, unregistered_members};
use crate::plan::BACKUP;
use crate::refusal::Refusal;

/// The next step of the command.
#[derive(Clone, Copy, Debug)]
pub enum RecoveryAction<'a> {
    /// Begin a new timeline, if [`ensure_may_recover`] allows it.
    BeginTimeline,
    /// This member's cluster was recovered and serves. Make the members that were left behind join it.
    JoinRemaining(&'a MemberReport),
}

/// Chooses the action from the reports of the members that take part.
pub fn choose_action<'a>(reports: &'a [MemberReport], flags: &RecoveryFlags) -> Result<RecoveryAction<'a>, Refusal> {
    // Of two clusters that serve, only a recovered one may take in the members of the other.
    let leading = || reports.iter().filter(|member| member.has_leader());
    let is_newest =
        |member: &&MemberReport| member.timeline().is_recovery && !leading().any(|other| other.has_replaced(member));
    let Some(serving) = leading().find(is_newest).or_else(|| leading().next()) else {
        return Ok(RecoveryAction::BeginTimeline);
    };

    let (foreign_members, name) = (foreign_members(reports, serving), serving.name().to_owned());
    let is_unfinished = serving.timeline().is_recovery
        && !(foreign_members.is_empty() && unregistered_members(reports, serving).is_empty());
    let others = names(foreign_members.iter().copied(), ", ");

    let id = serving.fence_id();
    if flags.may_replace_serving() && flags.fences(id) {
        return Ok(RecoveryAction::BeginTimeline);
    }

    // A repeated undo finishes the first one. Other flags are never ignored, since they may differ from those of the first
    // command.
    let repeats_undo = flags.is_undo && serving.succession().is_undo;
    let has_stale_id = serving.succession().timelines.iter().any(|replaced| flags.fences(replaced.id));
    if flags.may_replace_serving() && !(repeats_undo && is_unfinished) {
        return Err(if flags.is_drill {
            Refusal::DrillOnServing { name, id }
        } else if is_unfinished && !flags.is_undo {
            Refusal::Unfinished { id }
        } else if repeats_undo || has_stale_id && !flags.is_undo {
            Refusal::Replaced { id }
        } else if id != 0 && serving.reply().is_some_and(|reply| reply.supports_probe) {
            Refusal::NeedsFenceFlag { name, id }
        } else {
            Refusal::Serves(name)
        });
    }

    let may_stop = |foreign: &&MemberReport| !foreign.has_leader() || flags.fences(foreign.fence_id());
    if !is_unfinished && foreign_members.is_empty() {
        let is_empty = serving.data_summary().is_some_and(|data_summary| data_summary.revision == 1);
        Err(if is_empty { Refusal::ServesEmpty(name) } else { Refusal::ServesData(name) })
    } else if !is_unfinished || !foreign_members.iter().all(may_stop) {
        Err(Refusal::TwoClusters { serving: name, others })
    } else {
        Ok(RecoveryAction::JoinRemaining(serving))
    }
}

/// Refuses a recovery that is not needed, that could cause a split brain, or that the members could not join. `all_reports` has all
/// reports, including those of the members that `--lost` names.
pub fn ensure_may_recover(all_reports: &[MemberReport], flags: &RecoveryFlags) -> Result<(), Refusal> {
    if flags.is_drill {
        ensure_drill_is_harmless(all_reports, flags)?;
    }

    // A drill cannot harm the members that it leaves out.
    let all_reports = if flags.is_drill { flags.without_lost(all_reports.to_vec()) } else { all_reports.to_vec() };
    let protected = || all_reports.iter().filter(|member| !flags.fences(member.fence_id()));
    if let Some(serving) = protected().find(|member| member.has_leader()) {
        return Err(Refusal::Serves(serving.name().to_owned()));
    }
    let (answering, silent): (Vec<&MemberReport>, Vec<&MemberReport>) =
        all_reports.iter().partition(|member| member.answer.is_ok());
    if answering.is_empty() {
        return Err(Refusal::NoMember);
    }

    for survivor in protected().filter(|member| member.data_summary().is_some()) {
        let voters: Vec<u64> =
            survivor.member_list().iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
        let can_vote = |other: &&MemberReport| {
            voters.contains(&other.id()) && !other.is_foreign_to(survivor) && !other.is_superseded()
        };
        let alive: Vec<&MemberReport> = all_reports.iter().filter(can_vote).collect();
        if alive.len() > voters.len() / 2 {
            return Err(Refusal::Quorum(names(alive, ", ")));
        }
    }

    // Even one member may be a quorum: an earlier recovery leaves a cluster of one.
    if silent.iter().any(|member| !flags.lost.contains(&member.member.name)) {
        return Err(Refusal::Silent { names: names(silent.iter().copied(), ", "), flag: names(silent, ",") });
    }

    let manual: Vec<&MemberReport> = answering.iter().copied().filter(|member| !member.can_rejoin()).collect();
    if answering.len() > 1 && !manual.is_empty() {
        return Err(Refusal::NotAuto(names(manual, ", ")));
    }
    Ok(())
}

/// Refuses a drill that would put a real cluster's data aside unasked, or that would leave a part of a cluster serving.
fn ensure_drill_is_harmless(all_reports: &[MemberReport], flags: &RecoveryFlags) -> Result<(), Refusal> {
    let reports = flags.without_lost(all_reports.to_vec());
    let mut holders = reports.iter().filter(|member| member.data_summary().is_some());

    // A drill does not stop the members that it leaves out, so they would serve beside a copy on one of their own machines.
    let shares_machines = |member: &MemberReport| {
        holders.clone().any(|holder| holder.fence_id() == member.fence_id() || member.has_replaced(holder))
    };
    let left_out =
        all_reports.iter().zip(&reports).filter(|(_, report)| report.answer.is_err()).map(|(member, _)| member);
    let serving: Vec<&MemberReport> =
        left_out.filter(|member| member.has_leader() && shares_machines(member)).collect();
    if !serving.is_empty() {
        return Err(Refusal::DrillBesideServing(names(serving, ", ")));
    }

    // A cloned disk is the source of its drill. Data that the drill does not even read is more likely a real cluster's.
    let names_other_source =
        flags.has_target || flags.from.as_ref().is_some_and(|from| from == BACKUP || from.contains('/'));
    match holders.find(|holder| names_other_source && !flags.fences(holder.fence_id())) {
        Some(holder) => Err(Refusal::DrillOnData { name: holder.name().to_owned(), id: holder.fence_id() }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer_error::PeerError;
    use quorate_proto::etcdserverpb::Member;
    use quorate_proto::quoratepb::{DataSummary, RecoveryReply, Replaced, Succession, Timeline};

    /// A letter for each member: `d` has data, `l` also a leader, `o` has the data of another timeline, `e` is empty, and `s` is silent.
    fn cluster(states: &str) -> Vec<MemberReport> {
        let member = |id: u64| Member { id, name: format!("m{id}"), ..Member::default() };
        let members: Vec<Member> = (1..=states.len() as u64).map(member).collect();
        let reports = |(own, state): (&Member, char)| {
            let timeline =
                Some(Timeline { id: if state == 'o' { 8 } else { 7 }, id_entry_index: 3, ..Timeline::default() });
            let reply = RecoveryReply {
                member: Some(Member { id: if state == 'e' { 0 } else { own.id }, ..own.clone() }),
                members: members.clone(),
                data_summary: (state != 'e').then(|| DataSummary { timeline, index: 9, ..DataSummary::default() }),
                has_leader: state == 'l',
                can_rejoin: true,
                supports_probe: true,
                ..RecoveryReply::default()
            };
            MemberReport { member: own.clone(), answer: if state == 's' { Err(PeerError::NoUrl) } else { Ok(reply) } }
        };
        members.iter().zip(states.chars()).map(reports).collect()
    }

    fn outcome(states: &str, flags: &RecoveryFlags) -> Result<(), Refusal> {
        let all_reports = cluster(states);
        choose_action(&flags.without_lost(all_reports.clone()), flags)
            .and_then(|_| ensure_may_recover(&all_reports, flags))
    }

    #[test]
    fn a_recovery_begins_only_if_no_quorum_can_serve() {
        for states in ["dee", "eee", "ddeee", "doe", "e"] {
            assert_eq!(outcome(states, &RecoveryFlags::default()), Ok(()), "{states}");
        }
        for (states, reason) in [
            ("dde", "are a quorum"),
            ("dds", "are a quorum"),
            ("dss", "--lost=m2,m3"),
            ("see", "--lost=m1"),
            ("sss", "no member answers"),
            ("lll", "needs no recovery"),
        ] {
            assert!(outcome(states, &RecoveryFlags::default()).unwrap_err().to_string().contains(reason), "{states}");
        }
    }

    #[test]
    fn a_repeated_command_does_nothing_and_no_target_is_ignored() {
        let recovered = |states| {
            let mut reports = cluster(states);
            for reply in
                reports.iter_mut().filter_map(|member| member.answer.as_mut().ok()).filter(|reply| reply.has_leader)
            {
                reply.data_summary.as_mut().unwrap().timeline.as_mut().unwrap().is_recovery = true;
                reply.succession = Some(Succession {
                    timelines: vec![Replaced { id: 8, is_witnessed: true }],
                    ..Succession::default()
                });
                reply.members.truncate(1);
            }
            reports
        };
        let back = |may_fence| RecoveryFlags { has_target: true, may_fence, ..RecoveryFlags::default() };

        assert!(matches!(choose_action(&recovered("l"), &back(vec![8])), Err(Refusal::Replaced { id: 7 })));
        for states in ["lo", "le"] {
            assert!(matches!(choose_action(&recovered(states), &back(vec![8])), Err(Refusal::Unfinished { .. })));
            assert!(matches!(choose_action(&recovered(states), &back(vec![7])), Ok(RecoveryAction::BeginTimeline)));
            assert!(matches!(choose_action(&recovered(states), &back(Vec::new())), Err(Refusal::Unfinished { .. })));
        }
    }

    #[test]
    fn a_drill_of_the_backup_replaces_no_other_data_however_the_backup_is_named() {
        let lost = vec!["m2".to_owned(), "m3".to_owned()];
        let drill = RecoveryFlags { is_drill: true, lost, ..RecoveryFlags::default() };
        for (from, has_target) in [(Some("/backup"), false), (Some(BACKUP), false), (None, true)] {
            let flags = RecoveryFlags { from: from.map(str::to_owned), has_target, ..drill.clone() };
            assert!(matches!(outcome("dss", &flags), Err(Refusal::DrillOnData { id: 7, .. })), "{flags:?}");
            assert_eq!(outcome("ess", &flags), Ok(()));
        }
        assert_eq!(outcome("dss", &drill), Ok(()));

        // The others have replaced the first member's cluster, so it is still one of their machines.
        let mut reports = cluster("oll");
        let timelines = vec![Replaced { id: 8, is_witnessed: true }];
        reports[1].answer.as_mut().unwrap().succession = Some(Succession { timelines, ..Succession::default() });
        assert!(matches!(ensure_may_recover(&reports, &drill), Err(Refusal::DrillBesideServing(_))));
    }

    #[test]
    fn only_its_own_id_allows_to_stop_a_cluster_that_serves() {
        let lost = RecoveryFlags { lost: vec!["m2".to_owned(), "m3".to_owned()], ..RecoveryFlags::default() };
        let back = RecoveryFlags { has_target: true, ..RecoveryFlags::default() };
        let undo = RecoveryFlags { is_undo: true, ..RecoveryFlags::default() };
        let drill = RecoveryFlags { is_drill: true, ..RecoveryFlags::default() };
        for (states, flags) in [("dll", &lost), ("lll", &back), ("lll", &undo), ("lll", &drill)] {
            let outcomes = [0, 1, 7].map(|id| outcome(states, &RecoveryFlags { may_fence: vec![id], ..flags.clone() }));
            assert_eq!(outcomes.map(|outcome| outcome.is_ok()), [false, false, true], "{flags:?}");
        }

        assert!(outcome("lll", &back).unwrap_err().to_string().contains("--fence=0000000000000007"));
        assert!(
            outcome("lll", &RecoveryFlags { may_fence: vec![7], ..RecoveryFlags::default() }).is_err(),
            "nothing is to change"
        );
        assert_eq!(outcome("ell", &RecoveryFlags { is_drill: true, ..lost }), Ok(()));
    }
}
