//! The wire: etcd's v3 messages and Quorate's own, generated from `proto/`, the table of methods, and the check of a
//! message's shape. After a change in `proto/`, `cargo xtask generate` rewrites `generated/`.
//!
//! `bytes` fields are [`bytes::Bytes`]: a decoded message shares the buffer that it came in, so a put travels from the
//! socket into the log without a copy of its value.

#![allow(clippy::all, missing_docs, unreachable_pub)]

/// Key-value records and change events.
pub mod mvccpb {
    include!("generated/mvccpb.rs");
}

/// Users, roles and permissions.
pub mod authpb {
    include!("generated/authpb.rs");
}

/// The v3 client API.
pub mod etcdserverpb {
    include!("generated/etcdserverpb.rs");
}

/// The lock service.
pub mod v3lockpb {
    include!("generated/v3lockpb.rs");
}

/// The election service.
pub mod v3electionpb {
    include!("generated/v3electionpb.rs");
}

/// What members say to each other and write into their log.
pub mod quoratepb {
    include!("generated/quoratepb.rs");
}

pub mod code;
pub mod descriptor;
pub mod method;
pub mod shape;

pub use prost::Message;

/// The largest request, whatever `--max-request-bytes` says. The queues between threads and members must hold two of them.
pub const REQUEST_BYTES_MAX: u64 = 32 << 20;
