//! Decides from the members' answers whether a recovery may begin, and from which data. It asks nobody.

use super::survey::Seen;
use quorate_backup::choice::time;
use quorate_go_compat::counted;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::Holding;
use quorate_store::meta::history::HistoryId;
use quorate_store::meta::members::share_url;
use std::cmp::Ordering;

/// Data that a new history could begin with.
#[derive(Clone, Copy)]
pub(super) struct Candidate<'a> {
    /// A member's name, or "backup".
    pub(super) name: &'a str,
    pub(super) holding: &'a Holding,
}

/// The voters, as each member with data knows them. Without such a member, all that are known count.
fn electorates(seen: &[Seen]) -> Vec<Vec<&Member>> {
    let tables = seen.iter().filter(|member| member.holding().is_some());
    let tables: Vec<Vec<&Member>> =
        tables.map(|member| member.table().iter().filter(|voter| !voter.is_learner).collect()).collect();
    if tables.is_empty() { vec![seen.iter().map(|seen| &seen.member).collect()] } else { tables }
}

/// The entry of the survey that stands for a voter.
fn seen_as<'a>(seen: &'a [Seen], voter: &Member) -> Option<&'a Seen> {
    let by_name = seen.iter().find(|seen| seen.answer.is_ok() && seen.name() == voter.name);
    by_name.or_else(|| seen.iter().find(|seen| share_url(&seen.member, voter)))
}

pub(super) fn names<'a>(members: impl IntoIterator<Item = &'a Seen>, separator: &str) -> String {
    let mut names: Vec<&str> = members.into_iter().map(Seen::name).collect();
    names.sort_unstable();
    names.join(separator)
}

/// The members with data that a serving cluster does not count among its own.
pub(super) fn strangers<'a>(seen: &'a [Seen], serving: &Seen) -> Vec<&'a Seen> {
    let is_stranger = |other: &&Seen| {
        let is_listed = serving.table().iter().any(|member| member.id == other.id());
        other
            .holding()
            .zip(serving.holding())
            .is_some_and(|(its, own)| !is_listed || !identity(its).fits(identity(own)))
    };
    seen.iter().filter(is_stranger).collect()
}

/// Refuses a recovery that is not needed, that could leave two clusters, or that the members could not follow.
pub(super) fn ensure_lost(seen: &[Seen], lost: &[String]) -> Result<(), String> {
    if let Some(serving) = seen.iter().find(|member| member.has_leader()) {
        return Err(format!("{} has a leader, so a quorum serves. Nothing was changed", serving.name()));
    }
    let answering: Vec<&Seen> = seen.iter().filter(|member| member.answer.is_ok()).collect();
    if answering.is_empty() {
        return Err(
            "no member answers. Start the members, also those without data, and give this command the settings of one"
                .to_owned(),
        );
    }

    for voters in electorates(seen) {
        let is_quorum = |members: &[&Seen]| members.len() > voters.len() / 2;
        let alive: Vec<&Seen> =
            seen.iter().filter(|seen| seen.id() != 0 && voters.iter().any(|voter| voter.id == seen.id())).collect();
        let fit = |one: &&Seen| {
            alive
                .iter()
                .copied()
                .filter(|other| !strangers(seen, one).iter().any(|stranger| std::ptr::eq(*stranger, *other)))
                .collect::<Vec<_>>()
        };
        if let Some(quorum) = alive.iter().map(fit).find(|members| is_quorum(members)) {
            return Err(format!(
                "{} have their data and are a quorum, so they need no recovery. If they elect no leader, look at their logs and the \
                 network between them. Nothing was changed",
                names(quorum, ", ")
            ));
        }

        let silent: Vec<&Seen> =
            voters.iter().filter_map(|voter| seen_as(seen, voter)).filter(|seen| seen.answer.is_err()).collect();
        let unknown: Vec<&Seen> =
            silent.iter().copied().filter(|seen| !lost.iter().any(|name| name == seen.name())).collect();
        if is_quorum(&unknown) {
            return Err(format!(
                "{} do not answer. They are a quorum, and may still serve clients behind a broken network. Make sure that they do \
                 not run, and then add --lost={}",
                names(silent.iter().copied(), ", "),
                names(silent.iter().copied(), ",")
            ));
        }
    }

    let manual: Vec<&Seen> =
        answering.iter().copied().filter(|seen| seen.reply().is_some_and(|reply| !reply.is_auto)).collect();
    if answering.len() > 1 && !manual.is_empty() {
        return Err(format!(
            "the members can only form the new cluster with --initial-cluster-state=auto: restart {} with it",
            names(manual, ", ")
        ));
    }
    Ok(())
}

/// For how long no quorum can have served, in s. Only members that could have blocked one can tell.
pub(super) fn leaderless_s(seen: &[Seen]) -> i64 {
    let is_blocked = |voters: &Vec<&Member>| {
        let answering = voters.iter().filter(|voter| seen_as(seen, voter).is_some_and(|seen| seen.answer.is_ok()));
        voters.len() - answering.count() <= voters.len() / 2
    };
    let shortest_s = seen.iter().filter_map(Seen::reply).map(|reply| reply.leaderless_s).min().unwrap_or(0);
    if electorates(seen).iter().all(is_blocked) { shortest_s } else { 0 }
}

