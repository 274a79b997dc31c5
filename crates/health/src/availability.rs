//! Judges which members serve clients, and whether the cluster does.

use crate::finding::{Finding, Kind};
use crate::observation::{Cluster, Member, Report, Role, State};
use quorate_go_compat::{counted, duration_text};
use std::collections::BTreeSet;
use std::time::Duration;

/// A replica lags if it is further behind. The alert `QuorateReplicaLags` has the same limit.
const LAG_S_MAX: f64 = 10.0;

/// Whether all members serve clients, some of them, or none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Healthy,
    Degraded,
    Unhealthy,
}

/// The colour of a state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    Good,
    Warn,
    Bad,
}

impl Verdict {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        match troubled(cluster).count() {
            _ if !cluster.members.iter().any(|member| member.state == State::Serving) => Self::Unhealthy,
            0 => Self::Healthy,
            _ => Self::Degraded,
        }
    }

    pub fn word(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unhealthy => "unhealthy",
        }
    }
}

impl Tone {
    pub fn word(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Warn => "warn",
            Self::Bad => "bad",
        }
    }
}

/// Returns the members that should serve clients, and do not. A voter that has never started counts toward the quorum.
fn troubled(cluster: &Cluster) -> impl Iterator<Item = &Member> {
    cluster.members.iter().filter(|member| match member.state {
        State::Serving | State::Connected => false,
        State::NotStarted => member.role == Role::Voter,
        _ => true,
    })
}

fn is_away(member: &Member) -> bool {
    !matches!(member.state, State::Serving | State::NoRead | State::Alarm | State::NoWrite)
}

/// Returns the errors for which a member refuses writes that others may accept.
fn own_errors(member: &Member) -> Vec<&str> {
    let errors = member.report.iter().flat_map(|report| &report.errors);
    errors.filter_map(|error| error.strip_prefix("quorate: ")).collect()
}

fn lag_of(report: &Report) -> Option<Duration> {
    report.figures.replica_lag_s.filter(|lag_s| *lag_s > LAG_S_MAX).map(|lag_s| Duration::from_secs(lag_s as u64))
}

/// Returns the summary and the text for a cluster of which no member has confirmed a read.
fn outage(cluster: &Cluster) -> Option<(&'static str, &'static str)> {
    let has_read = |member: &Member| matches!(member.state, State::Serving | State::Alarm | State::NoWrite);
    if cluster.members.iter().any(has_read) {
        return None;
    }

    let has_leader = cluster.reports().any(|(_, report)| report.leader != 0);
    if cluster.reports().next().is_none() {
        Some((
            "no connection",
            "no member gives its status. Check the endpoints and the credentials, and that the members run",
        ))
    } else if has_leader {
        // A learner refuses reads, and a member's own error says more than a guess about the quorum.
        let is_explained = |member: &Member| member.role == Role::Learner || !own_errors(member).is_empty();
        let text = "no quorum confirms reads in time. Check the members' disks and the network between them";
        cluster.reports().any(|(member, _)| !is_explained(member)).then_some(("no quorum", text))
    } else if cluster.reports().all(|(member, _)| member.role == Role::Replica) {
        let text = "only replicas are responding, and they have no leader. The voting members may still be serving, so ask \
            one of them. The replicas' keys may be stale";
        Some(("cut off", text))
    } else {
        let text = "the cluster has no leader, or the members that answer are cut off from it. They refuse writes, and their \
            keys may be stale. Start or reconnect a majority of the voters. If those are lost for good, see `quorate recover --help`";
        Some(("no leader", text))
    }
}

/// Names the worst problem of the members in a few words.
pub(crate) fn summary(cluster: &Cluster) -> Option<(String, Tone)> {
    if let Some((summary, _)) = outage(cluster) {
        return Some((summary.to_owned(), Tone::Bad));
    }
    if cluster.members.iter().any(|member| member.state == State::Alarm) {
        return Some(("alarm".to_owned(), Tone::Bad));
    }

    // A member with several endpoints counts once.
    let count = |members: &mut dyn Iterator<Item = &Member>, role: Role| {
        members
            .filter(|member| member.role == role)
            .map(|member| (member.id, member.name.clone()))
            .collect::<BTreeSet<_>>()
            .len()
    };
    let kind = if cluster.members.iter().all(|member| member.role == Role::Voter) { "" } else { " voters" };
    let of_voters = format!("of {}{kind}", count(&mut cluster.members.iter(), Role::Voter));
    let away = count(&mut troubled(cluster).filter(|member| is_away(member)), Role::Voter);
    let summary = match [Role::Voter, Role::Replica, Role::Learner].map(|role| count(&mut troubled(cluster), role)) {
        [0, 0, 0] => return None,
        _ if away > 0 => format!("{away} {of_voters} unreachable"),
        [0, 0, learners] => format!("{} not serving", counted(learners as u64, "learner")),
        [0, replicas, _] => format!("{} unhealthy", counted(replicas as u64, "replica")),
        [voters, ..] => format!("{voters} {of_voters} cannot write"),
    };
    Some((summary, if Verdict::of(cluster) == Verdict::Unhealthy { Tone::Bad } else { Tone::Warn }))
}

