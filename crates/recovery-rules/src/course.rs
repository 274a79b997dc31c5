//! Decides from the members' answers whether a recovery may begin, or whether an earlier one is to be finished.

use crate::refusal::Refusal;
use crate::request::Request;
use crate::survey::{Seen, names, placeless, strangers};

/// The next step of the command.
#[derive(Clone, Copy, Debug)]
pub enum Course<'a> {
    /// It begins a new timeline, if [`ensure_lost`] agrees.
    Recover,
    /// This member's cluster was recovered and serves. The members that were left behind join it.
    Gather(&'a Seen),
}

/// Chooses the course for the members that take part.
pub fn choose<'a>(seen: &'a [Seen], request: &Request) -> Result<Course<'a>, Refusal> {
    // Of two clusters that serve, only a recovered one may take in the members of the other.
    let leading = || seen.iter().filter(|member| member.has_leader());
    let is_newest =
        |member: &&Seen| member.timeline().is_recovery && !leading().any(|other| other.has_replaced(member));
    let Some(serving) = leading().find(is_newest).or_else(|| leading().next()) else { return Ok(Course::Recover) };

    let (strangers, name) = (strangers(seen, serving), serving.name().to_owned());
    let is_unfinished =
        serving.timeline().is_recovery && !(strangers.is_empty() && placeless(seen, serving).is_empty());
    let others = names(strangers.iter().copied(), ", ");

    let id = serving.fence_id();
    if request.wants_change() && request.fences(id) {
        return Ok(Course::Recover);
    }

    // A repeated undo finishes the first one. Other wishes are never dropped, since they may differ from the first command's.
    let repeats_undo = request.is_undo && serving.succession().is_undo;
    let has_stale_id = serving.succession().timelines.iter().any(|replaced| request.fences(replaced.id));
    if request.wants_change() && !(repeats_undo && is_unfinished) {
        return Err(if request.is_drill {
            Refusal::DrillOnServing { name, id }
        } else if is_unfinished && !request.is_undo {
            Refusal::Unfinished { id }
        } else if repeats_undo || has_stale_id && !request.is_undo {
            Refusal::Replaced { id }
        } else if id != 0 && serving.reply().is_some_and(|reply| reply.can_inquire) {
            Refusal::NotFenced { name, id }
        } else {
            Refusal::Serves(name)
        });
    }

    let may_stop = |stranger: &&Seen| !stranger.has_leader() || request.fences(stranger.fence_id());
    if !is_unfinished && strangers.is_empty() {
        Err(Refusal::Serves(name))
    } else if !is_unfinished || !strangers.iter().all(may_stop) {
        Err(Refusal::TwoClusters { serving: name, others })
    } else {
        Ok(Course::Gather(serving))
    }
}

