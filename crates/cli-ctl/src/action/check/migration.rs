//! `check migration`: says whether a serving etcd cluster can change to Quorate in place. It only reads.

mod comparison;
mod problems;
mod survey;
mod voter;

use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::write_out;
use quorate_etcd_releases::Release;
use quorate_etcd_releases::differences::{self, Condition};
use quorate_go_compat::size_text;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;

use self::comparison::{Comparison, compare};
use self::problems::problems;
use self::survey::{Absence, Answer, Surveyed, raft_members, survey};
use crate::action::alarm;
use crate::client::Client;
use crate::invocation::Invocation;

/// `check migration`
pub(crate) async fn migration(mut invocation: Invocation) -> Result<(), Failure> {
    let settings = invocation.settings()?;
    let mut client = Client::new(&settings).await?;
    let list = client.call_with_timeout(pb::MemberListRequest { linearizable: true }).await?;
    let listed = client.call_with_timeout(alarm::request(AlarmAction::Get, pb::AlarmMember::default())).await?;

    let surveyed = survey(&settings, list).await;
    let members: String = surveyed.iter().map(describe).collect();
    if surveyed.iter().any(|each| each.answer.as_ref().is_ok_and(|answer| answer.is_quorate)) {
        return write_out(
            (members + "\nThe cluster already runs Quorate. Change any member that still runs etcd.\n").as_bytes(),
        );
    }
    write_out((members + &differences(&surveyed)).as_bytes())?;

    let comparison = compare(&surveyed).await;
    write_out(omissions(&surveyed, &comparison).as_bytes())?;

    let problems = problems(&surveyed, &comparison, &listed.alarms);
    if !problems.is_empty() {
        let list: String = problems.iter().map(|problem| format!("- {problem}\n")).collect();
        write_out(format!("\nDo this first:\n{list}").as_bytes())?;
        return Err(Failure::failed("the cluster is not ready to migrate in place"));
    }
    write_out(format!("\n{}", plan(&surveyed)).as_bytes())
}

fn describe(surveyed: &Surveyed) -> String {
    let name = surveyed.name();
    let role = if surveyed.is_leader() { "leader" } else { "voter" };
    let state = match &surveyed.answer {
        Ok(Answer { status, is_quorate, .. }) => {
            let program = if *is_quorate { "Quorate".to_owned() } else { format!("etcd {}", status.version) };
            format!("{program}, {} of data", size_text(status.db_size_in_use.cast_unsigned()))
        }
        Err(Absence::Learner) => return format!("{name}: learner\n"),
        Err(reason @ Absence::Zombie) => {
            return format!(
                "{name}: zombie {:x} ({reason}). Leave it: the migration drops it, and removing it can crash etcd.\n",
                surveyed.member.id
            );
        }
        Err(reason) => format!("no status ({reason})"),
    };
    format!("{name}: {role}, {state}\n")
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
                Condition::V2WithAuthentication => answer.is_v2_open && answer.may_need_login,
                Condition::DefaultLog => !has("logger"),
            }
        })
    };

    let list: String =
        differences::since(release, holds).map(|row| format!("- {} {}\n", row.change, row.remedy)).collect();
    if list.is_empty() { list } else { format!("\nQuorate differs from etcd {release}:\n{list}") }
}

/// Lists what the check could not see.
fn omissions(surveyed: &[Surveyed], comparison: &Comparison) -> String {
    let mut omissions = Vec::from_iter(comparison.omissions.iter().copied());
    let answers = || surveyed.iter().flat_map(|each| &each.answer);
    if answers().any(|answer| answer.may_need_login) {
        omissions.push(
            "Passwords, which etcd does not show. Set those again that were set during an upgrade from etcd 3.4.",
        );
    }
    if answers().any(|answer| answer.serves_v2) {
        omissions.push("The keys of the v2 API.");
    }
    if raft_members(surveyed).is_empty() {
        omissions.push("Flags and zombie members, because no leader shows /debug/vars at its client URL.");
    }
    omissions.push("Variables and configuration files. Make sure that none forces a new cluster.");

    let list: String = omissions.iter().map(|omission| format!("- {omission}\n")).collect();
    format!("\nNot checked:\n{list}")
}

/// Returns the steps for a cluster without problems.
fn plan(surveyed: &[Surveyed]) -> String {
    // The leader serves for as long as etcd has a quorum, which saves its clients an election. Then no etcd must be left, because
    // one without a quorum holds on to its clients. SIGTERM would add up to 14 s to the pause.
    let mut order: Vec<&Surveyed> = surveyed.iter().filter(|each| !each.is_zombie()).collect();
    order.sort_by_key(|each| (each.member.is_learner, each.is_leader(), each.name()));
    let names: Vec<String> = order.iter().map(|each| each.name()).collect();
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

    let sizes = surveyed.iter().filter_map(|each| each.answer.as_ref().ok()).map(|answer| answer.status.db_size);
    let needed = quorate_datadir::adopt::space_needed_beside(sizes.max().unwrap_or(0).cast_unsigned());
    format!(
        "All voters have the same data. The cluster can migrate in place (docs/migration.md):\n\
         1. Save a snapshot.\n\
         2. On each machine, run `quorate server --check-config` with etcd's flags. Its data directory needs {} of free space.\n   \
         The snapshot at member/snap/db needs up to three times the size of the data on top, unless --quorate-snapshot-file=false.\n\
         {changes}\n",
        size_text(needed),
    )
}

