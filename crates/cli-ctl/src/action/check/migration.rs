//! `check migration`: says whether a serving etcd cluster can change to Quorate in place. It only reads.

use std::sync::Arc;

use futures::future::join_all;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::write_out;
use quorate_etcd_releases::Release;
use quorate_etcd_releases::differences::{self, Condition};
use quorate_etcd_releases::retired::{self, Fate};
use quorate_go_compat::size_text;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::quoratepb::StatusQuery;

use crate::action::alarm;
use crate::action::server_error::is_auth_disabled;
use crate::client::Client;
use crate::invocation::Invocation;
use crate::settings::Settings;

/// A member that is more entries behind than this does not keep up.
const LAG_MAX: u64 = 5_000;

/// A member, and what it has answered.
struct Surveyed {
    member: pb::Member,
    answer: Result<Answer, String>,
}

#[derive(Default)]
struct Answer {
    status: pb::StatusResponse,
    /// `None` if the revision was compacted meanwhile.
    hash: Option<pb::HashKvResponse>,
    /// Why else the member has given no hash.
    hash_error: Option<String>,
    is_quorate: bool,
    /// The names and values of the flags on its command line, if it shows them.
    flags: Vec<(String, String)>,
    serves_v2: bool,
    /// Whether it serves the v2 API without that API's own authentication.
    is_v2_open: bool,
    /// Whether a client needs a user. It counts as true if the member does not say.
    may_need_login: bool,
}

/// `check migration`
pub(crate) async fn migration(mut invocation: Invocation) -> Result<(), Failure> {
    let settings = invocation.settings()?;
    let mut client = Client::new(&settings).await?;
    let members = client.call_with_timeout(pb::MemberListRequest { linearizable: true }).await?.members;
    let listed = client.call_with_timeout(alarm::request(AlarmAction::Get, pb::AlarmMember::default())).await?;
    let revision = listed.header.unwrap_or_default().revision;

    let survey = async |member: pb::Member| Surveyed { answer: ask(&settings, &member, revision).await, member };
    let surveyed = join_all(members.into_iter().map(survey)).await;
    let members: String = surveyed.iter().map(describe).collect();
    if surveyed.iter().any(|each| each.answer.as_ref().is_ok_and(|answer| answer.is_quorate)) {
        return write_out(
            (members + "\nThe cluster already runs Quorate. Change any member that still runs etcd.\n").as_bytes(),
        );
    }
    write_out((members + &differences(&surveyed)).as_bytes())?;

    let problems = problems(&surveyed, &listed.alarms);
    if !problems.is_empty() {
        let list: String = problems.iter().map(|problem| format!("- {problem}\n")).collect();
        write_out(format!("\nDo this first:\n{list}").as_bytes())?;
        return Err(Failure::failed("the cluster is not ready to migrate in place"));
    }
    write_out(format!("\n{}", plan(&surveyed)).as_bytes())
}

/// Asks a member at the first of its client URLs that answers.
async fn ask(settings: &Arc<Settings>, member: &pb::Member, revision: i64) -> Result<Answer, String> {
    if member.client_ur_ls.is_empty() {
        return Err("it has never started, or still runs etcd beside Quorate".to_owned());
    }
    if member.is_learner {
        // A learner refuses logins and hashes, and its data is not used.
        return Err("not asked".to_owned());
    }

    let client = Client::of_endpoints(settings, member.client_ur_ls.clone()).await;
    let mut client = client.map_err(|failure| failure.message)?;
    let status = client.call_with_timeout(pb::StatusRequest {}).await.map_err(|error| error.to_string())?;
    if status.header.unwrap_or_default().member_id != member.id {
        return Err("another member answers at its client URL".to_owned());
    }

    let own_status = client.call_with_timeout(StatusQuery { release: true, ..Default::default() }).await;
    let is_quorate = own_status.is_ok_and(|status| !status.release.is_empty());

    // A linearizable read waits until the member has the revision. A refusal of it does no harm.
    let _ = client.call_with_timeout(pb::RangeRequest { key: "health".into(), ..Default::default() }).await;
    let hashed = client.call_without_deadline(pb::HashKvRequest { revision }).await;
    let hash_error = hashed.as_ref().err().filter(|error| !error.is_compacted()).map(ToString::to_string);

    let page = async |path| client.page(client.endpoint(), path, client.command_deadline()).await;
    let flags = page("/debug/vars").await.map(|page| flags_in(&page)).unwrap_or_default();
    let serves_v2 = page("/v2/machines").await.is_some();
    let is_v2_open = serves_v2 && !page("/v2/auth/enable").await.is_some_and(|page| page.contains("true"));

    // etcd 3.4 has no status of authentication, but its refusal of a login tells.
    let may_need_login = match client.call_with_timeout(pb::AuthStatusRequest {}).await {
        Ok(status) => status.enabled,
        Err(_) => !client
            .call_with_timeout(pb::AuthenticateRequest::default())
            .await
            .is_err_and(|error| is_auth_disabled(&error)),
    };
    Ok(Answer { status, hash: hashed.ok(), hash_error, is_quorate, flags, serves_v2, is_v2_open, may_need_login })
}

