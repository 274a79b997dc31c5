//! Converts between the types of the `raft` crate and ours, and validates messages on the way.
//!
//! Raft's own decoder never sees bytes from the network. A message is decoded into our type, checked here, and only
//! then converted to Raft's type. An append whose entries do not directly follow its `index` and `log_term` is dropped,
//! whether it is incoming or outgoing.

use crate::api::SnapshotPoint;
use bytes::Bytes;
use prost::Message as _;
use quorate_proto::quoratepb::{ConfState, LogEntry, RaftMessage, SnapshotMeta};
use quorate_proto::shape::{self, Malformed, TXN_LEVELS_MAX};
use quorate_proto::shape::{FLAT, MessageShape, QUORATEPB_COMMAND, QUORATEPB_COMMANDBATCH};
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, Entry, EntryType, Message, MessageType,
    Snapshot, SnapshotMetadata,
};

/// Maximum total size of the entries in one append message, in bytes. An entry that is larger than this is sent alone.
pub(crate) const APPEND_BYTES_MAX: usize = 1 << 20;

/// The message types that members exchange. The wire format uses Raft's own numbers for them.
const MESSAGE_TYPES: [MessageType; 12] = [
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgTimeoutNow,
    MessageType::MsgReadIndex,
    MessageType::MsgReadIndexResp,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

/// Converts Raft's configuration to ours. Sorts the ids, because Raft's order differs from member to member.
pub(crate) fn conf_state_from_raft(conf_state: &raft::eraftpb::ConfState) -> ConfState {
    let sorted = |ids: &[u64]| {
        let mut ids = ids.to_vec();
        ids.sort_unstable();
        ids
    };
    ConfState {
        voters: sorted(&conf_state.voters),
        learners: sorted(&conf_state.learners),
        voters_outgoing: sorted(&conf_state.voters_outgoing),
        learners_next: sorted(&conf_state.learners_next),
        auto_leave: conf_state.auto_leave,
    }
}

/// Converts our configuration to Raft's.
pub(crate) fn conf_state_to_raft(conf_state: &ConfState) -> raft::eraftpb::ConfState {
    let ConfState { voters, learners, voters_outgoing, learners_next, auto_leave } = conf_state.clone();
    raft::eraftpb::ConfState { voters, learners, voters_outgoing, learners_next, auto_leave, ..Default::default() }
}

/// Returns the index, term and configuration of a Raft snapshot.
pub(crate) fn snapshot_from_raft(snapshot: &Snapshot) -> SnapshotPoint {
    let metadata = snapshot.get_metadata();
    let conf_state = conf_state_from_raft(metadata.get_conf_state());
    SnapshotPoint { index: metadata.index, term: metadata.term, conf_state }
}

/// Builds a Raft snapshot for `point`. The snapshot has no data, because the store's files are streamed separately.
pub(crate) fn snapshot_to_raft(point: &SnapshotPoint) -> Snapshot {
    let conf_state = Some(conf_state_to_raft(&point.conf_state)).into();
    let metadata = SnapshotMetadata { index: point.index, term: point.term, conf_state, ..Default::default() };
    Snapshot { metadata: Some(metadata).into(), ..Default::default() }
}

/// Converts a Raft entry to the type that the write-ahead log and the network use. The data is shared, not copied.
pub(crate) fn entry_from_raft(entry: &Entry) -> LogEntry {
    LogEntry {
        entry_type: entry.entry_type as u32,
        term: entry.term,
        index: entry.index,
        data: entry.data.clone(),
        context: entry.context.clone(),
    }
}

/// Converts an entry to Raft's type. Returns `None` for an entry type that members never write.
pub(crate) fn entry_to_raft(entry: &LogEntry) -> Option<Entry> {
    let LogEntry { entry_type, term, index, data, context } = entry.clone();
    let entry_type = match entry_type {
        0 => EntryType::EntryNormal,
        2 => EntryType::EntryConfChangeV2,
        _ => return None,
    };
    Some(Entry { entry_type, term, index, data, context, ..Default::default() })
}

/// Returns whether `entries` (pairs of index and term) continue a log that ends at `index` and `log_term`. The indexes
/// must be consecutive, and the terms must not decrease.
fn entries_follow<'a>(index: u64, log_term: u64, entries: impl Iterator<Item = (u64, u64)> + 'a) -> bool {
    let mut previous = (index, log_term);
    for (index, term) in entries {
        if index != previous.0 + 1 || term < previous.1 {
            return false;
        }
        previous = (index, term);
    }
    true
}

/// Converts a Raft message to ours and pushes it to `out`. A large append is split into several messages.
///
/// An append is dropped if its first entry is not at `message.index + 1`. A follower that accepted such an append would
/// acknowledge entries that it lacks. Dropping it is safe, because Raft tolerates lost messages.
///
/// The `raft` crate can produce such an append when it batches messages. It adds entries to an empty append that is
/// already queued, but does not update `message.index`.
pub(crate) fn message_from_raft(mut message: Message, out: &mut Vec<RaftMessage>) {
    let entries = message.take_entries().into_vec();
    let mut converted = RaftMessage {
        message_type: message.msg_type as u32,
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: Vec::new(),
        commit: message.commit,
        commit_term: message.commit_term,
        snapshot: message.snapshot.as_ref().map(|snapshot| snapshot_from_raft(snapshot).into()),
        request_snapshot: message.request_snapshot,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
        priority: message.priority,
        report: None,
        is_chosen: false,
    };

    if message.msg_type != MessageType::MsgAppend {
        converted.entries = entries.iter().map(entry_from_raft).collect();
        out.push(converted);
        return;
    }
    if !entries_follow(message.index, message.log_term, entries.iter().map(|entry| (entry.index, entry.term))) {
        return;
    }

    // Split the append. Each part continues after the last entry of the previous part.
    let mut bytes = 0;
    for entry in &entries {
        let size = entry.data.len() + entry.context.len();
        if !converted.entries.is_empty() && bytes + size > APPEND_BYTES_MAX {
            let (index, log_term) = converted.entries.last().map_or((0, 0), |last| (last.index, last.term));
            let full = std::mem::take(&mut converted.entries);
            let next = RaftMessage { index, log_term, ..converted.clone() };
            converted.entries = full;
            out.push(std::mem::replace(&mut converted, next));
            bytes = 0;
        }
        bytes += size;
        converted.entries.push(entry_from_raft(entry));
    }
    out.push(converted);
}

