//! How members talk: two connections to each peer for messages, one more for a snapshot, and a little HTTP for tools.
//!
//! Messages may get lost (consensus repeats them), but never arrive changed, from a stranger, or from another cluster.

mod accept;
mod answers;
mod clock;
mod config;
mod dial;
mod fetch;
mod frame;
#[cfg(test)]
mod fuzz;
mod lane;
mod link;
mod offers;
mod questions;
mod queue;
mod release;
mod reminder;
mod reverse;
mod snapshot;
mod transport;
mod writer;

#[cfg(test)]
mod tests;

pub use accept::serve;
pub use config::PeerConfig;
pub use dial::{DialError, connect, open_outside};
pub use fetch::{Fetched, ask, fetch};
pub use questions::{Admission, Promotion, Services, read_question};
pub use release::Release;
pub use transport::Transport;

/// What a connection for messages upgrades to.
pub const PROTOCOL: &str = "quorate-peer/1";
/// Path of the connection for messages.
pub const STREAM_PATH: &str = "/quorate/stream";
/// Path of a second one, for messages that must not wait behind the log.
pub const CONTROL_PATH: &str = "/quorate/control";
/// Path of the connection for a snapshot.
pub const SNAPSHOT_PATH: &str = "/quorate/snapshot";
/// Path of a connection that the asked member is to use as if it had opened it.
pub const REVERSE_PATH: &str = "/quorate/reverse";
/// Path of the question of a member without data.
pub const JOIN_PATH: &str = "/quorate/join";
/// Header: the cluster, in hex.
const CLUSTER_HEADER: &str = "x-cluster-id";
/// Header: who sends, in hex.
pub const FROM_HEADER: &str = "x-member-id";
/// Header: who is meant, in hex.
pub const TO_HEADER: &str = "x-to";
/// Header: the sender's process, a number that no other one has.
pub const PROCESS_HEADER: &str = "x-process";
/// Header of an answer: the members that connected to the answering process, hexadecimal, with commas.
pub const HEARD_HEADER: &str = "x-heard";
/// Header: where the sender is reached, comma separated.
pub const URLS_HEADER: &str = "x-peer-urls";
/// Header of a snapshot's request and of its answer: the side that writes it knows how to leave out what the receiver has, by
/// digests of this kind.
pub const RUNS_HEADER: &str = "x-known-runs";
/// The same of whole segments, which the sender names first.
pub const SEGMENTS_HEADER: &str = "x-known-segments";
/// The value of both.
pub const RUNS_DIGEST: &str = "blake3";
/// Header of answers, as etcd has it: the cluster, in hex.
pub const ETCD_CLUSTER_HEADER: &str = "x-etcd-cluster-id";
/// Header: the release of Quorate that asks or answers. An answer without it is not from Quorate.
pub const VERSION_HEADER: &str = "x-quorate-version";
/// Header: the highest feature level that this release understands.
pub const LEVEL_HEADER: &str = "x-quorate-level";
/// Header: the fingerprint of the data that a restore or an import gave the member, in hex; 0 or absent: none is known.
pub const SEED_HEADER: &str = "x-quorate-seed";
/// Header of answers: the cluster's feature level.
pub const CLUSTER_LEVEL_HEADER: &str = "x-quorate-cluster-level";

impl Transport {
    /// A transport that knows no peer yet.
    pub fn new(config: PeerConfig) -> Self {
        Self::with_offering(config, |transport, link| Box::pin(reverse::offer(transport, link)))
    }
}
