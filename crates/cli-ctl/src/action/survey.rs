//! Asks every member of a cluster for its state: for `member may-stop`, and for `quorate deploy`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::write_out;
use quorate_cli_common::survey::{Health, Member, Role, StopError, Survey};
use quorate_proto::etcdserverpb as pb;
use tokio::time::{Instant, sleep};

use super::server_error;
use crate::client::Client;
use crate::invocation::Invocation;
use crate::settings::Settings;

/// The pause between two surveys of `member may-stop --wait`.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// What one endpoint has answered.
struct Answer {
    status: pb::StatusResponse,
    health: Health,
    members: Vec<pb::Member>,
}

/// `member may-stop`
pub(crate) async fn may_stop(mut invocation: Invocation) -> Result<(), Failure> {
    let [name] = invocation.exact_arguments("the name of one member is needed")?;
    let (skipped, end) =
        (invocation.values.texts("skip"), Instant::now().checked_add(invocation.values.duration("wait")));
    let settings = Arc::new(invocation.settings()?.quiet());

    loop {
        match survey(&settings, &settings.endpoints, &BTreeMap::new()).await.may_stop(&name, &skipped) {
            Ok(()) => return write_out(format!("{name} may stop now\n").as_bytes()),
            Err(reason) if reason == StopError::NotAMember || end.is_some_and(|end| Instant::now() >= end) => {
                return Err(Failure::failed(format!("{name} must not stop, because {reason}")));
            }
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

pub(super) async fn survey(settings: &Arc<Settings>, urls: &[String], routes: &BTreeMap<String, String>) -> Survey {
    let mut answers = BTreeMap::new();
    let mut unasked = urls.to_vec();
    // The second round asks the members that only the list names.
    for _ in 0..2 {
        unasked.sort();
        unasked.dedup();
        let asking = unasked.iter().map(|url| ask(settings, routes.get(url).unwrap_or(url)));
        answers.extend(unasked.iter().cloned().zip(join_all(asking).await));

        let silent = newest_list(&answers).iter().filter(|member| answer_of(member, &answers).is_none());
        unasked =
            silent.flat_map(|member| &member.client_urls).filter(|url| !answers.contains_key(*url)).cloned().collect();
    }

    let healthy = answers.values().flatten().filter(|answer| answer.health == Health::Healthy);
    let revision = healthy.map(|answer| answer.status.header.unwrap_or_default().revision).max();
    let mut survey = Survey { revision, ..Survey::default() };
    survey.members.extend(newest_list(&answers).iter().map(|member| describe(member, &answers)));
    for (url, answer) in answers {
        match answer {
            Ok(answer) => survey.cluster_ids.push((url, answer.status.header.unwrap_or_default().cluster_id)),
            Err(reason) => survey.failures.push((url, reason)),
        }
    }
    survey
}

type Answers = BTreeMap<String, Result<Answer, String>>;

/// A healthy member's list is current. Without one, the member that has applied the most knows best.
fn newest_list(answers: &Answers) -> &[pb::Member] {
    let newest = answers
        .values()
        .flatten()
        .max_by_key(|answer| (answer.health == Health::Healthy, answer.status.raft_applied_index));
    newest.map_or(&[], |answer| &answer.members)
}

/// An answer counts for the member whose ID it has, because a URL may lead to another member through a load balancer.
fn answer_of<'a>(member: &pb::Member, answers: &'a Answers) -> Option<&'a Answer> {
    answers.values().flatten().find(|answer| answer.status.header.is_some_and(|header| header.member_id == member.id))
}

fn describe(member: &pb::Member, answers: &Answers) -> Member {
    let answer = answer_of(member, answers);
    let role = match answer {
        _ if member.is_replica => Role::Replica,
        _ if member.is_learner => Role::Learner,
        Some(answer) if answer.status.leader == member.id => Role::Leader,
        _ => Role::Follower,
    };

    let silence = || match member.client_urls.first().map(|url| (url, answers.get(url))) {
        None => "it has never started, or still runs etcd".to_owned(),
        Some((_, Some(Err(reason)))) => reason.clone(),
        Some((url, _)) => format!("another member answers at {url}"),
    };
    Member {
        id: member.id,
        name: if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() },
        peer_urls: member.peer_urls.clone(),
        role,
        health: answer.map_or_else(|| Health::Failed(silence()), |answer| answer.health.clone()),
        used_and_quota_bytes: answer.map(|answer| (answer.status.db_size_in_use, answer.status.db_size_quota)),
    }
}

async fn ask(settings: &Arc<Settings>, endpoint: &str) -> Result<Answer, String> {
    let client = Client::of_endpoints(settings, vec![endpoint.to_owned()]).await;
    let mut client = client.map_err(|failure| failure.message)?;
    // An endpoint that is down then costs one timeout, and not one for each of the calls below.
    client.call_with_timeout(pb::StatusRequest {}).await.map_err(|error| error.to_string())?;

    // The read outlasts an ordinary election, so a member that has no leader afterwards is not just between two.
    let read = client.call_with_timeout(pb::RangeRequest { key: "health".into(), ..Default::default() }).await;
    let read_error = read.err().filter(|error| !server_error::is_permission_denied(error));
    let status = client.call_with_timeout(pb::StatusRequest {}).await.map_err(|error| error.to_string())?;
    let list = client.call_with_timeout(pb::MemberListRequest { linearizable: false }).await;

    // A full store does not count, because a higher quota needs a restart.
    let blocker = status.errors.iter().find(|error| !server_error::is_no_space_alarm(error));
    let health = match (read_error, blocker) {
        (Some(_), _) if status.leader == 0 => Health::Leaderless,
        (_, Some(blocker)) => Health::Failed(blocker.clone()),
        (Some(error), None) => Health::Failed(error.to_string()),
        (None, None) => Health::Healthy,
    };
    Ok(Answer { status, health, members: list.map_err(|error| error.to_string())?.members })
}