#[cfg(test)]
mod tests {
    use super::problems::LAG_MAX;
    use super::survey::{flags_in, mark_zombies};
    use super::*;
    use serde_json::json;

    /// Returns three healthy voters, of which m1 leads.
    fn healthy() -> Vec<Surveyed> {
        let status = pb::StatusResponse { version: "3.5.9".to_owned(), leader: 1, ..Default::default() };
        let surveyed = |id| Surveyed {
            member: pb::Member { id, name: format!("m{id}"), ..Default::default() },
            answer: Ok(Answer { status: status.clone(), ..Default::default() }),
        };
        (1..=3).map(surveyed).collect()
    }

    #[test]
    fn the_leader_changes_last() {
        assert!(problems(&healthy(), &Comparison::default(), &[]).is_empty());
        assert!(plan(&healthy()).contains("on m2. etcd goes on serving.\n4. Kill etcd on m3 and m1 with"));
    }

    #[test]
    fn the_space_covers_the_whole_data_file_as_the_next_check_does() {
        let mut surveyed = healthy();
        let status = &mut surveyed[1].answer.as_mut().unwrap().status;
        (status.db_size, status.db_size_in_use) = (100_000_000, 1_000_000);
        assert!(plan(&surveyed).contains("needs 179 MB of free space"), "{}", plan(&surveyed));
    }

    #[test]
    fn each_problem_has_its_remedy() {
        let check = |change: fn(&mut Answer), remedy: &str| {
            let mut surveyed = healthy();
            change(surveyed[1].answer.as_mut().unwrap());
            let found = problems(&surveyed, &Comparison::default(), &[]);
            assert!(!found.is_empty() && found.iter().all(|problem| problem.starts_with(remedy)), "{found:?}");
        };
        check(|answer| answer.status.version = "3.3.27".to_owned(), "Give m2 a release");
        check(
            |answer| answer.flags = flags_in(&json!({"cmdline": ["etcd", "--experimental-enable-v2v3", "/v2"]})),
            "Change --exp",
        );
        check(|answer| answer.flags = flags_in(&json!({"cmdline": ["etcd", "--force-new-cluster"]})), "Remove --force");
        check(|answer| (answer.is_v2_open, answer.may_need_login) = (true, true), "Enable v2 authentication");
        check(|answer| (answer.status.version, answer.may_need_login) = ("3.4.3".to_owned(), true), "Upgrade m2");
        check(|answer| answer.status.leader = 0, "Connect m2");
        check(|answer| answer.status.raft_index = 2 * LAG_MAX, "Wait until");
        check(|answer| answer.raft_members = vec![1, 2, 3, 4], "Run this check at another member");
    }

    #[test]
    fn only_a_majority_names_the_member_to_replace() {
        for (groups, remedy) in
            [(vec![vec![1, 3], vec![2]], "Replace m2."), (vec![vec![1], vec![2], vec![3]], "Find out")]
        {
            let found = problems(&healthy(), &Comparison { groups, ..Comparison::default() }, &[]);
            assert!(matches!(&found[..], [only] if only.starts_with(remedy)), "{found:?}");
        }
    }

    #[test]
    fn a_member_with_more_revisions_is_not_discarded_unseen() {
        let (mut surveyed, comparison) =
            (healthy(), Comparison { groups: vec![vec![1, 3], vec![2]], ..Comparison::default() });
        assert!(!problems(&surveyed, &comparison, &[])[0].contains("first save its snapshot"));
        surveyed[1].answer.as_mut().unwrap().status.header.get_or_insert_default().revision = 9;
        assert!(problems(&surveyed, &comparison, &[])[0].contains("first save its snapshot"));
    }

    #[test]
    fn a_silent_member_is_a_zombie_only_if_raft_lacks_it() {
        for (raft_members, is_zombie) in [(vec![], false), (vec![1, 2, 3], false), (vec![1, 2], true)] {
            let mut surveyed = healthy();
            surveyed[0].answer.as_mut().unwrap().raft_members = raft_members;
            surveyed[2].answer = Err(Absence::Silent("connection refused".to_owned()));
            mark_zombies(&mut surveyed);

            assert_eq!(problems(&surveyed, &Comparison::default(), &[]).is_empty(), is_zombie);
            assert_eq!(plan(&surveyed).contains("m3"), !is_zombie);
        }
    }
}
