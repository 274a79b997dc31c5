//! The one way of every request to the member, whatever its door.
//!
//! ```text
//! door -> Origin -> Request -> identify, authorize -> Authorized -> admit (cost, quota) -> handler -> Record
//! ```
//!
//! The [`Gate`] keeps the member in a private field. A door makes a [`Request`], which cannot reach the store. Only a successful
//! authorization turns it into an [`Authorized`], and handlers read and propose through that.
//!
//! The gRPC proxy has no member. It shares [`Origin`], which counts the memory of a client's messages.

mod authorize;
mod authorized;
mod ending;
mod fair_queue;
mod origin;
mod record;
mod slow;
mod space;
mod v2;
mod write;

pub(crate) use authorize::Freshness;
pub(crate) use authorized::Authorized;
pub(crate) use ending::{Ending, every};
pub(crate) use origin::{Door, Origin};
pub(crate) use record::{Record, Reply};
pub(crate) use slow::tell_if_slow_range;
pub(crate) use v2::V2Request;

use crate::auth::{Authenticator, Credentials};
use crate::backup::Backup;
use fair_queue::FairQueue;
use http::HeaderMap;
use http::header::HeaderValue;
use parking_lot::Mutex;
use quorate_member::backend::{Backend, Limits};
use quorate_member::metrics::Metrics;
use quorate_member::peer::Transport;
use quorate_member::spans::Tracer;
use quorate_net::grpc::failure::{NO_LEADER, NOT_FOR_LEARNERS};
use quorate_net::grpc::status::Status;
use quorate_net::load::{Held, Opened};
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::method::{Method, Property};
use quorate_store::cost::WORK_MAX;
use quorate_store::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::sync::watch::Receiver;

/// A message may be so much larger than the largest request (etcd's allowance for its frame).
const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;
/// The work of all writes under way: the largest one, and light ones beside it.
const WRITES_WORK_MAX: u64 = WORK_MAX + WORK_MAX / 8;
/// The memory of all snapshots under way, in KiB.
pub(crate) const SNAPSHOTS_KIB_MAX: usize = 64 << 10;
/// Renewals of all streams under way at a time, beside one for each stream.
const RENEWALS_MAX: usize = 8_192;

/// Turns true when the server stops.
pub(crate) type Stopping = Receiver<bool>;

/// The settings of the services.
pub(crate) struct Settings {
    /// `--election-timeout`: how long a leader may be silent before callers that want one are told.
    pub(crate) election_timeout: Duration,
    /// `--strict-reconfig-check`.
    pub(crate) strict_reconfig: bool,
    /// `--max-learners`.
    pub(crate) learners_max: u32,
    /// How many threads serve clients.
    pub(crate) client_threads: usize,
}

/// The member behind its checks, and the bounds that all requests share.
pub(crate) struct Gate {
    backend: Backend,
    peers: Transport,
    backup: Arc<Backup>,
    authenticator: Authenticator,
    tracer: Option<Arc<Tracer>>,
    space: space::Space,
    /// Writes whose cost depends on the data take turns by their work.
    costly_writes: Arc<FairQueue>,
    /// Long reads take turns on as many threads as serve clients.
    long_reads: Arc<FairQueue>,
    pub(crate) settings: Settings,
    pub(crate) metrics: Arc<Metrics>,
    /// One permit for each KiB of the snapshots under way.
    pub(crate) snapshots: Arc<Semaphore>,
    /// One permit for each renewal of a lease that is under way beside others of its stream.
    pub(crate) renewals: Arc<Semaphore>,
    /// The cluster's id as the v2 API shows it.
    pub(crate) cluster_id_text: HeaderValue,
}

impl Gate {
    pub(crate) fn new(
        backend: Backend,
        peers: Transport,
        backup: Arc<Backup>,
        authenticator: Authenticator,
        metrics: Arc<Metrics>,
        tracer: Option<Arc<Tracer>>,
        settings: Settings,
    ) -> Self {
        let cluster_id = format!("{:x}", backend.identity().cluster_id);
        Self {
            backend,
            peers,
            backup,
            authenticator,
            tracer,
            space: space::Space::default(),
            costly_writes: FairQueue::new(WRITES_WORK_MAX),
            long_reads: FairQueue::new(settings.client_threads as u64),
            settings,
            metrics,
            snapshots: Arc::new(Semaphore::new(SNAPSHOTS_KIB_MAX)),
            renewals: Arc::new(Semaphore::new(RENEWALS_MAX)),
            cluster_id_text: HeaderValue::from_str(&cluster_id).expect("hex digits"),
        }
    }

