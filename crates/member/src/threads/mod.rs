//! The threads that a member runs in addition to its client threads: `node` for consensus, `disk` for the write-ahead
//! log, `apply` for the store, `checkpoint` and `compress` for the store's files, and `history` for watchers that lag.
//! Each thread is the only owner of its state, except that `disk` may run an iteration of the node. They communicate
//! through bounded queues and the node's mailbox.

pub(crate) mod apply;
mod apply_events;
pub(crate) mod checkpoints;
pub(crate) mod compress;
pub(crate) mod disk;
pub(crate) mod forecast;
pub(crate) mod history;
pub(crate) mod node;
pub(crate) mod pacer;