fn identity(holding: &Holding) -> HistoryId {
    HistoryId::of(&holding.history.unwrap_or_default(), holding.index.saturating_sub(holding.unapplied))
}

/// Which data is newer; `None`: their histories are unrelated.
pub(super) fn compare(one: &Holding, other: &Holding) -> Option<Ordering> {
    let (own, others) = (one.history.unwrap_or_default(), other.history.unwrap_or_default());
    if own.parent != 0 && own.parent == others.id {
        return Some(Ordering::Greater);
    }
    if others.parent != 0 && others.parent == own.id {
        return Some(Ordering::Less);
    }

    // As in an election, the term counts first: a longer log of an older term ends in entries that were never committed.
    let by_term = if one.term == 0 || other.term == 0 { Ordering::Equal } else { one.term.cmp(&other.term) };
    identity(one).fits(identity(other)).then(|| by_term.then(one.index.cmp(&other.index)))
}

/// The first of the candidates that is at least as new as all others.
pub(super) fn newest<'a>(candidates: &[Candidate<'a>]) -> Result<Candidate<'a>, String> {
    if candidates.is_empty() {
        return Err(
            "no member has data, and none knows of a backup. Name a backup or a snapshot file with --from".to_owned()
        );
    }
    let is_newest = |one: &&Candidate<'_>| {
        candidates.iter().all(|other| compare(one.holding, other.holding).is_some_and(Ordering::is_ge))
    };
    candidates.iter().find(is_newest).copied().ok_or_else(|| {
        let choices: Vec<String> = candidates.iter().map(|candidate| format!("--from={}", candidate.name)).collect();
        format!("the data is of unrelated histories, so none is the newest. Choose one of {}", choices.join(", "))
    })
}

/// One line on a member's or a backup's data.
pub(super) fn describe(holding: &Holding) -> String {
    let mut text = format!("revision {}", holding.revision);
    if holding.unix_s == 0 {
        text += &format!(", {}", counted(holding.keys, "key"));
    } else {
        text += &format!(" as of {}", time(holding.unix_s));
    }
    if holding.unapplied > 0 {
        text += &format!(", and {} more in its log", counted(holding.unapplied, "change"));
    }
    match holding.history.filter(|history| history.id != 0) {
        Some(history) => format!("{text} (history {:016x}, entry {})", history.id, holding.index),
        None => format!("{text} (entry {})", holding.index),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::quoratepb::{History, RecoveryReply};

    fn holding(id: u64, parent: u64, term: u64, index: u64) -> Holding {
        Holding {
            history: Some(History { id, parent, named_index: 3, ..History::default() }),
            term,
            index,
            ..Holding::default()
        }
    }

    /// A letter for each member: `d` has data, `o` has that of another history, `e` is empty, and `s` is silent.
    fn cluster(states: &str) -> Vec<Seen> {
        let member = |id: u64| Member {
            id,
            name: format!("m{id}"),
            peer_ur_ls: vec![format!("http://m{id}:1")],
            ..Member::default()
        };
        let members: Vec<Member> = (1..=states.len() as u64).map(member).collect();
        let seen = |(own, state): (&Member, char)| {
            let holding = (state != 'e').then(|| holding(if state == 'd' { 7 } else { 8 }, 0, 2, 9));
            let member = Some(Member { id: if state == 'e' { 0 } else { own.id }, ..own.clone() });
            let reply = RecoveryReply {
                member,
                members: members.clone(),
                holding,
                is_auto: true,
                leaderless_s: 40,
                ..RecoveryReply::default()
            };
            Seen { member: own.clone(), answer: if state == 's' { Err("no answer".to_owned()) } else { Ok(reply) } }
        };
        members.iter().zip(states.chars()).map(seen).collect()
    }

    #[test]
    fn a_recovery_begins_only_if_no_quorum_can_serve() {
        for states in ["dee", "des", "eee", "ees", "ddeee", "ddess", "doe", "e"] {
            assert_eq!((ensure_lost(&cluster(states), &[]), leaderless_s(&cluster(states))), (Ok(()), 40), "{states}");
        }
        for (states, reason) in
            [("dde", "are a quorum"), ("dss", "--lost=m2,m3"), ("ess", "--lost=m2,m3"), ("sss", "no member answers")]
        {
            assert!(ensure_lost(&cluster(states), &[]).unwrap_err().contains(reason), "{states}");
        }
        assert_eq!(
            (ensure_lost(&cluster("dss"), &["m2".to_owned(), "m3".to_owned()]), leaderless_s(&cluster("dss"))),
            (Ok(()), 0)
        );
    }

    #[test]
    fn the_newest_data_follows_parents_and_terms() {
        let newest_of = |holdings: [Holding; 2]| {
            let candidates =
                [("a", &holdings[0]), ("b", &holdings[1])].map(|(name, holding)| Candidate { name, holding });
            newest(&candidates).map(|candidate| candidate.name.to_owned()).ok()
        };
        for (other, wanted) in [
            (holding(7, 0, 2, 50), Some("a")),
            (holding(7, 0, 2, 51), Some("b")),
            (holding(7, 0, 3, 40), Some("b")),
            (holding(8, 7, 2, 5), Some("b")),
            (holding(8, 0, 9, 99), None),
        ] {
            assert_eq!(newest_of([holding(7, 0, 2, 50), other.clone()]).as_deref(), wanted, "{other:?}");
        }
    }
}
