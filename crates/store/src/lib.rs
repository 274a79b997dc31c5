//! The replicated state machine: commands in, replies and events out, the same on every member, byte for byte.
//!
//! [`store::Store`] applies the log's entries, and [`reader::StoreReader`] reads from any thread. The crate knows nothing of clocks,
//! randomness, sockets, threads, tokio or Raft. A disk comes in as a [`storage::disk::Disk`].
//!
//! Each module uses only those before it in this order: `error`, `kv`, `meta`, `storage`, `v2`, `auth`, `mvcc`, `watch`, `apply`,
//! `reader`, `store`.

pub mod apply;
pub mod auth;
pub mod error;
pub mod kv;
pub mod lock_pause;
pub mod meta;
pub mod mvcc;
pub mod reader;
pub mod storage;
pub mod store;
pub mod v2;
pub mod watch;
