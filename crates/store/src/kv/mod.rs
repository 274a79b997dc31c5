//! Keys, ranges of keys and revisions, and the bytes of a key-value pair. Nothing here has state of its own.

pub(crate) mod encode;
pub mod lock_queue;
pub mod range;
pub mod revision;
pub(crate) mod tie_order;
pub mod union;
