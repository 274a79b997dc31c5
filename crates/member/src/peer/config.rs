//! The settings and shared parts that connections between members need.

use super::keyring::Keyring;
use super::trust::Trust;
use crate::cluster_clock::ClusterClock;
use crate::mailbox::Mailbox;
use crate::membership::Removal;
use crate::tasks::ApplyTask;
use crate::tasks::queue::Sender;
use crate::tasks::snapshots::SnapshotSlots;
use quorate_net::tls::TlsDialer;
use quorate_store::meta::timeline::TimelineId;
use quorate_store::reader::StoreReader;
use quorate_store::storage::disk::Disk;
use quorate_telemetry::audit::AuditLog;
use quorate_telemetry::metrics::Metrics;
use std::sync::Arc;
use tokio::runtime::Handle;

/// The settings and parts of a transport.
pub struct PeerConfig {
    /// Members of other clusters are refused.
    pub cluster_id: u64,
    /// This member.
    pub member_id: u64,
    /// The timeline that this member's store and log showed when it started.
    pub first_timeline: TimelineId,
    /// When this member started.
    pub started: std::time::Instant,
    /// A random id of this process.
    pub process: u64,
    /// This member's peer URLs according to its flags. The list may be empty.
    pub given_urls: Vec<String>,
    /// Maximum length of an incoming frame, in bytes.
    pub frame_bytes_max: usize,
    /// Where messages for the node are posted.
    pub mailbox: Arc<Mailbox>,
    /// The source of this member's answers about the cluster.
    pub reader: StoreReader,
    /// The disk of the store, which knows whether this member is displaced.
    pub disk: Arc<dyn Disk>,
    /// The queue of the apply thread.
    pub apply: Sender<ApplyTask>,
    /// Snapshots that are sent or received.
    pub snapshots: Arc<SnapshotSlots>,
    /// Where traffic is counted.
    pub metrics: Arc<Metrics>,
    /// A member whose audit log refuses writes is impaired.
    pub audit: Option<Arc<AuditLog>>,
    /// TLS for connections to peers.
    pub dialer: Arc<TlsDialer>,
    /// Decides who may act as a member.
    pub trust: Arc<Trust>,
    /// The keys by which members recognize each other. A member without TLS on its peer port has none.
    pub(crate) keyring: Option<Arc<Keyring>>,
    /// The runtime for the connections between members. It is the node's own thread, so that a message wakes no other thread.
    pub runtime: Handle,
    /// The runtime for snapshots and other slow work that must not delay the node.
    pub bulk_runtime: Handle,
    /// Receives the peers' reports that this member was removed or superseded.
    pub removal: Arc<Removal>,
    /// The clocks that members compare.
    pub cluster_clock: Arc<ClusterClock>,
}