/// Returns a member's state in a word or two.
pub fn member_state<'a>(cluster: &Cluster, member: &'a Member) -> (&'a str, Tone) {
    let is_leader = cluster.reports().any(|(by, report)| by.state != State::NoRead && report.leader == member.id);
    let report = member.report.as_ref();
    match (&member.state, member.role) {
        (State::NotStarted, _) => ("not started", Tone::Warn),
        (State::Unreachable | State::Foreign, _) => ("unreachable", Tone::Bad),
        (State::NotResponding, _) => ("not responding", Tone::Bad),
        (State::Withdrawn(reason), _) => (reason, Tone::Bad),
        _ if !own_errors(member).is_empty() => ("cannot write", Tone::Bad),
        (_, Role::Learner) => ("learner", Tone::Warn),
        (State::NoRead, Role::Replica) => ("replica", Tone::Warn),
        (_, Role::Replica) => ("replica", if report.and_then(lag_of).is_some() { Tone::Warn } else { Tone::Good }),
        (State::NoRead, _) if report.is_some_and(|report| report.leader == 0) => ("no leader", Tone::Bad),
        (State::NoRead, _) => ("cannot write", Tone::Bad),
        _ => (if is_leader { "leader" } else { "follower" }, Tone::Good),
    }
}

pub(crate) fn findings(cluster: &Cluster) -> Vec<Finding> {
    let outage = outage(cluster).map(|(_, text)| Finding::new(Kind::Failure, text));
    let mut texts: Vec<String> =
        cluster.members.iter().filter_map(|member| problem(member, outage.is_some())).collect();
    texts.extend(lost_connections(cluster));
    texts.dedup();
    outage.into_iter().chain(texts.iter().map(|text| Finding::warning(text))).collect()
}

/// Describes what is wrong with one member. During an outage, its failed read is no news.
fn problem(member: &Member, is_outage: bool) -> Option<String> {
    let (errors, lag) = (own_errors(member), member.report.as_ref().and_then(lag_of));
    let has_leader = member.report.as_ref().is_some_and(|report| report.leader != 0);
    let problem = match (&member.state, member.role, lag) {
        (State::NotStarted, Role::Voter, _) => {
            "has never started, and counts toward the quorum. Start it or remove it. If a migration has left etcd running there, \
             kill that etcd first"
                .into()
        }
        (State::NotStarted, ..) => return None,
        (State::Unreachable, ..) => "is unreachable. Check that it runs, and read its log".into(),
        (State::NotResponding, ..) => "is not responding. Check its machine and its disk".into(),
        (State::Withdrawn(reason), ..) => format!("is {reason}, and takes no clients. Its log says what it needs"),
        (State::Connected, ..) => {
            "is connected, but gives no report here. `quorate ctl health --cluster` checks it".into()
        }
        (State::Foreign, ..) => "belongs to another cluster. Remove it from the endpoints".into(),
        _ if !errors.is_empty() => format!("cannot write: {}", errors.join("; ")),
        (_, Role::Learner, _) => "takes no clients until it is promoted".into(),
        (State::NoRead, ..) if is_outage => return None,
        (State::NoRead, ..) if !has_leader => {
            "is disconnected from the leader. Its serializable reads and watches are stale".into()
        }
        (_, _, Some(lag)) => format!("lags by {}. Its serializable reads and watches are stale", duration_text(lag)),
        (State::NoRead, ..) => "cannot confirm reads in time. Check its disk and its connection to the leader".into(),
        _ => return None,
    };

    let role = match member.role {
        Role::Voter => "member",
        Role::Learner => "learner",
        Role::Replica => "replica",
    };
    Some(format!("{role} {} {problem}", member.name))
}

/// Names the missing connections to members that have no finding of their own, which includes those that were not checked.
fn lost_connections(cluster: &Cluster) -> Vec<String> {
    let is_explained = |id: u64| troubled(cluster).any(|member| member.id == id);
    let others = cluster.listed.iter().filter(|entry| !entry.client_urls.is_empty() && !is_explained(entry.id));
    let describe = |id: u64| {
        let cut = cluster.reports().filter(|(_, report)| report.figures.disconnected.contains(&id));
        let names: BTreeSet<&str> = cut.map(|(member, _)| member.name.as_str()).collect();
        let verb = if names.len() == 1 { "has" } else { "have" };
        let (noun, other) = (if names.len() == 1 { "member" } else { "members" }, cluster.name_of(id));
        let names = Vec::from_iter(names).join(", ");
        (!names.is_empty()).then(|| format!("{noun} {names} {verb} no connection to member {other}"))
    };
    others.filter_map(|entry| describe(entry.id)).collect()
}
