//! Lists what would make the migration fail, lose data or stop the cluster, each with its remedy.

use quorate_etcd_releases::Release;
use quorate_etcd_releases::retired::{self, Fate};
use quorate_proto::etcdserverpb as pb;

use super::comparison::Comparison;
use super::survey::{Absence, Answer, Surveyed, raft_members};
use super::voter::Failed;

/// A member that is more entries behind than this does not keep up.
pub(super) const LAG_MAX: u64 = 5_000;

const MAY_HAVE_MORE: &str = ". It may have acknowledged writes that they lack, so first save its snapshot, and compare the keys. If \
     its data is the right one, restore the cluster from that snapshot instead";

/// The list is empty only if all voters were compared, and are equal.
pub(super) fn problems(surveyed: &[Surveyed], comparison: &Comparison, alarms: &[pb::AlarmMember]) -> Vec<String> {
    let answers = || surveyed.iter().flat_map(|each| &each.answer);
    let commit = answers().map(|answer| answer.status.raft_index).max().unwrap_or(0);

    let mut problems = of_data(surveyed, comparison);
    problems.extend(of_access(surveyed, comparison));
    for each in surveyed {
        match &each.answer {
            Ok(answer) => problems.extend(of_member(&each.name(), answer, commit)),
            Err(absence) => problems.extend(of_absence(&each.name(), absence)),
        }
    }

    for id in raft_members(surveyed).into_iter().filter(|id| surveyed.iter().all(|each| each.member.id != *id)) {
        problems.push(format!(
            "Run this check at another member. Raft has the member {id:x}, which this one does not list. If no \
             member lists it, restore the cluster from a snapshot."
        ));
    }
    if answers().any(|answer| answer.is_v2_open && answer.may_need_login) {
        problems.push(
            "Enable v2 authentication, or turn the v2 API off. Otherwise Quorate locks v2 clients out.".to_owned(),
        );
    }

    let disarm = |raised: &pb::AlarmMember| {
        format!("Resolve the {} alarm of member {:x}, and disarm it.", raised.alarm().as_str_name(), raised.member_id)
    };
    problems.into_iter().chain(alarms.iter().map(disarm)).collect()
}

fn of_data(surveyed: &[Surveyed], comparison: &Comparison) -> Vec<String> {
    if let Some(Failed { id, error }) = &comparison.failure {
        let when = if error.is_compacted() { "with compactions paused" } else { "when all voters serve" };
        return vec![format!(
            "Run this check again {when}. The data of {} could not be compared: {error}.",
            names(surveyed, &[*id])
        )];
    }

    let parts = Vec::from_iter(comparison.differences.iter().copied()).join(", or ");
    match &comparison.groups[..] {
        [] | [_] => Vec::new(),
        [largest, others @ ..] if is_majority(surveyed, largest) => {
            let reason = format!("Its {parts} differ from those of {}", names(surveyed, largest));
            let advise = |&id: &u64| {
                let caution = if may_have_more(surveyed, id, largest) { MAY_HAVE_MORE } else { "" };
                replace(surveyed, id, &format!("{reason}{caution}"))
            };
            others.iter().flatten().map(advise).collect()
        }
        groups => vec![format!(
            "Find out which member has the right data, and restore the cluster from its snapshot. No majority agrees: the {parts} \
             differ between ({}). If a voter was not compared, first run this check again with it.",
            groups.iter().map(|group| names(surveyed, group)).collect::<Vec<_>>().join(") and (")
        )],
    }
}

/// Returns whether a member may be the only one with some writes. After `--force-new-cluster`, the others are copies that can lack them.
fn may_have_more(surveyed: &[Surveyed], id: u64, majority: &[u64]) -> bool {
    let answer = |id: u64| surveyed.iter().find(|each| each.member.id == id).and_then(|each| each.answer.as_ref().ok());
    let revision = |id: u64| answer(id).and_then(|answer| answer.status.header).map(|header| header.revision);
    answer(id).is_some_and(|answer| is_forced(&answer.flags))
        || majority.iter().all(|&other| revision(other) < revision(id))
}

