//! The threads that a member runs in addition to its client threads: `node` for consensus, `disk` for the write-ahead
//! log, `apply` for the store, `checkpoint` and `compress` for the store's files, and `history` for watchers that lag.
//! Each thread is the only owner of its state, except that `disk` may run a turn of the node. They communicate
//! through bounded queues and the node's mailbox.

pub(crate) mod apply;
pub(crate) mod checkpoints;
pub(crate) mod compress;
pub(crate) mod disk;
pub(crate) mod forecast;
pub(crate) mod history;
mod news;
pub(crate) mod node;
pub(crate) mod pace;
