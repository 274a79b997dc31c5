//! The transport between members. A member keeps two connections to each peer for messages, and opens another for each
//! snapshot. The peer port also answers a few HTTP requests for tools.
//!
//! Messages may get lost, in which case consensus repeats them. The transport never delivers a message that is
//! corrupted, or that comes from a non-member or from another cluster.

mod accept;
mod clock;
mod config;
mod dial;
mod fetch;
mod frame;
#[cfg(test)]
mod fuzz;
mod handlers;
mod headers;
mod health;
mod impairment;
mod keyring;
mod link;
mod offers;
mod queue;
mod rejection;
mod release;
mod responses;
mod reverse;
mod snapshot;
mod stream;
mod token;
mod transport;
mod trust;
mod warning_limiter;

#[cfg(test)]
mod tests;

pub(crate) use config::PeerConfig;
pub use fetch::post;
pub use handlers::{HealthService, JoinHandler, PromotionHandler, RecoveryService, Services, read_join, read_recovery};
pub use headers::timeline_of;
pub use health::{PeerHealth, peer_health};
pub use impairment::{Impairment, can_others_serve};
pub(crate) use keyring::Keyring;
use quorate_net::listen::Listener;
pub use release::Release;
pub use token::Token;
pub use transport::Transport;
pub use trust::{Caller, Claim, Exposure, Sender, Trust};

/// Name of the protocol to which an HTTP connection is upgraded to carry messages.
pub const PROTOCOL: &str = "quorate-peer/1";
/// Path of the main connection for messages.
pub const STREAM_PATH: &str = "/quorate/stream";
/// Path of the control connection, for messages that must not queue up after log entries.
pub const CONTROL_PATH: &str = "/quorate/control";
/// Path of the connection for a snapshot.
pub const SNAPSHOT_PATH: &str = "/quorate/snapshot";
/// Path of a reverse connection, which the accepting member uses as if it had opened the connection itself.
pub const REVERSE_PATH: &str = "/quorate/reverse";
/// Path at which a member without data asks about joining the cluster.
pub const JOIN_PATH: &str = "/quorate/join";
/// Path of the questions and orders of `quorate recover`.
pub const RECOVERY_PATH: &str = "/quorate/recovery";
/// Path of the report that a member polls while it waits on the data directory of an etcd member.
pub const TAKEOVER_PATH: &str = "/quorate/takeover";
/// Path at which a member reports its health to another one.
const HEALTH_PATH: &str = "/quorate/health";
/// Header with the cluster id, in hex.
const CLUSTER_HEADER: &str = "x-cluster-id";
/// Header with the sender's member id, in hex.
pub const FROM_HEADER: &str = "x-member-id";
/// Header with the member id of the intended receiver, in hex.
pub const TO_HEADER: &str = "x-to";
/// Header with a number that uniquely identifies the sender's process.
pub const PROCESS_HEADER: &str = "x-process";
/// Response header with the ids of the members that have connected to the responding process, in hex and separated by
/// commas.
pub const SEEN_MEMBERS_HEADER: &str = "x-heard";
/// Response header with the index of an entry that the member list reflects, together with all earlier ones.
pub const APPLIED_HEADER: &str = "x-quorate-applied";
/// Header with the sender's peer URLs, separated by commas.
pub const URLS_HEADER: &str = "x-peer-urls";
/// Response header with the cluster id, in hex, as etcd sends it.
pub const ETCD_CLUSTER_HEADER: &str = "x-etcd-cluster-id";
/// Header with the Quorate release of the sender of a request or response. A response without it is not from Quorate.
pub const VERSION_HEADER: &str = "x-quorate-version";
/// Header with the highest feature level that the sender's release understands.
pub const LEVEL_HEADER: &str = "x-quorate-level";
/// Header with the member's fingerprint, in hex: the fingerprint of the data that it got from a restore or an import. If the
/// header is 0 or absent, the fingerprint is unknown.
pub const FINGERPRINT_HEADER: &str = "x-quorate-seed";
/// Header with the id of the sender's timeline and the index that goes with it, in hex and separated by a slash.
const TIMELINE_HEADER: &str = "x-quorate-history";
/// Response header with the digest of the certificate with which the member connects, if that is not its listener's.
const CERTIFICATE_HEADER: &str = "x-quorate-certificate";
/// Response header with the peer URLs of the member table, separated by commas.
const LISTED_HEADER: &str = "x-quorate-listed";
/// Header with the proof that the sender knows the cluster's token.
const PROOF_HEADER: &str = "x-quorate-proof";
/// Response header with the member's public key.
const KEY_HEADER: &str = "x-quorate-key";
/// Header with the sender's signature of the certificate with which it connects.
const SIGNATURE_HEADER: &str = "x-quorate-signature";
/// Response header with the cluster's feature level.
pub const CLUSTER_LEVEL_HEADER: &str = "x-quorate-cluster-level";

impl Transport {
    /// Creates a transport without peers.
    pub(crate) fn new(config: PeerConfig) -> Self {
        Self::with_offering(config, |transport, link| Box::pin(reverse::offer(transport, link)))
    }

    /// Accepts the connections of other members on a listener, on the node's thread.
    pub fn spawn_listener(&self, listener: Listener, services: Services) {
        self.config().runtime.spawn(accept::serve(listener, self.clone(), services));
    }
}