fn is_forced(flags: &[(String, String)]) -> bool {
    let last = flags.iter().rfind(|(flag, _)| flag == "force-new-cluster");
    last.is_some_and(|(_, value)| !["0", "f", "false"].contains(&value.to_lowercase().as_str()))
}

/// A user that only some voters refuse is a difference in their data.
fn of_access(surveyed: &[Surveyed], comparison: &Comparison) -> Vec<String> {
    let at_login = surveyed.iter().filter_map(|each| match &each.answer {
        Err(Absence::Denied(error)) => Some((each.member.id, error.clone())),
        _ => None,
    });
    let denials = comparison.denials.iter().map(|denial| (denial.id, denial.error.to_string()));
    let (ids, errors): (Vec<u64>, Vec<String>) = at_login.chain(denials).unzip();
    let Some(error) = errors.first().filter(|_| comparison.failure.is_none()) else { return Vec::new() };

    let refusing = names(surveyed, &ids);
    match comparison.groups.first() {
        None => vec![format!("Run this check with the role root. The data of {refusing} cannot be compared: {error}.")],
        Some(largest) if is_majority(surveyed, largest) => {
            let reason = format!(
                "It refuses a user that {} accept ({error}), so its users differ, unless its flags for authentication do",
                names(surveyed, largest)
            );
            ids.iter().map(|&id| replace(surveyed, id, &reason)).collect()
        }
        Some(largest) => vec![format!(
            "Run this check as a user that is root at {refusing} ({error}). The users of {} differ from theirs.",
            names(surveyed, largest)
        )],
    }
}

fn replace(surveyed: &[Surveyed], id: u64, reason: &str) -> String {
    format!(
        "Replace {}. {reason}. To replace it, run `etcdctl member remove {id:x}`, and move its data directory away. Add it again \
         when no differing member is left.",
        names(surveyed, &[id])
    )
}

fn of_absence(name: &str, absence: &Absence) -> Option<String> {
    match absence {
        Absence::Learner | Absence::Zombie | Absence::Denied(_) => None,
        Absence::SharedUrl => Some(format!(
            "Add an address of {name} to --endpoints. Its data was not compared, because its client URL does not lead to it alone."
        )),
        Absence::NoClientUrl | Absence::Silent(_) => Some(format!(
            "Start {name}, unless you have changed it and it waits. If it runs etcd, add an address that reaches it to --endpoints. \
             If it is lost for good, and no zombie, remove it. Its data was not compared."
        )),
    }
}

fn of_member(name: &str, Answer { status, flags, may_need_login, .. }: &Answer, commit: u64) -> Vec<String> {
    let mut problems = Vec::new();
    for (flag, value) in flags {
        if let Some(Fate::Refused(remedy)) = retired::setting(flag, value) {
            problems.push(format!("Change --{flag} of {name}, which Quorate refuses: {remedy}."));
        }
    }

    if is_forced(flags) {
        problems.push(format!(
            "Remove --force-new-cluster from {name}, and restart it. Any start with that flag makes it a cluster of its own."
        ));
    }

    if Release::parse(&status.version).is_none() {
        problems.push(format!("Give {name} a release from etcd 3.4 to 3.7. Other data directories are not tested."));
    }
    if *may_need_login && (0..=7).any(|patch| status.version == format!("3.4.{patch}")) {
        problems.push(format!(
            "Upgrade {name} to the last etcd 3.4. With authentication, its release can lose writes at a kill."
        ));
    }
    if status.leader == 0 {
        problems.push(format!("Connect {name} to the others. It has no leader, so its data was not compared."));
    } else if commit.saturating_sub(status.raft_applied_index) > LAG_MAX {
        problems.push(format!("Wait until {name} has caught up."));
    }
    problems
}

fn is_majority(surveyed: &[Surveyed], ids: &[u64]) -> bool {
    ids.len() > surveyed.iter().filter(|each| each.is_voter()).count() / 2
}

fn names(surveyed: &[Surveyed], ids: &[u64]) -> String {
    surveyed.iter().filter(|each| ids.contains(&each.member.id)).map(Surveyed::name).collect::<Vec<_>>().join(" and ")
}
