//! Decides from the members' answers whether a recovery may begin, and from which data. It asks nobody.

use super::survey::Seen;
use quorate_backup::choice::time;
use quorate_go_compat::counted;
use quorate_proto::quoratepb::{Holding, RecoveryReply};
use quorate_store::meta::history::HistoryId;
use std::cmp::Ordering;

/// Members with data connect to one that has started within this time, s.
const LISTENING_S: i64 = 2;

/// A backup's time is rounded up, and its uploader's last confirmation may be a second old, s.
const BACKUP_DOUBT_S: i64 = 2;

/// Data that a new history could begin with.
#[derive(Clone, Copy)]
pub(super) struct Candidate<'a> {
    /// A member's name, or "backup".
    pub(super) name: &'a str,
    pub(super) holding: &'a Holding,
}

pub(super) fn names<'a>(members: impl IntoIterator<Item = &'a Seen>, separator: &str) -> String {
    let mut names: Vec<&str> = members.into_iter().map(Seen::name).collect();
    names.sort_unstable();
    names.join(separator)
}

/// Whether `other` has data that is no part of the cluster of `member`.
fn is_stranger(other: &Seen, member: &Seen) -> bool {
    let is_listed = member.table().iter().any(|listed| listed.id == other.id());
    other.holding().zip(member.holding()).is_some_and(|(its, own)| !is_listed || !identity(its).fits(identity(own)))
}

/// The members with data that a serving cluster does not count among its own.
pub(super) fn strangers<'a>(seen: &'a [Seen], serving: &Seen) -> Vec<&'a Seen> {
    seen.iter().filter(|other| is_stranger(other, serving)).collect()
}

/// Whether a survey shows a lasting state. A few members may still believe in a leader that has just gone. And a member without
/// data learns of those that its settings do not name, such as replicas, only while it listens.
pub(super) fn is_settled(seen: &[Seen]) -> bool {
    let followers = seen.iter().filter(|member| member.has_leader()).count();
    let is_listening = |reply: &RecoveryReply| reply.holding.is_none() && reply.leaderless_s < LISTENING_S;
    followers > seen.len() / 2 || followers == 0 && !seen.iter().filter_map(Seen::reply).any(is_listening)
}

/// Treats the members that `--lost` names as unreachable, so that none joins because it happens to answer.
pub(super) fn without(mut seen: Vec<Seen>, lost: &[String]) -> Vec<Seen> {
    for member in seen
        .iter_mut()
        .filter(|member| member.answer.is_ok() && !member.has_leader() && lost.contains(&member.member.name))
    {
        member.answer = Err("it answers, but is left out, because --lost names it".to_owned());
    }
    seen
}

/// The members that could join a serving cluster by themselves, and whose names it does not know.
pub(super) fn placeless<'a>(seen: &'a [Seen], serving: &Seen) -> Vec<&'a Seen> {
    let is_auto = |member: &Seen| member.reply().is_some_and(|reply| reply.is_auto);
    let is_listed = |member: &Seen| serving.table().iter().any(|listed| listed.name == member.name());
    seen.iter().filter(|member| is_auto(serving) && is_auto(member) && !is_listed(member)).collect()
}