    pub(crate) fn limits(&self) -> &Limits {
        self.backend.limits()
    }

    /// The largest message of a caller, in bytes.
    pub(crate) fn message_bytes_max(&self) -> usize {
        self.limits().request_bytes_max + MESSAGE_OVERHEAD_BYTES
    }

    /// How deep transactions may nest: the outermost one, and one level for each operation.
    pub(crate) fn txn_levels_max(&self) -> usize {
        self.limits().txn_operations_max.saturating_add(1)
    }

    /// The header of an answer as of `revision`.
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        let identity = self.backend.identity();
        ResponseHeader {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            revision,
            raft_term: self.backend.status().term,
        }
    }

    /// The header of an answer as of now. etcd shows it to callers that it refuses, too.
    pub(crate) fn newest_header(&self) -> ResponseHeader {
        self.header(self.backend.reader().revision())
    }

    /// Whether this member is a learner.
    pub(crate) fn is_learner(&self) -> bool {
        self.backend.status().is_learner
    }

    /// Whether this member's data is not to be trusted.
    pub(crate) fn is_quarantined(&self) -> bool {
        self.backend.reader().is_quarantined()
    }
}

/// A request that is not authorized yet. It gives no access to the store.
pub(crate) struct Request {
    gate: Arc<Gate>,
    origin: Origin,
    credentials: Option<Box<Credentials>>,
    /// Whether it must fail at a member that knows no leader.
    require_leader: bool,
    stopping: Stopping,
    /// Its newest command; 0: it had none.
    command: AtomicU64,
    /// Whether it is a transaction that can write nothing.
    reads_only: AtomicBool,
    /// Counts the decoded message and its copies.
    decoded: Mutex<Option<Held>>,
}

impl Request {
    pub(crate) fn new(
        gate: &Arc<Gate>,
        origin: Origin,
        metadata: &HeaderMap,
        require_leader: bool,
        stopping: Stopping,
    ) -> Arc<Self> {
        let credentials = match origin.door {
            Door::Grpc | Door::Page => Credentials::read(metadata, origin.common_name.as_ref()),
            // As in etcd, whose gateway calls with a certificate of its own.
            Door::Json | Door::WebSocket | Door::Peer => Credentials::read(metadata, None),
            Door::V2 => None,
        };
        Arc::new(Self {
            gate: gate.clone(),
            origin,
            credentials,
            require_leader,
            stopping,
            command: AtomicU64::new(0),
            reads_only: AtomicBool::new(false),
            decoded: Mutex::new(None),
        })
    }

    pub(crate) fn gate(&self) -> &Gate {
        &self.gate
    }

    pub(crate) fn origin(&self) -> &Origin {
        &self.origin
    }

    pub(crate) fn connection(&self) -> &Opened {
        &self.origin.connection
    }

    pub(crate) fn stopping(&self) -> Stopping {
        self.stopping.clone()
    }

    /// Keeps a permit until the request and everything that it authorized are dropped.
    pub(crate) fn keep(&self, decoded: Held) {
        *self.decoded.lock() = Some(decoded);
    }

    /// Marks a transaction that can write nothing, which the metrics time apart.
    pub(crate) fn note_reads_only(&self) {
        self.reads_only.store(true, Relaxed);
    }

    /// Whether this member answers the method at all.
    pub(crate) fn check_member(&self, method: Method) -> Result<(), Status> {
        let status = self.gate.backend.status();
        if self.require_leader && status.leader == 0 {
            return Err(NO_LEADER);
        }
        if status.is_learner && !method.has(Property::Learner) {
            return Err(NOT_FOR_LEARNERS);
        }
        if self.gate.is_quarantined() && !method.has(Property::NoData) {
            return Err(Error::Corrupt.into());
        }
        Ok(())
    }
}