/// Returns the flags in etcd's page of variables. A flag without `=` gets the next word as its value.
fn flags_in(page: &str) -> Vec<(String, String)> {
    let page: serde_json::Value = serde_json::from_str(page).unwrap_or_default();
    let words: Vec<&str> = page["cmdline"].as_array().into_iter().flatten().filter_map(|word| word.as_str()).collect();
    let flag = |(index, word): (usize, &&str)| {
        let flag = word.strip_prefix('-')?.trim_start_matches('-');
        let (name, value) = flag.split_once('=').unwrap_or((flag, words.get(index + 1).unwrap_or(&"")));
        Some((name.to_owned(), value.to_owned()))
    };
    words.iter().enumerate().filter_map(flag).collect()
}

fn name(member: &pb::Member) -> String {
    if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.escape_debug().to_string() }
}

fn is_leader(surveyed: &Surveyed) -> bool {
    surveyed.answer.as_ref().is_ok_and(|answer| answer.status.leader == surveyed.member.id)
}

fn describe(surveyed: &Surveyed) -> String {
    if surveyed.member.is_learner {
        return format!("{}: learner\n", name(&surveyed.member));
    }

    let role = if is_leader(surveyed) { "leader" } else { "voter" };
    let state = match &surveyed.answer {
        Ok(Answer { status, is_quorate, .. }) => {
            let program = if *is_quorate { "Quorate".to_owned() } else { format!("etcd {}", status.version) };
            format!("{program}, {} of data", size_text(status.db_size_in_use.cast_unsigned()))
        }
        Err(reason) => format!("no status ({reason})"),
    };
    format!("{}: {role}, {state}\n", name(&surveyed.member))
}

/// Lists what will differ from the oldest release among the members, with their configuration.
fn differences(surveyed: &[Surveyed]) -> String {
    let answers = || surveyed.iter().filter_map(|each| each.answer.as_ref().ok());
    let release = answers().filter_map(|answer| Release::parse(&answer.status.version)).min().unwrap_or_default();
    let holds = |condition| {
        answers().any(|answer| {
            let has = |name: &str| answer.flags.iter().any(|(flag, _)| flag == name);
            match condition {
                Condition::Always => true,
                Condition::Authentication => answer.may_need_login,
                Condition::V2OffByDefault => !answer.serves_v2 && !has("enable-v2"),
                Condition::V2WithAuthentication => answer.is_v2_open && answer.may_need_login,
                Condition::DefaultLog => !has("logger"),
            }
        })
    };

    let list: String =
        differences::since(release, holds).map(|row| format!("- {} {}\n", row.change, row.remedy)).collect();
    if list.is_empty() { list } else { format!("\nQuorate differs from etcd {release}:\n{list}") }
}

/// Returns what would make the migration fail or stop the cluster, each with its remedy.
fn problems(surveyed: &[Surveyed], alarms: &[pb::AlarmMember]) -> Vec<String> {
    let answers = || surveyed.iter().filter_map(|each| Some((name(&each.member), each.answer.as_ref().ok()?)));
    let silent = surveyed.iter().filter(|each| each.answer.is_err() && !each.member.is_learner);
    let absent = |each: &Surveyed| {
        format!(
            "Start {}, unless you have changed it and it waits. Otherwise etcd loses its quorum earlier.",
            name(&each.member)
        )
    };
    let mut problems: Vec<String> = silent.map(absent).collect();

    let commit = answers().map(|(_, answer)| answer.status.raft_index).max().unwrap_or(0);
    for (name, Answer { status, flags, hash_error, .. }) in answers() {
        if let Some(error) = hash_error {
            problems
                .push(format!("Run this check with the role root. The data of {name} cannot be compared: {error}."));
        }
        for (flag, value) in flags {
            if let Some(Fate::Refused(remedy)) = retired::setting(flag, value) {
                problems.push(format!("Change --{flag} of {name}, which Quorate refuses: {remedy}."));
            }
        }
        if Release::parse(&status.version).is_none() {
            problems
                .push(format!("Give {name} a release from etcd 3.4 to 3.8. Other data directories are not tested."));
        }
        if status.leader == 0 {
            problems.push(format!("Connect {name} to the others. It has no leader."));
        } else if commit.saturating_sub(status.raft_applied_index) > LAG_MAX {
            problems.push(format!("Wait until {name} has caught up."));
        }
    }

    if answers().any(|(_, answer)| answer.is_v2_open && answer.may_need_login) {
        problems.push(
            "Enable v2 authentication, or turn the v2 API off. Otherwise Quorate locks v2 clients out.".to_owned(),
        );
    }

    let hashes = || answers().filter_map(|(name, answer)| Some((name, answer.hash?)));
    let differs = |one: &pb::HashKvResponse, other: &pb::HashKvResponse| {
        one.compact_revision == other.compact_revision && one.hash != other.hash
    };
    if hashes().any(|(_, one)| hashes().any(|(_, other)| differs(&one, &other))) {
        let list: Vec<String> = hashes().map(|(name, hash)| format!("{name} {}", hash.hash)).collect();
        problems.push(format!(
            "Replace the member whose data differs (hashes: {}). The new cluster takes the data of any one member.",
            list.join(", ")
        ));
    }

    let disarm = |raised: &pb::AlarmMember| {
        format!("Resolve the {} alarm of member {:x}, and disarm it.", raised.alarm().as_str_name(), raised.member_id)
    };
    problems.into_iter().chain(alarms.iter().map(disarm)).collect()
}

