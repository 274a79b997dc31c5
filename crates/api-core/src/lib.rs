//! The request layer. Every request passes through it on its way to the member, whatever its [`ClientProtocol`].
//!
//! ```text
//! protocol -> Origin -> Request -> authorize -> Authorized -> admit (limits, cost, quota) -> handler -> CallRecorder
//! ```
//!
//! The types enforce authorization. The [`ApiState`] keeps the member in a private field. The code of each protocol creates
//! a [`Request`], which cannot reach the store. Only a successful authorization turns it into an [`Authorized`],
//! through which handlers read and propose.
//!
//! | decision | module |
//! |---|---|
//! | authentication: passwords, tokens and certificates | [`auth`] |
//! | authorization | `authorize` for the v3 API, and `v2` for the v2 API |
//! | which rate limits and blocks apply to a call | `admission` |
//! | how long a rate limit delays a call | `rate_limit` |
//! | the cost of a write, and how many writes may be in flight | `write` |
//! | how far a write may exceed a quota | `verdict` |
//! | the storage quota | `quota` |
//! | whether this member can serve writes at all | `write_blocker` |

mod abort_signal;
pub mod activity;
mod admission;
mod audit;
pub mod auth;
mod authorize;
mod authorized;
mod backup_control;
mod call_stats;
mod keys;
mod logout;
mod origin;
mod quota;
mod rate_limit;
mod recorder;
mod repair_wait;
mod slow_log;
mod v2;
pub mod v2_accounts;
mod v2_recorder;
mod verdict;
mod write;
mod write_blocker;

pub use abort_signal::{AbortSignal, periodic_timer};
pub use admission::{Admission, CallClass};
pub use authorize::Freshness;
pub use authorized::Authorized;
pub use backup_control::BackupControl;
pub use logout::Logout;
pub use origin::{ClientProtocol, Origin};
pub use quorate_net::grpc::reply::Reply;
pub use recorder::CallRecorder;
pub use repair_wait::RepairWait;
pub use slow_log::log_if_slow_range;
pub use v2::V2Request;
pub use v2_recorder::V2Recorder;
pub use verdict::may_take_lock;
pub use write_blocker::WriteBlocker;

use crate::activity::Activity;
use crate::auth::{Authenticator, Credentials, Identity};
use http::HeaderMap;
use http::header::HeaderValue;
use parking_lot::Mutex;
use quorate_member::peer::Transport;
use quorate_member::{Limits, MemberHandle};
use quorate_net::fair::Window;
use quorate_net::grpc::failure::{NO_LEADER, NOT_FOR_LEARNERS};
use quorate_net::grpc::status::Status;
use quorate_net::memory::{ConnectionHandle, MemoryPermit};
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::method::{Method, Property};
use quorate_store::mvcc::scan::SHORT_WORK_MAX;
use quorate_telemetry::audit::AuditLog;
use quorate_telemetry::metrics::Metrics;
use quorate_telemetry::spans::Tracer;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;
use tokio::sync::watch::Receiver;

/// Bytes by which a gRPC message may exceed the request size limit. etcd allows the same overhead.
const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;
/// Maximum memory of all snapshots that are being sent, in KiB.
pub const SNAPSHOTS_KIB_MAX: usize = 64 << 10;
/// Maximum number of lease renewals in flight on all keep-alive streams together. Each stream may have one renewal in
/// flight that does not count toward this limit.
const RENEWALS_MAX: usize = 8_192;

/// A signal that becomes true when the server stops.
pub type Stopping = Receiver<bool>;

/// The settings that request handlers need.
pub struct Settings {
    /// The value of `--election-timeout`. If a client requires a leader, its stream checks at this interval that the
    /// member has a leader.
    pub election_timeout: Duration,
    /// The value of `--strict-reconfig-check`.
    pub strict_reconfig: bool,
    /// The value of `--max-learners`.
    pub learners_max: u32,
    /// Number of threads that serve clients.
    pub client_threads: usize,
    /// The signal that ends watches and other calls that wait without a timeout.
    pub stopping: Stopping,
}

/// The components that record finished calls: metrics, tracing, client statistics and the audit log.
pub struct Observers {
    pub metrics: Arc<Metrics>,
    pub tracer: Option<Arc<Tracer>>,
    pub activity: Arc<Activity>,
    pub audit: Option<Arc<AuditLog>>,
}

