//! Translates one entry of etcd's log into its effect on the v2 tree.

use crate::membership_change::MembershipChange;
use crate::messages::{Entry, V2Request};
use prost::Message;
use quorate_proto::quoratepb::V2Change;
use quorate_proto::quoratepb::member_change::Action;
use quorate_proto::quoratepb::v2_change::Method;
use std::collections::BTreeSet;

const ENTRY_NORMAL: i32 = 0;

/// The effect of one log entry on the tree.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// A client's write.
    Change(Box<V2Change>),
    /// Removes the keys that expire by this time (ns since 1970).
    Expire(i64),
    /// The cluster's version is recorded.
    Version,
    /// A member's record changes.
    Member(u64, MemberChange),
}

/// What becomes of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// It is added.
    Add,
    /// It is removed.
    Remove,
    /// It has other peer URLs, is promoted, or tells its name.
    Update,
}

/// The step of an entry, if it has one.
pub(crate) fn step_of(entry: &Entry) -> Option<Step> {
    if entry.kind == ENTRY_NORMAL {
        return change_of(V2Request::decode(&entry.data[..]).ok()?);
    }

    let MembershipChange { action, member, .. } = MembershipChange::of(entry)?;
    let what = match action {
        Action::Add => MemberChange::Add,
        Action::Remove => MemberChange::Remove,
        Action::Update | Action::Promote => MemberChange::Update,
    };
    Some(Step::Member(member.id, what))
}

fn change_of(request: V2Request) -> Option<Step> {
    let method = match &request.method[..] {
        b"PUT" => Method::Put,
        b"POST" => Method::Post,
        b"DELETE" => Method::Delete,
        b"SYNC" => return Some(Step::Expire(request.time)),
        _ => return None,
    };
    if let Some(own) = request.path.strip_prefix(b"/0/") {
        let id = own.strip_prefix(b"members/").and_then(|rest| rest.strip_suffix(b"/attributes"));
        return match id {
            Some(id) => {
                let id = u64::from_str_radix(std::str::from_utf8(id).ok()?, 16).ok()?;
                Some(Step::Member(id, MemberChange::Update))
            }
            None => (own == b"version").then_some(Step::Version),
        };
    }
    let mut change = V2Change {
        path: request.path,
        value: request.value,
        dir: request.dir,
        recursive: request.recursive,
        refresh: request.refresh.unwrap_or(false),
        prev_value: request.prev_value,
        prev_index: request.prev_index,
        prev_exist: request.prev_exist,
        expiration_ns: request.expiration,
        ..V2Change::default()
    };
    change.set_method(method);
    Some(Step::Change(Box::new(change)))
}

/// The current and the removed members. They tell which changes in the log etcd rejected.
#[derive(Debug, Default)]
pub(crate) struct Members {
    pub(crate) present: BTreeSet<u64>,
    pub(crate) removed: BTreeSet<u64>,
}

impl Members {
    /// Applies a membership change, and returns how many records of the tree it changes.
    pub(crate) fn records_changed(&mut self, id: u64, change: MemberChange) -> u32 {
        match change {
            MemberChange::Add => u32::from(!self.removed.contains(&id) && self.present.insert(id)),
            MemberChange::Update => u32::from(self.present.contains(&id)),
            // etcd deletes the member's record, and adds a record that marks the member as removed.
            MemberChange::Remove if self.present.remove(&id) => {
                self.removed.insert(id);
                2
            }
            MemberChange::Remove => 0,
        }
    }
}
