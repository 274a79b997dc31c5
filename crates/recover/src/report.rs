//! What `quorate recover` tells the operator about the members, and about the consequences of its plan.

use super::choice::{self, Candidate, describe, names};
use super::survey::Seen;
use super::votes::include_replica;
use quorate_backup::choice::time;
use std::collections::BTreeSet;
use std::io::Write;

/// The name of the backup among those of the members.
pub(super) const BACKUP: &str = "backup";

/// Prints a line. A terminal that is gone must not end the recovery half-way.
pub(super) fn say(line: &str) {
    let _ = writeln!(std::io::stdout(), "{}", printable(line));
}

/// Names and reasons come from other machines.
pub(super) fn printable(text: &str) -> String {
    text.replace(|character: char| character.is_control() && character != '\n', "?")
}

/// Prints what each member holds.
pub(super) fn show(seen: &[Seen]) {
    for member in seen {
        let state = match (&member.answer, member.holding()) {
            (Err(reason), _) => format!("{}: {reason}", member.member.peer_ur_ls.join(",")),
            (Ok(_), None) => "no data".to_owned(),
            (Ok(_), Some(holding)) => describe(holding),
        };
        say(&format!("{}: {state}", member.name()));
        member.holding().iter().flat_map(|holding| &holding.notes).for_each(|note| say(&format!("  {note}")));
    }
}

/// Prints what is lost with the chosen data. `is_moment`: the operator has asked for an earlier state.
pub(super) fn losses(seen: &[Seen], candidates: &[Candidate<'_>], chosen: Candidate<'_>, is_moment: bool) {
    say(&format!("\nTaken: the data of {}", if chosen.name == BACKUP { "the backup" } else { chosen.name }));
    if is_moment {
        say("Lost: every change after the moment of --to");
    }

    for other in candidates {
        match choice::compare(other.holding, chosen.holding) {
            Some(order) if order.is_le() => {}
            Some(_) => {
                say(&format!("Lost: the later changes that {} has, up to {}", other.name, describe(other.holding)))
            }
            None => say(&format!("Lost: the data of {}, which the taken data does not continue", other.name)),
        }
    }

    let unseen: Vec<&Seen> = seen.iter().filter(|member| member.holding().is_none()).collect();
    if !unseen.is_empty() && !is_moment {
        say(&format!("Lost: any later changes that only {} had, even if they were acknowledged", names(unseen, ", ")));
        if let Some(unix_s) = choice::kept_until_unix_s(candidates, chosen) {
            say(&format!("Kept: every write that was acknowledged before {}", time(unix_s)));
        }
    }
    say("Changed: the revision jumps, all watches end as compacted, and no old lease can be renewed");
}

/// Warns of the members that `--lost` names. Two recoveries from the same data do not replace each other.
pub(super) fn rivals(seen: &[Seen]) {
    let silent = names(seen.iter().filter(|member| member.answer.is_err()), ", ");
    if !silent.is_empty() {
        say(&format!(
            "Risk: a cluster that still runs or was recovered on {silent} takes writes beside this one. Keep clients away from it"
        ));
    }
}

/// Prints the voters of the new cluster, if a replica is among them.
pub(super) fn votes(seen: &[Seen], voters: &BTreeSet<&str>) {
    if include_replica(seen, voters) {
        say(&format!("Votes: {}", Vec::from_iter(voters.iter().copied()).join(", ")));
    }
}

/// Prints how to take back the vote of a replica that begins the cluster although no voter is lost.
pub(super) fn spare_vote(seen: &[Seen], builder: &Seen) {
    let is_none_lost =
        seen.iter().all(|member| member.answer.is_ok()) && seen.iter().any(|member| !member.is_replica());
    if builder.is_replica() && is_none_lost {
        let name = builder.name();
        say(&format!(
            "  {name} begins the cluster. To make it a replica again, remove it afterwards and start it without data"
        ));
    }
}

/// Prints what the operator must still do about the members that did not answer.
pub(super) fn absent(seen: &[Seen], voters: &BTreeSet<&str>) {
    let silent: Vec<&Seen> = seen.iter().filter(|member| member.answer.is_err()).collect();
    let advice = match include_replica(seen, voters) {
        true => {
            "Replicas have the votes now. To go back to these members, start them and run `quorate recover` (docs/sites.md)."
        }
        false => "Start them without data, or run `quorate recover` once they run.",
    };
    if !silent.is_empty() {
        say(&format!("Not in it yet: {}. {advice}", names(silent, ", ")));
    }
}

/// Prints which members of the parent have writes that the recovered cluster lacks.
pub(super) fn later_writes(strangers: &[&Seen], serving: &Seen) {
    let child = serving.holding().and_then(|holding| holding.history).unwrap_or_default();
    for (name, holding) in strangers.iter().filter_map(|member| Some((member.name(), member.holding()?))) {
        if holding.history.is_some_and(|history| history.id == child.parent) && holding.revision > child.parted_revision
        {
            let (first, last) = (child.parted_revision + 1, holding.revision);
            say(&format!("Only in the old data of {name}: the revisions {first} to {last}"));
        }
    }
}
