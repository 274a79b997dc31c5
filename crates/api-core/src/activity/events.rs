//! Notices changes of the cluster by comparing this member's view with the one of a second ago.

use quorate_member::MemberHandle;
use quorate_member::peer::Transport;
use std::collections::BTreeMap;

/// The texts of the events at the beginning and at the end of a fact.
pub(super) struct Fact {
    beginning: String,
    end: Option<String>,
}

/// The facts that hold now, by their subject and a member's ID. The key has no text, because a new member gets its name later.
pub(super) type Facts = BTreeMap<(Subject, u64), Fact>;

/// The events of one second appear in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Membership,
    Vote,
    Connection(bool),
    Leader { term: u64 },
    Alarm(i32),
    Authentication,
}

pub(super) fn facts(handle: &MemberHandle, peers: &Transport) -> Facts {
    let (reader, status) = (handle.reader(), handle.status());
    let members = reader.cluster().members();
    let name = |id: u64| match members.iter().find(|member| member.id == id) {
        Some(member) if member.name.is_empty() => format!("at {}", member.peer_urls.join(",")),
        Some(member) => member.name.clone(),
        None => format!("{id:x}"),
    };

    let mut facts = Facts::new();
    let mut holds = |subject: Subject, id: u64, beginning: String, end: Option<String>| {
        facts.insert((subject, id), Fact { beginning, end });
    };
    match (status.leader, handle.term()) {
        (0, _) => holds(Subject::Leader { term: 0 }, 0, "There is no leader.".to_owned(), None),
        (id, term) => holds(Subject::Leader { term }, id, format!("Member {} leads in term {term}.", name(id)), None),
    }
    for member in &members {
        let (id, who) = (member.id, format!("Member {}", name(member.id)));
        holds(Subject::Membership, id, format!("{who} was added."), Some(format!("{who} was removed.")));
        if !member.is_learner {
            holds(Subject::Vote, id, format!("{who} became a voter."), None);
        }
        if id != handle.identity().member_id {
            let is_connected = peers.active_since(id).is_some();
            let state = if is_connected { "connected" } else { "not connected" };
            holds(Subject::Connection(is_connected), id, format!("{who} is {state}."), None);
        }
    }
    for alarm in reader.health().alarms() {
        let which = format!("Alarm {} of member {}", alarm.alarm().as_str_name(), name(alarm.member_id));
        let end = Some(format!("{which} has ended."));
        holds(Subject::Alarm(alarm.alarm), alarm.member_id, format!("{which} was raised."), end);
    }
    if reader.access().auth_enabled() {
        let end = Some("Authentication was disabled.".to_owned());
        holds(Subject::Authentication, 0, "Authentication was enabled.".to_owned(), end);
    }
    facts
}

/// Returns the texts of the facts that have ended, and then of those that have begun.
pub(super) fn changes(before: &Facts, after: &Facts) -> Vec<String> {
    let ended = before.iter().filter(|(key, _)| !after.contains_key(*key)).filter_map(|(_, fact)| fact.end.clone());
    let begun = after.iter().filter(|(key, _)| !before.contains_key(*key)).map(|(_, fact)| fact.beginning.clone());
    ended.chain(begun).collect()
}
