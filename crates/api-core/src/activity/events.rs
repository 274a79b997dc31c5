//! Notices changes of the cluster by comparing this member's view with the one of a second ago.

use quorate_member::MemberHandle;
use quorate_member::peer::Transport;
use std::collections::BTreeMap;

/// The facts that hold now. Each has the text for its beginning as its key, and the text for its end, if any, as its value.
pub(super) type Facts = BTreeMap<String, Option<String>>;

pub(super) fn facts(handle: &MemberHandle, peers: &Transport) -> Facts {
    let (reader, status) = (handle.reader(), handle.status());
    let members = reader.cluster().members();
    let name = |id: u64| match members.iter().find(|member| member.id == id && !member.name.is_empty()) {
        Some(member) => member.name.clone(),
        None => format!("{id:x}"),
    };

    let mut facts = Facts::new();
    match status.leader {
        0 => facts.insert("There is no leader.".to_owned(), None),
        leader => facts.insert(format!("Member {} leads in term {}.", name(leader), handle.term()), None),
    };
    for member in &members {
        let id = member.id;
        facts.insert(format!("Member {id:x} was added."), Some(format!("Member {id:x} ({}) was removed.", name(id))));
        if !member.is_learner {
            facts.insert(format!("Member {id:x} became a voter."), None);
        }
        if id != handle.identity().member_id && peers.active_since(id).is_none() {
            facts.insert(format!("Member {} is not connected.", name(id)), None);
        } else if id != handle.identity().member_id {
            facts.insert(format!("Member {} is connected.", name(id)), None);
        }
    }
    for alarm in reader.health().alarms() {
        let subject = format!("Alarm {} of member {:x}", alarm.alarm().as_str_name(), alarm.member_id);
        facts.insert(format!("{subject} was raised."), Some(format!("{subject} has ended.")));
    }
    if reader.access().auth_enabled() {
        facts.insert("Authentication was enabled.".to_owned(), Some("Authentication was disabled.".to_owned()));
    }
    facts
}

/// Returns the texts of the facts that have ended, and then of those that have begun.
pub(super) fn changes(before: &Facts, after: &Facts) -> Vec<String> {
    let ended = before.iter().filter(|(fact, _)| !after.contains_key(*fact)).filter_map(|(_, end)| end.clone());
    ended.chain(after.keys().filter(|fact| !before.contains_key(*fact)).cloned()).collect()
}