/// Refuses a recovery that is not needed, that could leave two clusters, or that the members could not follow.
pub(super) fn ensure_lost(seen: &[Seen], lost: &[String]) -> Result<(), String> {
    if let Some(serving) = seen.iter().find(|member| member.has_leader()) {
        return Err(format!("{} has a leader, so a quorum serves. Nothing was changed", serving.name()));
    }
    let answering: Vec<&Seen> = seen.iter().filter(|member| member.answer.is_ok()).collect();
    if answering.is_empty() {
        return Err(
            "no member answers. Start the members with release 0.4 or later, also those without data, and give this command the settings of one"
                .to_owned(),
        );
    }

    for survivor in seen.iter().filter(|member| member.holding().is_some()) {
        let voters: Vec<u64> =
            survivor.table().iter().filter(|member| !member.is_learner).map(|member| member.id).collect();
        let can_vote = |other: &&Seen| {
            let is_superseded = other.reply().is_some_and(|reply| reply.is_superseded);
            voters.contains(&other.id()) && !is_stranger(other, survivor) && !is_superseded
        };
        let alive: Vec<&Seen> = seen.iter().filter(can_vote).collect();
        if alive.len() > voters.len() / 2 {
            return Err(format!(
                "{} have their data and are a quorum, so they need no recovery. If they elect no leader, look at their logs and the \
                 network between them. Nothing was changed",
                names(alive, ", ")
            ));
        }
    }

    // Even one member may be a quorum: an earlier recovery leaves a cluster of one.
    let silent: Vec<&Seen> = seen.iter().filter(|member| member.answer.is_err()).collect();
    if silent.iter().any(|member| !lost.iter().any(|name| name == member.name())) {
        return Err(format!(
            "there is no answer from {}. A member that still has its data may make this recovery needless, and may serve clients \
             behind a broken network. Start it, or make sure that it does not run and add --lost={}",
            names(silent.iter().copied(), ", "),
            names(silent, ",")
        ));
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

/// For how long no quorum can have served, in s. Nobody knows that of a member that is silent.
pub(super) fn leaderless_s(seen: &[Seen]) -> i64 {
    seen.iter().map(|member| member.reply().map_or(0, |reply| reply.leaderless_s)).min().unwrap_or(0)
}

fn identity(holding: &Holding) -> HistoryId {
    HistoryId::of(&holding.history.unwrap_or_default(), holding.index.saturating_sub(holding.unapplied))
}

/// Which data is newer; `None`: each has changes that the other lacks.
pub(super) fn compare(one: &Holding, other: &Holding) -> Option<Ordering> {
    let (own, others) = (one.history.unwrap_or_default(), other.history.unwrap_or_default());
    // A child replaces its parent only up to where they parted. It may be a drill's, beside which the parent went on.
    if own.parent != 0 && own.parent == others.id {
        return (other.revision <= own.parted_revision).then_some(Ordering::Greater);
    }
    if others.parent != 0 && others.parent == own.id {
        return (one.revision <= others.parted_revision).then_some(Ordering::Less);
    }

    // As in an election, the term counts first: a longer log of an older term ends in entries that were never committed.
    let by_term = if one.term == 0 || other.term == 0 { Ordering::Equal } else { one.term.cmp(&other.term) };
    identity(one).fits(identity(other)).then(|| by_term.then(one.index.cmp(&other.index)))
}

/// The members whose data could be taken. That member gets a vote, so replicas come last.
pub(super) fn survivors(seen: &[Seen]) -> Vec<Candidate<'_>> {
    let (replicas, others): (Vec<&Seen>, Vec<&Seen>) = seen.iter().partition(|member| member.is_replica());
    let holders = others
        .into_iter()
        .chain(replicas)
        .filter_map(|member| Some(Candidate { name: member.name(), holding: member.holding()? }));
    // A member that still waits for its first copy has an empty store, without users.
    holders.filter(|holder| holder.holding.index > 0).collect()
}

/// The time before which every acknowledged write is in the chosen data. `None`: no candidate can tell.
pub(super) fn kept_until_unix_s(candidates: &[Candidate<'_>], chosen: Candidate<'_>) -> Option<i64> {
    let holdings = candidates.iter().map(|candidate| candidate.holding);
    let covered = holdings.filter(|holding| compare(holding, chosen.holding).is_some_and(Ordering::is_le));
    covered.map(|holding| holding.confirmed_unix_s.max(holding.unix_s - BACKUP_DOUBT_S)).max().filter(|time| *time > 0)
}

/// The first of the candidates that is at least as new as all others.
pub(super) fn newest<'a>(candidates: &[Candidate<'a>]) -> Result<Candidate<'a>, String> {
    if candidates.is_empty() {
        return Err(
            "no member has data, and none knows of a backup. Name a backup or a snapshot file with --from".to_owned()
        );
    }
    let sound: Vec<Candidate<'a>> =
        candidates.iter().copied().filter(|candidate| !candidate.holding.is_doubtful).collect();
    let is_newest = |one: &Candidate<'_>| {
        let is_covered = |other: &Candidate<'_>| {
            compare(one.holding, other.holding).map_or(other.holding.is_doubtful, Ordering::is_ge)
        };
        candidates.iter().all(is_covered)
    };
    sound.into_iter().find(is_newest).ok_or_else(|| {
        let choices: Vec<String> = candidates.iter().map(|candidate| format!("--from={}", candidate.name)).collect();
        format!("no data is both sound and the newest: see above, and choose with {}", choices.join(" or "))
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
    use quorate_proto::etcdserverpb::Member;
    use quorate_proto::quoratepb::History;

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
        for states in ["dee", "eee", "ddeee", "doe", "e"] {
            assert_eq!((ensure_lost(&cluster(states), &[]), leaderless_s(&cluster(states))), (Ok(()), 40), "{states}");
        }
        for (states, reason) in [
            ("dde", "are a quorum"),
            ("dds", "are a quorum"),
            ("dss", "--lost=m2,m3"),
            ("see", "--lost=m1"),
            ("sss", "no member answers"),
        ] {
            assert!(ensure_lost(&cluster(states), &[]).unwrap_err().contains(reason), "{states}");
        }
        assert_eq!((ensure_lost(&cluster("des"), &["m3".to_owned()]), leaderless_s(&cluster("des"))), (Ok(()), 0));
    }

    #[test]
    fn a_replica_is_the_last_source_and_none_before_its_first_copy() {
        let mut seen = cluster("dddes");
        for (replica, index) in seen.iter_mut().zip([9, 0]) {
            let reply = replica.answer.as_mut().unwrap();
            reply.member.as_mut().unwrap().is_replica = true;
            reply.holding.as_mut().unwrap().index = index;
        }
        assert_eq!(Vec::from_iter(survivors(&seen).iter().map(|survivor| survivor.name)), ["m3", "m1"]);
    }

    #[test]
    fn only_data_that_the_chosen_data_covers_tells_what_is_kept() {
        let replica = Holding { confirmed_unix_s: 100, ..holding(7, 0, 2, 40) };
        let backup = Holding { unix_s: 110, ..holding(7, 0, 2, 50) };
        let (restarted, stranger) = (holding(7, 0, 2, 30), Holding { confirmed_unix_s: 200, ..holding(8, 0, 2, 9) });
        let candidates = [&replica, &backup, &restarted, &stranger].map(|holding| Candidate { name: "", holding });

        let kept = candidates.map(|chosen| kept_until_unix_s(&candidates, chosen));
        assert_eq!(kept, [Some(100), Some(108), None, Some(200)]);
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
            (Holding { is_doubtful: true, ..holding(7, 0, 2, 50) }, Some("a")),
            (Holding { is_doubtful: true, ..holding(7, 0, 2, 51) }, None),
            (
                Holding {
                    history: Some(History { id: 8, parent: 7, parted_revision: -1, ..History::default() }),
                    ..holding(8, 7, 9, 5)
                },
                None,
            ),
        ] {
            assert_eq!(newest_of([holding(7, 0, 2, 50), other.clone()]).as_deref(), wanted, "{other:?}");
        }
    }
}