/// Validates a message from the network and converts it to Raft's type. Returns `None` for a message that no correct
/// member would send.
pub(crate) fn message_to_raft(message: RaftMessage) -> Option<Message> {
    let message_type = *MESSAGE_TYPES.iter().find(|known| **known as u32 == message.message_type)?;
    // Only a read-index request may have term 0, and Raft always sends it with that term. Any other message with term 0
    // is unsafe: Raft would assume that it comes from this member itself, and would skip the term checks.
    if (message_type == MessageType::MsgReadIndex) != (message.term == 0) {
        return None;
    }
    let reads = message_type == MessageType::MsgReadIndex || message_type == MessageType::MsgReadIndexResp;
    if reads && message.entries.len() != 1 {
        return None;
    }
    if message_type == MessageType::MsgAppend {
        let positions = message.entries.iter().map(|entry| (entry.index, entry.term));
        let follow = entries_follow(message.index, message.log_term, positions);
        if !follow || message.entries.last().is_some_and(|last| last.term > message.term) {
            return None;
        }
    }
    if (message_type == MessageType::MsgSnapshot) != message.snapshot.is_some() {
        return None;
    }

    let entries = message.entries.iter().map(entry_to_raft).collect::<Option<Vec<Entry>>>()?;
    let snapshot = match message.snapshot {
        Some(SnapshotMeta { index: 0, .. }) => return None,
        meta => meta.map(|meta| snapshot_to_raft(&meta.into())),
    };
    Some(Message {
        msg_type: message_type,
        to: message.to,
        from: message.from,
        term: message.term,
        log_term: message.log_term,
        index: message.index,
        entries: entries.into(),
        commit: message.commit,
        commit_term: message.commit_term,
        snapshot: snapshot.into(),
        request_snapshot: message.request_snapshot,
        reject: message.reject,
        reject_hint: message.reject_hint,
        context: message.context,
        priority: message.priority,
        ..Default::default()
    })
}

/// Raft's `ConfChangeV2` as it is encoded in an entry. The type is declared again here so that prost can decode it.
/// Entries come from the network, and the `raft` crate's own decoder can overflow the stack on malformed input.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ConfChangeEntry {
    #[prost(uint32, tag = "1")]
    pub(crate) transition: u32,
    #[prost(message, repeated, tag = "2")]
    pub(crate) changes: Vec<ConfChangeStep>,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) context: Bytes,
}

/// One step of a membership change. `change_type` 0 adds a voter, 1 removes a member, and 2 adds a learner.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ConfChangeStep {
    #[prost(uint32, tag = "1")]
    pub(crate) change_type: u32,
    #[prost(uint64, tag = "2")]
    pub(crate) node_id: u64,
}

/// Tells [`check_entries`] which fields of a [`ConfChangeEntry`] contain nested messages. The array `holds` is indexed by
/// protobuf field number. Field 2 contains the steps of the change, and field 3 contains the encoded command.
static CONF_CHANGE_ENTRY: MessageShape = MessageShape {
    full_name: "an entry's change of members",
    holds: &[None, None, Some(&FLAT), Some(&QUORATEPB_COMMAND)],
};

/// Checks the structure and nesting depth of the entries in an append. Raft treats them as opaque bytes, but every
/// member decodes them when it applies them.
pub(crate) fn check_entries(message: &RaftMessage) -> Result<(), Malformed> {
    if message.message_type != MessageType::MsgAppend as u32 {
        return Ok(());
    }
    message.entries.iter().try_for_each(|entry| {
        let is_change = entry.entry_type == EntryType::EntryConfChangeV2 as u32;
        shape::check(&entry.data, if is_change { &CONF_CHANGE_ENTRY } else { &QUORATEPB_COMMANDBATCH }, TXN_LEVELS_MAX)
            .map(drop)
    })
}

/// Decodes a membership change entry. Returns the change in Raft's type, and the encoded command that requested it.
/// Returns `None` if the data is malformed.
pub(crate) fn conf_change_from_entry(data: Bytes) -> Option<(ConfChangeV2, Bytes)> {
    let entry = ConfChangeEntry::decode(data).ok()?;
    let transition = match entry.transition {
        0 => ConfChangeTransition::Auto,
        1 => ConfChangeTransition::Implicit,
        2 => ConfChangeTransition::Explicit,
        _ => return None,
    };

    let mut steps = Vec::with_capacity(entry.changes.len());
    for step in &entry.changes {
        let change_type = match step.change_type {
            0 => ConfChangeType::AddNode,
            1 => ConfChangeType::RemoveNode,
            2 => ConfChangeType::AddLearnerNode,
            _ => return None,
        };
        steps.push(ConfChangeSingle { change_type, node_id: step.node_id, ..Default::default() });
    }
    Some((ConfChangeV2 { transition, changes: steps.into(), ..Default::default() }, entry.context))
}
