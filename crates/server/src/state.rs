//! The state that the client port and its HTTP pages share.
//!
//! Pages about this member (health, metrics) read their figures from this state, and show no keys. The services get
//! only the [`ApiState`].

use crate::withdrawal::Withdrawal;
use quorate_api_core::ApiState;
use quorate_member::peer::{Transport, Trust};
use quorate_member::{Lag, MemberHandle};
use quorate_net::access::{DebugPages, HttpSettings};
use quorate_net::client_threads::ClientThreads;
use quorate_net::connection::ConnectionSettings;
use quorate_net::memory::MemoryPool;
use quorate_net::tls::TlsAcceptor;
use quorate_server_config::Features;
use quorate_store::meta::timeline::came_from_etcd;
use quorate_telemetry::metrics::Metrics;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// The state that all client connections share.
pub(crate) struct ServerState {
    /// The request layer, through which every request reaches the member.
    pub(crate) api: Arc<ApiState>,
    /// Direct access to the member, for the health and metrics pages.
    pub(crate) handle: MemberHandle,
    /// The connections to the other members, over which it asks for their health.
    pub(crate) peers: Transport,
    pub(crate) withdrawal: Arc<Withdrawal>,
    /// How far this member is behind, if it is a replica.
    pub(crate) lag: Arc<Lag>,
    /// `--quorate-leader-priority`.
    pub(crate) leader_priority: i64,
    /// The settings that `ctl health` compares between members.
    pub(crate) common_settings: BTreeMap<&'static str, String>,
    /// The settings that were given, without secrets, for the support file.
    pub(crate) given_settings: BTreeMap<&'static str, String>,
    pub(crate) metrics: Arc<Metrics>,
    /// The feature gates, which the metrics show.
    pub(crate) features: Features,
    /// Which debug pages about the process are enabled.
    pub(crate) debug_pages: DebugPages,
    /// Which HTTP endpoints are served, and which clients may use them.
    pub(crate) http: HttpSettings,
    /// Whether the data directory has kept etcd's files at the start.
    pub(crate) has_etcd_files: bool,
    /// Whether `--quorate-users-file` keeps clients out until authentication is enabled.
    pub(crate) has_users_file: bool,
    /// Whether the member has begun to serve clients.
    pub(crate) readiness: watch::Receiver<bool>,
    /// Settings of client connections.
    pub(crate) connection: ConnectionSettings,
    /// Accounts for the memory that each connection holds.
    pub(crate) memory_pool: Arc<MemoryPool>,
    /// The threads that serve connections.
    pub(crate) threads: ClientThreads,
    /// The member's TLS acceptors, each labelled with the side that sees its certificate: `client` or `peer`.
    pub(crate) certificates: Vec<(&'static str, Arc<TlsAcceptor>)>,
    /// The settings of the peer port, whose dangers the metrics show.
    pub(crate) trust: Arc<Trust>,
}

impl ServerState {
    /// Returns the ID by which `--only-cluster` names this cluster.
    pub(crate) fn cluster_name(&self) -> u64 {
        quorate_health::cluster_name(self.handle.reader().cluster().timeline().id, self.handle.identity().cluster_id)
    }

    /// Returns the settings that `ctl health` compares, with those that depend on the data.
    pub(crate) fn compared_settings(&self) -> BTreeMap<String, String> {
        let settings = self.common_settings.clone().into_iter().chain([("enable-v2", self.serves_v2().to_string())]);
        settings.map(|(name, value)| (name.to_owned(), value)).collect()
    }

    /// Returns whether the v2 API is on. etcd has it off by default, and its data may hold v2 keys and users that are long
    /// forgotten. A member that joins learns where the data came from only with the leader's snapshot.
    pub(crate) fn serves_v2(&self) -> bool {
        let is_of_etcd = || self.has_etcd_files || came_from_etcd(&self.handle.reader().cluster().timeline());
        self.http.v2.unwrap_or_else(|| !is_of_etcd())
    }
}