/// Returns the steps for a cluster without problems.
fn plan(surveyed: &[Surveyed]) -> String {
    // The leader serves for as long as etcd has a quorum, which saves its clients an election. Then no etcd must be left, because
    // one without a quorum holds on to its clients. SIGTERM would add up to 14 s to the pause.
    let mut order: Vec<&Surveyed> = surveyed.iter().collect();
    order.sort_by_key(|each| (each.member.is_learner, is_leader(each), name(&each.member)));
    let names: Vec<String> = order.iter().map(|each| name(&each.member)).collect();
    let (minority, rest) =
        names.split_at(order.iter().filter(|each| !each.member.is_learner).count().saturating_sub(1) / 2);
    let last = format!(
        "Kill etcd on {} with SIGKILL, and start Quorate there. Writes pause until it has taken over.",
        rest.join(" and ")
    );
    let changes = match minority {
        [] => format!("3. {last}"),
        _ => format!("3. Change the program on {}. etcd goes on serving.\n4. {last}", minority.join(", then ")),
    };

    let sizes = surveyed.iter().filter_map(|each| each.answer.as_ref().ok()).map(|answer| answer.status.db_size_in_use);
    let needed = quorate_datadir::adopt::space_needed(sizes.max().unwrap_or(0).cast_unsigned());
    format!(
        "The cluster can migrate in place (docs/migration.md):\n\
         1. Save a snapshot.\n\
         2. On each machine, run `quorate server --check-config` with etcd's flags. Its data directory needs {} of free space.\n\
         {changes}\n",
        size_text(needed),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns three healthy voters, of which m1 leads.
    fn healthy() -> Vec<Surveyed> {
        let status = pb::StatusResponse { version: "3.5.9".to_owned(), leader: 1, ..Default::default() };
        let surveyed = |id| Surveyed {
            member: pb::Member { id, name: format!("m{id}"), ..Default::default() },
            answer: Ok(Answer { status: status.clone(), hash: Some(Default::default()), ..Default::default() }),
        };
        (1..=3).map(surveyed).collect()
    }

    #[test]
    fn the_leader_changes_last() {
        assert!(problems(&healthy(), &[]).is_empty());
        assert!(plan(&healthy()).contains("on m2. etcd goes on serving.\n4. Kill etcd on m3 and m1 with"));
    }

    #[test]
    fn each_problem_has_its_remedy() {
        let check = |change: fn(&mut Answer), remedy: &str| {
            let mut surveyed = healthy();
            change(surveyed[1].answer.as_mut().unwrap());
            let found = problems(&surveyed, &[]);
            assert!(!found.is_empty() && found.iter().all(|problem| problem.starts_with(remedy)), "{found:?}");
        };
        check(|answer| answer.status.version = "3.3.27".to_owned(), "Give m2 a release");
        check(
            |answer| answer.flags = flags_in(r#"{"cmdline":["etcd","--experimental-enable-v2v3","/v2"]}"#),
            "Change --exp",
        );
        check(|answer| answer.hash_error = Some("permission denied".to_owned()), "Run this check with the role root");
        check(|answer| (answer.is_v2_open, answer.may_need_login) = (true, true), "Enable v2 authentication");
        check(|answer| answer.status.leader = 0, "Connect m2");
        check(|answer| answer.status.raft_index = 2 * LAG_MAX, "Wait until");
        check(|answer| answer.hash.as_mut().unwrap().hash = 5, "Replace the member whose data differs");
    }
}