/// The state that all requests share, such as queues and limits. It keeps the member's handle private, so that handlers
/// reach the store only through an [`Authorized`] request.
pub struct ApiState {
    handle: MemberHandle,
    peers: Transport,
    backup: Box<dyn BackupControl>,
    authenticator: Authenticator,
    tracer: Option<Arc<Tracer>>,
    audit: Option<Arc<AuditLog>>,
    limiters: rate_limit::Limiters,
    quota: quota::QuotaReservations,
    writes: write::WriteWindows,
    /// Limits the concurrent long reads to the number of client threads. Each read counts as `SHORT_WORK_MAX`.
    long_reads: Window,
    pub settings: Settings,
    pub metrics: Arc<Metrics>,
    pub activity: Arc<Activity>,
    /// Limits the memory of the snapshots that are being sent. One permit stands for 1 KiB.
    pub snapshots: Arc<Semaphore>,
    /// Limits the lease renewals in flight on all keep-alive streams together. A renewal needs a permit only if its
    /// stream already has another renewal in flight.
    pub renewals: Arc<Semaphore>,
    /// The cluster's id as the v2 API shows it.
    pub cluster_id_text: HeaderValue,
}

impl ApiState {
    pub fn new(
        handle: MemberHandle,
        peers: Transport,
        backup: Box<dyn BackupControl>,
        authenticator: Authenticator,
        observers: Observers,
        settings: Settings,
    ) -> Self {
        let Observers { metrics, tracer, activity, audit } = observers;
        let cluster_id = format!("{:x}", handle.identity().cluster_id);
        Self {
            handle,
            peers,
            backup,
            authenticator,
            tracer,
            audit,
            activity,
            limiters: rate_limit::Limiters::default(),
            quota: quota::QuotaReservations::default(),
            writes: write::WriteWindows::new(),
            long_reads: Window::new(settings.client_threads as u64 * SHORT_WORK_MAX),
            settings,
            metrics,
            snapshots: Arc::new(Semaphore::new(SNAPSHOTS_KIB_MAX)),
            renewals: Arc::new(Semaphore::new(RENEWALS_MAX)),
            cluster_id_text: HeaderValue::from_str(&cluster_id).expect("hex digits"),
        }
    }

    /// Returns the service that hashes passwords.
    pub fn passwords(&self) -> &auth::Passwords {
        &self.authenticator.passwords
    }

    pub fn limits(&self) -> &Limits {
        self.handle.limits()
    }

    /// Returns the size of the largest message that a client may send, in bytes.
    pub fn message_bytes_max(&self) -> usize {
        self.limits().request_bytes_max + MESSAGE_OVERHEAD_BYTES
    }

    /// Returns the maximum nesting depth of a transaction: `--max-txn-ops`, plus one for the outermost level. Each
    /// nested transaction counts as an operation, so a deeper transaction would have too many operations anyway.
    pub fn txn_levels_max(&self) -> usize {
        self.limits().txn_operations_max.saturating_add(1)
    }

    /// Returns a response header with the given revision. Its term is that of the last applied entry, as in etcd: Patroni takes it
    /// for the age of the data, and a member that catches up knows the newest term long before it has the newest data.
    pub fn header(&self, revision: i64) -> ResponseHeader {
        let identity = self.handle.identity();
        ResponseHeader {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            revision,
            raft_term: self.handle.reader().applied_term(),
            leader_id: if quorate_net::version::reports_next() { self.handle.status().leader } else { 0 },
        }
    }

    /// Returns a response header with the current revision. It is safe to send this header to an unauthorized client.
    /// etcd does the same when it refuses to create a watcher.
    pub fn newest_header(&self) -> ResponseHeader {
        self.header(self.handle.reader().revision())
    }

    /// Returns whether this member is a learner that is not a replica.
    pub fn is_plain_learner(&self) -> bool {
        self.handle.is_plain_learner()
    }

    /// Returns whether this member's store is in quarantine, which means that its data cannot be trusted.
    pub fn is_quarantined(&self) -> bool {
        self.handle.reader().health().is_quarantined()
    }
}

