//! The threads that a member runs in addition to its client threads: `node` for consensus, `disk` for the write-ahead
//! log, `apply` for the store, `checkpoint` for the store's files, and `history` for watchers that lag. Each thread is
//! the only owner of its state. They communicate through bounded queues and the node's mailbox.

pub mod apply;
pub mod checkpoints;
pub mod disk;
pub mod history;
mod news;
pub mod node;
pub mod pace;
