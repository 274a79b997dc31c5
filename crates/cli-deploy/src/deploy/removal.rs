//! Decides whether `quorate retire` may remove a member. No I/O.
//!
//! Invariant: the voters that stay have a healthy quorum, and the command holds the locks of most of them. Such a majority
//! overlaps that of any deployment, so no deployment stops a voter meanwhile.

use super::plan::MemberState;
use anyhow::{bail, ensure};
use quorate_cli_common::survey::{Health, Member, Survey};

/// Returns the entries of the member list that belong to `leaving`. There are none if it has been removed already.
pub(super) fn entries_to_remove<'a>(
    survey: &'a Survey,
    leaving: &MemberState,
    others: &[MemberState],
) -> anyhow::Result<Vec<&'a Member>> {
    let name = &leaving.name;
    ensure!(
        !survey.members.is_empty(),
        "no member answers: {}. If only ssh reaches the machines from here, pass --tunnel",
        survey.failure_text()
    );
    ensure!(survey.has_quorum(), "the cluster has no quorum. Start its members, or follow disaster-recovery.md");

    let mut entries = Vec::new();
    for listed in &survey.members {
        let has_url = listed.peer_urls.iter().any(|url| leaving.peer_urls.contains(url));
        let has_never_started = listed.name == format!("{:x}", listed.id);
        match (listed.name == *name, has_url) {
            (false, false) => {}
            (has_name, true) if has_name || has_never_started => entries.push(listed),
            _ => bail!(
                "the cluster has {} at {}, but this directory has {name} at {}",
                listed.name,
                listed.peer_urls.join(","),
                leaving.peer_urls.join(",")
            ),
        }
    }
    if !entries.iter().any(|entry| entry.role.is_voter()) {
        return Ok(entries);
    }

    let staying: Vec<&Member> =
        survey.voters().filter(|voter| entries.iter().all(|entry| entry.id != voter.id)).collect();
    ensure!(!staying.is_empty(), "it is the only voter");
    let needed = staying.len() / 2 + 1;
    let healthy = staying.iter().filter(|voter| voter.health == Health::Healthy).count();
    ensure!(
        healthy >= needed,
        "the cluster would lose its quorum: it needs {needed} healthy voters, and {healthy} would remain. Repair or retire the \
         failed members first"
    );

    let is_locked = |name: &str| others.iter().any(|other| other.name == name && other.machine.is_some());
    let held = staying.iter().filter(|voter| is_locked(&voter.name)).count();
    ensure!(
        held >= needed,
        "ssh must reach {needed} of the other voters to lock out deployments, and has reached {held}"
    );
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::super::plan::MachineState;
    use super::*;

    /// The bits of `healthy` and of `locked` stand for the members.
    fn cluster(count: u32, healthy: u32, locked: u32) -> (Survey, Vec<MemberState>) {
        let pair = |at: u32| {
            let (name, peer_urls) = (format!("m{at}"), vec![format!("url{at}")]);
            let machine = (locked >> at & 1 == 1).then(MachineState::default);
            let state = MemberState { name: name.clone(), peer_urls: peer_urls.clone(), is_chosen: false, machine };
            let health = if healthy >> at & 1 == 1 { Health::Healthy } else { Health::Failed(String::new()) };
            (Member { id: at.into(), name, peer_urls, health, ..Member::default() }, state)
        };
        let (members, states) = (0..count).map(pair).unzip();
        (Survey { members, ..Survey::default() }, states)
    }

    #[test]
    fn a_voter_leaves_only_if_most_others_are_healthy_and_locked() {
        for count in 1..=5 {
            for (healthy, locked) in (0..1 << count).flat_map(|one| (0..1 << count).map(move |other| (one, other))) {
                let (survey, states) = cluster(count, healthy, locked);
                let is_most = |bits: u32| 2 * (bits >> 1).count_ones() >= count;
                let verdict = entries_to_remove(&survey, &states[0], &states[1..]);
                assert_eq!(verdict.is_ok(), is_most(healthy) && is_most(locked), "{count} {healthy:b} {locked:b}");
            }
        }
    }

    #[test]
    fn the_name_and_the_address_must_agree() {
        for (name, url, count) in
            [("m0", "other", None), ("m9", "url0", None), ("0", "url0", Some(1)), ("m9", "other", Some(0))]
        {
            let (mut survey, states) = cluster(3, 7, 7);
            (survey.members[0].name, survey.members[0].peer_urls) = (name.to_owned(), vec![url.to_owned()]);
            assert_eq!(entries_to_remove(&survey, &states[0], &states[1..]).ok().map(|entries| entries.len()), count);
        }
    }
}