/// A request that is not authorized yet. It gives no access to the store.
pub struct Request {
    api: Arc<ApiState>,
    origin: Origin,
    credentials: Option<Box<Credentials>>,
    /// The identity that a watch stream's token was verified for. It stays valid after the token's TTL.
    stream_identity: OnceLock<Box<Identity>>,
    /// Whether the request must fail if this member knows no leader.
    require_leader: bool,
    /// The latest time at which the call may leave a queue. It is set only if the client has sent a deadline.
    latest_start: OnceLock<Instant>,
    /// Id of the last command that the request proposed, or 0 if it proposed none.
    command: AtomicU64,
    /// Whether the request is a transaction without puts and deletions.
    is_read_only: AtomicBool,
    /// Counts the decoded request message, and the handler's copies of it, against the connection's memory limit.
    decoded: Mutex<Option<MemoryPermit>>,
    stats: call_stats::CallStats,
}

impl Request {
    pub fn new(api: &Arc<ApiState>, origin: Origin, metadata: &HeaderMap, require_leader: bool) -> Arc<Self> {
        let credentials = match origin.protocol {
            ClientProtocol::Grpc | ClientProtocol::Page => Credentials::read(metadata, origin.common_name.as_ref()),
            // For these protocols, the client's certificate does not identify a user. For JSON and WebSocket this
            // matches etcd: its gateway forwards requests to gRPC with the gateway's certificate, not the client's.
            ClientProtocol::Json | ClientProtocol::WebSocket | ClientProtocol::Peer => {
                Credentials::read(metadata, None)
            }
            ClientProtocol::V2 => None,
        };

        Arc::new(Self {
            api: api.clone(),
            origin,
            credentials,
            stream_identity: OnceLock::new(),
            require_leader,
            latest_start: OnceLock::new(),
            command: AtomicU64::new(0),
            is_read_only: AtomicBool::new(false),
            decoded: Mutex::new(None),
            stats: call_stats::CallStats::default(),
        })
    }

    pub fn api(&self) -> &ApiState {
        &self.api
    }

    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    pub fn connection(&self) -> &ConnectionHandle {
        &self.origin.connection
    }

    pub fn stopping(&self) -> Stopping {
        self.api.settings.stopping.clone()
    }

    /// Keeps the memory permit of the decoded message until the request and every [`Authorized`] made from it are
    /// dropped.
    pub fn hold_memory(&self, decoded: MemoryPermit) {
        *self.decoded.lock() = Some(decoded);
    }

    /// Notes that the client gives up at `deadline`, which is `timeout` after the call began.
    pub fn note_deadline(&self, deadline: Instant, timeout: Duration) {
        let _ = self.latest_start.set(deadline - time_to_finish(timeout));
    }

    /// Awaits `waiting`, which is a wait in a queue. Returns `None` once the call can no longer finish before its deadline. Under
    /// overload, the queue would otherwise admit only calls that are about to expire.
    async fn before_deadline<T>(&self, waiting: impl Future<Output = T>) -> Option<T> {
        match self.latest_start.get() {
            Some(&latest) => tokio::time::timeout_at(latest.into(), waiting).await.ok(),
            None => Some(waiting.await),
        }
    }

    /// Marks the request as a read-only transaction. The metrics have separate histograms for these.
    pub fn mark_read_only(&self) {
        self.is_read_only.store(true, Relaxed);
    }

    /// Checks that this member can serve the method in its current state. Fails if the client requires a leader, and this member
    /// knows none or has stopped applying entries. Also fails if the member is a learner or in quarantine, and the method is not
    /// allowed in that state. A displaced member fails here the calls that would not notice that by themselves.
    pub fn check_member(&self, method: Method) -> Result<(), Status> {
        if self.require_leader || matches!(method, Method::Watch | Method::HealthCheck | Method::HealthList) {
            self.api.handle.ensure_in_place()?;
        }
        if self.require_leader && self.api.handle.status().leader == 0 {
            return Err(NO_LEADER);
        }
        // Renewals need neither the disk nor the store.
        if self.require_leader && method != Method::LeaseKeepAlive && self.api.is_apply_stalled() {
            return Err(write_blocker::APPLY_STALLED);
        }
        if self.api.is_plain_learner() && !method.has(Property::Learner) {
            return Err(NOT_FOR_LEARNERS);
        }
        if self.api.is_quarantined() && !method.has(Property::NoData) {
            return Err(write_blocker::QUARANTINED);
        }
        Ok(())
    }
}

/// Returns how much of its client's `timeout` a call must have left when it leaves a queue.
fn time_to_finish(timeout: Duration) -> Duration {
    (timeout / 5).min(Duration::from_secs(1))
}
