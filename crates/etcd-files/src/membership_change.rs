//! Reads the entries of etcd's log that add, remove, update or promote a member.

use crate::messages::{ConfChange, Entry};
use crate::schema::parse_member;
use prost::Message;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::member_change::Action;
use serde::Deserialize;

const ENTRY_CONF_CHANGE: i32 = 1;
/// Kinds of changes. All others add a member or promote it.
const REMOVE_NODE: i32 = 1;
const UPDATE_NODE: i32 = 2;

/// A proposed change. etcd decides whether it is valid when it applies the entry.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MembershipChange {
    /// The entry's index.
    pub(crate) index: u64,
    pub(crate) action: Action,
    /// A removal has only the id.
    pub(crate) member: Member,
}

#[derive(Deserialize)]
struct AddContext {
    #[serde(rename = "isPromote", default)]
    is_promote: bool,
}

impl MembershipChange {
    /// Returns the change in an entry, if it has one.
    pub(crate) fn of(entry: &Entry) -> Option<Self> {
        if entry.kind != ENTRY_CONF_CHANGE {
            return None;
        }

        let ConfChange { kind, node_id, context } = ConfChange::decode(&entry.data[..]).ok()?;
        let action = match kind {
            REMOVE_NODE => Action::Remove,
            UPDATE_NODE => Action::Update,
            _ if serde_json::from_slice(&context).is_ok_and(|context: AddContext| context.is_promote) => {
                Action::Promote
            }
            _ => Action::Add,
        };
        let member = Member { id: node_id, ..parse_member(&context).unwrap_or_default() };
        Some(Self { index: entry.index, action, member })
    }
}
