//! One reply of a watch, as the client delivers it and the printer shows it.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::Event;

/// One reply of a watch.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WatchReply {
    /// None for a watch that was refused at its creation.
    pub header: Option<pb::ResponseHeader>,
    pub events: Vec<Event>,
    /// The oldest available revision if the watch asked for a compacted one, and otherwise 0.
    pub compact_revision: i64,
    /// Why the server ended the watch; None while it goes on.
    pub ended: Option<String>,
}

impl WatchReply {
    /// Whether it only says up to which revision everything has been delivered.
    pub fn is_progress(&self) -> bool {
        self.events.is_empty() && self.ended.is_none()
    }
}
