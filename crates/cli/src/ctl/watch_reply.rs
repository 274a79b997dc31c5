//! One reply of a watch, as the client delivers it and the printer shows it.

use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::Event;

/// One reply of a watch.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct WatchReply {
    /// None for a watch that was refused at its creation.
    pub(crate) header: Option<pb::ResponseHeader>,
    pub(crate) events: Vec<Event>,
    /// The oldest available revision if the watch asked for a compacted one, and otherwise 0.
    pub(crate) compact_revision: i64,
    /// Why the server ended the watch; None while it goes on.
    pub(crate) ended: Option<String>,
}

impl WatchReply {
    /// Whether it only says up to which revision everything has been delivered.
    pub(crate) fn is_progress(&self) -> bool {
        self.events.is_empty() && self.ended.is_none()
    }
}