/// Refuses a recovery that is not needed, that could leave two clusters, or that the members could not follow. `found` has all
/// answers, also those of the members that `--lost` names.
pub fn ensure_lost(found: &[Seen], request: &Request) -> Result<(), Refusal> {
    // A drill cannot harm the members that it leaves out.
    let found = if request.is_drill { request.without_lost(found.to_vec()) } else { found.to_vec() };
    let protected = || found.iter().filter(|member| !request.fences(member.fence_id()));
    if let Some(serving) = protected().find(|member| member.has_leader()) {
        return Err(Refusal::Serves(serving.name().to_owned()));
    }
    let (answering, silent): (Vec<&Seen>, Vec<&Seen>) = found.iter().partition(|member| member.answer.is_ok());
    if answering.is_empty() {
        return Err(Refusal::NoMember);
    }

    for survivor in protected().filter(|member| member.holding().is_some()) {
        let voters: Vec<u64> =
            survivor.table().iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
        let can_vote =
            |other: &&Seen| voters.contains(&other.id()) && !other.is_stranger_to(survivor) && !other.is_fenced();
        let alive: Vec<&Seen> = found.iter().filter(can_vote).collect();
        if alive.len() > voters.len() / 2 {
            return Err(Refusal::Quorum(names(alive, ", ")));
        }
    }

    // Even one member may be a quorum: an earlier recovery leaves a cluster of one.
    if silent.iter().any(|member| !request.lost.contains(&member.member.name)) {
        return Err(Refusal::Silent { names: names(silent.iter().copied(), ", "), flag: names(silent, ",") });
    }

    let manual: Vec<&Seen> = answering.iter().copied().filter(|member| !member.is_auto()).collect();
    if answering.len() > 1 && !manual.is_empty() {
        return Err(Refusal::NotAuto(names(manual, ", ")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::Member;
    use quorate_proto::quoratepb::{Holding, RecoveryReply, Replaced, Succession, Timeline};

    /// A letter for each member: `d` has data, `l` also a leader, `o` has the data of another timeline, `e` is empty, and `s` is silent.
    fn cluster(states: &str) -> Vec<Seen> {
        let member = |id: u64| Member { id, name: format!("m{id}"), ..Member::default() };
        let members: Vec<Member> = (1..=states.len() as u64).map(member).collect();
        let seen = |(own, state): (&Member, char)| {
            let timeline =
                Some(Timeline { id: if state == 'o' { 8 } else { 7 }, named_index: 3, ..Timeline::default() });
            let reply = RecoveryReply {
                member: Some(Member { id: if state == 'e' { 0 } else { own.id }, ..own.clone() }),
                members: members.clone(),
                holding: (state != 'e').then(|| Holding { timeline, index: 9, ..Holding::default() }),
                has_leader: state == 'l',
                is_auto: true,
                can_inquire: true,
                ..RecoveryReply::default()
            };
            Seen { member: own.clone(), answer: if state == 's' { Err("no answer".to_owned()) } else { Ok(reply) } }
        };
        members.iter().zip(states.chars()).map(seen).collect()
    }

    fn outcome(states: &str, request: &Request) -> Result<(), String> {
        let found = cluster(states);
        let checked = choose(&request.without_lost(found.clone()), request).and_then(|_| ensure_lost(&found, request));
        checked.map_err(|refusal| refusal.to_string())
    }

    #[test]
    fn a_recovery_begins_only_if_no_quorum_can_serve() {
        for states in ["dee", "eee", "ddeee", "doe", "e"] {
            assert_eq!(outcome(states, &Request::default()), Ok(()), "{states}");
        }
        for (states, reason) in [
            ("dde", "are a quorum"),
            ("dds", "are a quorum"),
            ("dss", "--lost=m2,m3"),
            ("see", "--lost=m1"),
            ("sss", "no member answers"),
            ("lll", "needs no recovery"),
        ] {
            assert!(outcome(states, &Request::default()).unwrap_err().contains(reason), "{states}");
        }
    }

    #[test]
    fn a_repeated_command_does_nothing_and_no_target_is_ignored() {
        let recovered = |states| {
            let mut seen = cluster(states);
            for reply in
                seen.iter_mut().filter_map(|member| member.answer.as_mut().ok()).filter(|reply| reply.has_leader)
            {
                reply.holding.as_mut().unwrap().timeline.as_mut().unwrap().is_recovery = true;
                reply.succession = Some(Succession {
                    timelines: vec![Replaced { id: 8, is_witnessed: true }],
                    ..Succession::default()
                });
                reply.members.truncate(1);
            }
            seen
        };
        let back = |fenced| Request { has_target: true, fenced, ..Request::default() };

        assert!(matches!(choose(&recovered("l"), &back(vec![8])), Err(Refusal::Replaced { id: 7 })));
        for states in ["lo", "le"] {
            assert!(matches!(choose(&recovered(states), &back(vec![8])), Err(Refusal::Unfinished { .. })));
            assert!(matches!(choose(&recovered(states), &back(vec![7])), Ok(Course::Recover)));
            assert!(matches!(choose(&recovered(states), &back(Vec::new())), Err(Refusal::Unfinished { .. })));
        }
    }

    #[test]
    fn only_its_own_id_allows_to_stop_a_cluster_that_serves() {
        let lost = Request { lost: vec!["m2".to_owned(), "m3".to_owned()], ..Request::default() };
        let back = Request { has_target: true, ..Request::default() };
        let undo = Request { is_undo: true, ..Request::default() };
        let drill = Request { is_drill: true, ..Request::default() };
        for (states, request) in [("dll", &lost), ("lll", &back), ("lll", &undo), ("lll", &drill)] {
            let outcomes = [0, 1, 7].map(|id| outcome(states, &Request { fenced: vec![id], ..request.clone() }));
            assert_eq!(outcomes.map(|outcome| outcome.is_ok()), [false, false, true], "{request:?}");
        }

        assert!(outcome("lll", &back).unwrap_err().contains("--fence=0000000000000007"));
        assert!(outcome("lll", &Request { fenced: vec![7], ..Request::default() }).is_err(), "nothing is to change");
        assert_eq!(outcome("ell", &Request { is_drill: true, ..lost }), Ok(()));
    }
}
