//! The lines in which `quorate recover` describes the members, and the consequences of its plan.

use crate::compare::compare;
use crate::flags::RecoveryFlags;
use crate::member_report::{MemberReport, names};
use crate::plan::Plan;
use crate::votes::has_replica_voter;
use quorate_backup::restore_plan::format_time;
use quorate_go_compat::counted;
use quorate_proto::quoratepb::DataSummary;
use std::collections::BTreeSet;

/// Describes a member's or a backup's data in one line.
fn describe(data_summary: &DataSummary) -> String {
    let mut text = format!("revision {}", data_summary.revision);
    if data_summary.unix_s != 0 {
        text += &format!(" as of {}", format_time(data_summary.unix_s));
    } else if data_summary.keys != 0 {
        text += &format!(", {}", counted(data_summary.keys, "key"));
    }
    if data_summary.unapplied > 0 {
        text += &format!(", and {} more in its log", counted(data_summary.unapplied, "change"));
    }
    match data_summary.timeline.filter(|timeline| timeline.id != 0) {
        Some(timeline) => format!("{text} (timeline {:016x}, entry {})", timeline.id, data_summary.index),
        None => format!("{text} (entry {})", data_summary.index),
    }
}

/// Describes data under a label, with its notes.
pub fn data(label: &str, data_summary: &DataSummary) -> Vec<String> {
    let notes = data_summary.notes.iter().map(|note| format!("  {note}"));
    std::iter::once(format!("{label}: {}", describe(data_summary))).chain(notes).collect()
}

/// Describes each member's data.
pub fn members(reports: &[MemberReport]) -> Vec<String> {
    let lines = |member: &MemberReport| match (&member.answer, member.data_summary()) {
        (Err(reason), _) => vec![format!("{}: {}: {reason}", member.name(), member.member.peer_urls.join(","))],
        (Ok(_), None) => vec![format!("{}: no data", member.name())],
        (Ok(_), Some(data_summary)) => data(member.name(), data_summary),
    };
    reports.iter().flat_map(lines).collect()
}

/// Describes which data a plan takes, and what it loses and risks.
pub fn consequences(reports: &[MemberReport], flags: &RecoveryFlags, plan: &Plan<'_>) -> Vec<String> {
    let (chosen, builder) = (&plan.chosen, plan.chosen.member);
    let mut lines = vec!["\nIf the recovery goes ahead:".to_owned()];
    lines.push(match &chosen.source {
        None => format!("Taken: the data of {}", builder.name()),
        Some(source) if source.is_set_aside => {
            format!("Taken: the data that {} had before the recovery", builder.name())
        }
        Some(_) => "Taken: the data of the backup".to_owned(),
    });
    lines.extend(losses(reports, flags, plan));
    lines.push("Changed: the revision jumps, all watches end as compacted, and no old lease can be renewed".to_owned());

    let serving = names(reports.iter().filter(|member| member.has_leader()), ", ");
    if !serving.is_empty() {
        lines.push(format!(
            "Stopped: the cluster that serves on {serving}. Its members keep their data, and join the new one"
        ));
    }

    // Two recoveries from the same data do not replace each other.
    let silent = names(reports.iter().filter(|member| member.answer.is_err()), ", ");
    if flags.is_drill {
        lines.push(
            "Drill: the copy has a cluster ID of its own, writes nothing to the source, and stops nobody else"
                .to_owned(),
        );
    } else if !silent.is_empty() {
        lines.push(format!(
            "Risk: a cluster that still runs or was recovered on {silent} takes writes beside this one. Keep clients away from it"
        ));
    }

    lines.extend(votes(reports, &plan.voters));
    if builder.is_replica() && silent.is_empty() && reports.iter().any(|member| !member.is_replica()) {
        let name = builder.name();
        lines.push(format!(
            "  {name} begins the cluster. To make it a replica again, remove it afterwards, run `quorate ctl member allow \
             {name}`, and start it without data"
        ));
    }
    lines
}

fn losses(reports: &[MemberReport], flags: &RecoveryFlags, plan: &Plan<'_>) -> Vec<String> {
    let mut lines = Vec::new();
    if flags.is_undo {
        lines.push(
            "Lost: every change of the cluster that the recovery made. It stays in that cluster's directories"
                .to_owned(),
        );
    } else if flags.goes_back {
        lines.push("Lost: every change after the moment of --to".to_owned());
    } else if reports.iter().any(MemberReport::has_leader) {
        lines.push("Lost: the changes that the serving cluster takes from now on".to_owned());
    }

    // The command has inspected only one backup, and the members may know of others.
    let was_compared = |url: &&String| {
        plan.candidates.iter().filter_map(|other| other.source.as_ref()).any(|source| source.destination == **url)
    };
    let sources = reports.iter().filter(|member| !flags.replaces_drill_of(member));
    let urls = BTreeSet::from_iter(sources.filter_map(MemberReport::reply).map(|reply| &reply.backup_url));
    for url in urls.into_iter().filter(|url| !url.is_empty() && !was_compared(url)) {
        lines.push(format!("Lost: any changes that only the backup in {url} has, which was not compared"));
    }

    for other in &plan.candidates {
        let name = other.name();
        match compare(&other.data_summary, &plan.chosen.data_summary) {
            Some(order) if order.is_le() => {}
            Some(_) => {
                lines.push(format!("Lost: the later changes that {name} has, up to {}", describe(&other.data_summary)))
            }
            None => lines.push(format!("Lost: the data of {name}, which the taken data does not continue")),
        }
    }

    let is_unseen = |member: &&MemberReport| match flags.is_undo {
        true => plan.candidates.iter().all(|other| other.name() != member.name()),
        false => member.data_summary().is_none(),
    };
    let unseen = names(reports.iter().filter(is_unseen), ", ");
    if !unseen.is_empty() && !flags.goes_back {
        lines.push(format!("Lost: any later changes that only {unseen} had, even if they were acknowledged"));
        let kept = plan.kept_until_unix_s().filter(|_| !flags.is_undo);
        lines.extend(
            kept.map(|unix_s| format!("Kept: every write that was acknowledged before {}", format_time(unix_s))),
        );
    }
    lines
}

/// Names the voters of the new cluster, if a replica is among them.
pub fn votes(reports: &[MemberReport], voters: &BTreeSet<&str>) -> Option<String> {
    has_replica_voter(reports, voters).then(|| format!("Votes: {}", Vec::from_iter(voters.iter().copied()).join(", ")))
}

/// Says what the operator must still do about the members that did not answer.
pub fn absent(reports: &[MemberReport], voters: &BTreeSet<&str>) -> Option<String> {
    let silent = names(reports.iter().filter(|member| member.answer.is_err()), ", ");
    let advice = match has_replica_voter(reports, voters) {
        true => {
            "Replicas have the votes now. To go back to these members, start them and run `quorate recover` (docs/sites.md)."
        }
        false => "Start them without data, or run `quorate recover` once they run.",
    };
    (!silent.is_empty()).then(|| format!("Not in it yet: {silent}. {advice}"))
}

/// Says which members of the parent timeline have writes that the recovered cluster lacks.
pub fn later_writes(foreign_members: &[&MemberReport], serving: &MemberReport) -> Vec<String> {
    let child = serving.timeline();
    let line = |member: &&MemberReport| {
        let (first, last) = (child.parted_revision + 1, member.data_summary()?.revision);
        let has_more = member.timeline().id == child.parent && first <= last;
        has_more.then(|| format!("Only in the old data of {}: the revisions {first} to {last}", member.name()))
    };
    foreign_members.iter().filter_map(line).collect()
}
