//! From a [`Config`] to a running member and to its end.
//!
//! Owns the order: certificates, keys and addresses, folders and their lock, store, log, threads, listeners, readiness; and
//! backwards at a stop. The invariant: settings that can't work leave no data behind, nothing listens before the data is open
//! and verified, and the process that stops gracefully has told its callers, handed over its leadership and written everything.

mod data;
mod notices;
mod ready;
mod room;

pub use ready::Greeting;

use crate::api::cluster::promotion;
use crate::auth::Authenticator;
use crate::auto::{self, Ports, Token};
use crate::backup::{self, Backup};
use crate::config::{Config, InitialClusterState, REQUEST_BYTES_MAX};
use crate::http::watching;
use crate::port::accept_clients;
use crate::request::{self, Gate};
use crate::surface::ClientSurface;
use anyhow::Context;
use data::{Data, ensure_can_begin, lock_folders, open_data, tell_defragmentation};
use quorate_backup::key::Key;
use quorate_backup::ship;
use quorate_datadir::layout::REVISION_SEGMENT_BYTES;
use quorate_go_compat::{duration_text, urls::Address};
use quorate_member::backend::{Backend, BackendParts, Identity, Limits, leaderless_ms};
use quorate_member::board::{Clock, StatusBoard};
use quorate_member::cluster_clock::ClusterClock;
use quorate_member::cluster_version;
use quorate_member::compactor;
use quorate_member::feature_level;
use quorate_member::integrity;
use quorate_member::logging::FATAL;
use quorate_member::mailbox::Mailbox;
use quorate_member::membership::log_own_removal;
use quorate_member::metrics::{Metrics, history};
use quorate_member::peer::{self, PeerConfig, Transport};
use quorate_member::quota_watch;
use quorate_member::shutdown::{StopSignals, die, reason};
use quorate_member::spans::{self, Tracer};
use quorate_member::tasks::ApplyTask;
use quorate_member::tasks::snapshots::SnapshotRoom;
use quorate_member::tasks::{self, TASKS_MAX};
use quorate_member::threads;
use quorate_member::threads::apply::ApplyThread;
use quorate_member::threads::checkpoints::Checkpoints;
use quorate_member::threads::disk::DiskTask;
use quorate_member::threads::node::NodeThread;
use quorate_member::threads::pace::Pace;
use quorate_member::time_marks;
use quorate_member::time_of_day;
use quorate_member::waiting::{COMMANDS_MAX, READS_MAX, Waiting};
use quorate_net::client_threads;
use quorate_net::client_threads::ClientThreads;
use quorate_net::connection::Traffic;
use quorate_net::listen::{Claim, ReusePort, claim_all, client_connections_max, ensure_files, listen_all};
use quorate_net::load::Loads;
use quorate_net::thread;
use quorate_net::tls::{Endpoint, Protocol, TlsAcceptor, TlsDialer};
use quorate_node::Node;
use quorate_node::api::{Input, NodeConfig, NodeStatus};
use quorate_node::apply::Applier;
use quorate_proto::etcdserverpb::Member;
use quorate_store::quota::Quota;
use ready::{Served, become_ready};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

/// Commands joined into one raft entry, bytes, unless one command alone is larger.
const ENTRY_BYTES: usize = 2 << 20;
/// A message between members at the most, bytes. It holds one entry or several small ones. It follows no flag, since a member must
/// take the largest request that any other member may accept.
const FRAME_BYTES_MAX: usize = 2 * REQUEST_BYTES_MAX as usize;
/// Log kept in memory for followers that lag, bytes.
const LOG_BYTES_MAX: usize = 16 << 20;
/// The term that members know before the first election. etcd writes a new cluster's first entries at it, so that the first
/// leader's term, which everybody is shown, is 2.
const FOUNDING_TERM: u64 = 1;
/// Helper threads (name resolution, snapshots, hashes) at the most.
const BLOCKING_THREADS_MAX: usize = 16;
/// How long a leader that stops waits for its successor.
const HAND_OVER_WAIT: Duration = Duration::from_millis(600);
/// How long a member that stops waits to hear that its last upload lacks nothing.
const LAST_CONFIRMATION_WAIT: Duration = Duration::from_millis(100);
/// How often a leader that stops looks whether anybody is left.
const CONNECTED_LOOK: Duration = Duration::from_millis(10);
/// Election timeouts that a removed member goes on for at the most: members that have not applied its removal may need its vote.
const REMOVED_WAIT_ELECTIONS: u32 = 3;
/// How long open connections get to end.
const CONNECTIONS_WAIT: Duration = Duration::from_millis(200);
/// A stop that takes longer than this ends without its last checkpoint: the log has everything.
const STOP_TIMEOUT: Duration = Duration::from_millis(1_400);

/// Runs a member until it is stopped; the exit code.
pub fn run(config: Config, greeting: Greeting) -> i32 {
    let network = thread::spawn("network", move || {
        if let Err(error) = serve(config, greeting) {
            tracing::error!(target: FATAL, error = reason(&error), "cannot start");
            std::process::exit(1);
        }
    });
    match network.map(JoinHandle::join) {
        Ok(Ok(())) => 0,
        _ => 1,
    }
}

fn serve(config: Config, greeting: Greeting) -> anyhow::Result<()> {
    if config.operability.reports_next_release {
        quorate_net::version::report_next();
    }
    log_settings(&config);
    if config.operability.debug_pages.profiling {
        crate::http::profiles::enable();
    }
    ensure_files()?;
    ensure_can_begin(&config)?;
    let tls = load_tls(&config)?;
    let authenticator = Authenticator::start(&config.tokens, config.bcrypt_cost)?;
    let backup_key = config.backup.key()?;
    let claims = Claims::new(&config, &tls)?;
    let _locks = lock_folders(&config)?;
    let watched = &config.operability;
    let metrics = Arc::new(Metrics::with_detail(watched.metrics, watched.features));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .build()
        .context("cannot start the network runtime")?;
    let ports = || {
        let Claims { peers, metrics, .. } = Claims::each(&config, &tls)?;
        Ok(Ports { peers: listen_all(peers)?, metrics: listen_all(metrics)? })
    };
    let data = open_data(&config, &metrics, &runtime, &tls.dialer, &ports)?;
    let threads = ClientThreads::start(client_threads::count(config.client_threads), runtime.handle().clone())
        .context("cannot start the threads for clients")?;
    let certificates = [("client", tls.clients), ("peer", tls.peers)];
    let certificates = certificates.into_iter().filter_map(|(whom, tls)| Some((whom, tls?))).collect();
    let outside = Outside { dialer: tls.dialer, certificates, authenticator, claims, backup_key };
    runtime.block_on(run_member(config, data, outside, metrics, threads, greeting))
}

fn log_settings(config: &Config) {
    for note in &config.notes {
        if note.is_warning {
            tracing::warn!(subject = note.subject.as_str(), "{}", note.text);
        } else {
            tracing::info!(subject = note.subject.as_str(), "{}", note.text);
        }
    }
    let milliseconds = |count| duration_text(Duration::from_millis(count));
    let state = match config.initial_cluster_state {
        InitialClusterState::New => "new",
        InitialClusterState::Existing => "existing",
        InitialClusterState::Auto => "auto",
    };
    let is_auto = config.initial_cluster_state == InitialClusterState::Auto;
    let is_token_secret = is_auto && !Token::new(&config.initial_cluster_token).is_default();
    let urls = |list: &[Address]| list.iter().map(Address::to_string).collect::<Vec<_>>().join(",");
    tracing::info!(
        "quorate-version" = quorate_net::version::QUORATE,
        "etcd-version" = quorate_net::version::reported(),
        name = config.name.as_str(),
        "data-dir" = config.data_dir.display().to_string(),
        "wal-dir" = config.wal_dir.as_deref().map(|folder| folder.display().to_string()).unwrap_or_default(),
        "member-initialized" = config.data_dir.join("member").is_dir(),
        "heartbeat-interval" = milliseconds(config.heartbeat_interval_ms),
        "election-timeout" = milliseconds(config.election_timeout_ms),
        "snapshot-count" = config.snapshot_count,
        "snapshot-catchup-entries" = config.operability.snapshot_catchup_entries,
        "max-request-bytes" = config.max_request_bytes as u64,
        "max-txn-ops" = config.max_txn_ops as u64,
        "max-concurrent-streams" = config.connection.concurrent_streams_max,
        "quota-backend-bytes" = config.quota_bytes,
        "initial-advertise-peer-urls" = config.initial_advertise_peer_urls.join(","),
        "listen-peer-urls" = urls(&config.listen_peer_urls),
        "advertise-client-urls" = config.advertise_client_urls.join(","),
        "listen-client-urls" = urls(&config.listen_client_urls),
        "listen-client-http-urls" = urls(&config.listen_client_http_urls),
        "initial-cluster" = config.initial_cluster_text(),
        "initial-cluster-state" = state,
        "initial-cluster-token" = if is_token_secret { "(hidden)" } else { &config.initial_cluster_token },
        "v2-deprecation" = "write-only",
        "force-new-cluster" = config.force_new_cluster,
        "max-learners" = config.max_learners as u64,
        "unsafe-no-fsync" = config.unsafe_no_fsync,
        "starting an etcd server"
    );
    if is_auto && !is_token_secret && !config.peer_tls.client_cert_auth && config.peer_tls.trusted_ca_file.is_none() {
        tracing::warn!(
            "any program that reaches the peer port can join this cluster: set a secret --initial-cluster-token, or peer TLS"
        );
    }
    if config.unsafe_no_fsync {
        tracing::warn!("syncs are left out (--unsafe-no-fsync): a crash of the machine loses acknowledged writes");
    }
}

/// What listeners and connections to members need for TLS.
struct Tls {
    clients: Option<Arc<TlsAcceptor>>,
    metrics: Option<Arc<TlsAcceptor>>,
    peers: Option<Arc<TlsAcceptor>>,
    dialer: Arc<TlsDialer>,
}

/// Files that the store may have open: three segments for each that its quota fills, since some are being rewritten and others
/// mostly dead.
fn store_files_max(quota_bytes: u64) -> u64 {
    (quota_bytes / u64::from(REVISION_SEGMENT_BYTES)).saturating_mul(3)
}

/// Reads certificates and what belongs to them: before the data is touched, for whatever is wrong with them ends the start.
fn load_tls(config: &Config) -> anyhow::Result<Tls> {
    let acceptor = |endpoint, addresses: &[Address], settings| {
        let is_asked_for = addresses.iter().any(Address::is_encrypted);
        is_asked_for.then(|| TlsAcceptor::new(endpoint, settings).map(Arc::new)).transpose()
    };
    let suites = config.peer_tls.cipher_suites.join(",");
    if !config.peer_tls.is_empty() {
        let info = config.peer_tls.to_string();
        tracing::info!("tls-info" = info, "cipher-suites" = suites, "starting with peer TLS");
    }
    let peers = acceptor(Endpoint::Peer, &config.listen_peer_urls, &config.peer_tls).context("peer TLS")?;
    let dialer = Arc::new(TlsDialer::new(&config.peer_tls, Protocol::Http1).context("peer TLS")?);
    if !config.client_tls.is_empty() {
        let info = config.client_tls.to_string();
        tracing::info!("tls-info" = info, "cipher-suites" = suites, "starting with client TLS");
    }
    let for_clients = [&config.listen_client_urls[..], &config.listen_client_http_urls].concat();
    let clients = acceptor(Endpoint::Client, &for_clients, &config.client_tls).context("client TLS")?;
    let metrics = acceptor(Endpoint::Metrics, &config.operability.listen_metrics_urls, &config.client_tls)
        .context("client TLS")?;
    Ok(Tls { clients, metrics, peers, dialer })
}

/// The addresses to listen on.
struct Claims {
    clients: Vec<Claim>,
    http: Vec<Claim>,
    peers: Vec<Claim>,
    metrics: Vec<Claim>,
}

impl Claims {
    fn new(config: &Config, tls: &Tls) -> anyhow::Result<Self> {
        // Sockets on which nobody listens yet may share an address, so once all are listened on, for a moment.
        let Self { clients, http, peers, metrics } = Self::each(config, tls)?;
        [clients, http, peers, metrics].iter().flatten().try_for_each(Claim::try_out)?;
        Self::each(config, tls)
    }

    fn each(config: &Config, tls: &Tls) -> anyhow::Result<Self> {
        let reuse_port = if config.operability.socket_reuse_port { ReusePort::Yes } else { ReusePort::No };
        let claim = |addresses: &[Address], acceptor: &Option<Arc<TlsAcceptor>>| {
            claim_all(addresses, acceptor.as_ref(), reuse_port)
        };
        Ok(Self {
            clients: claim(&config.listen_client_urls, &tls.clients)?,
            http: claim(&config.listen_client_http_urls, &tls.clients)?,
            peers: claim(&config.listen_peer_urls, &tls.peers)?,
            metrics: claim(&config.operability.listen_metrics_urls, &tls.metrics)?,
        })
    }
}

/// What a member has towards others, ready before its data is.
struct Outside {
    dialer: Arc<TlsDialer>,
    certificates: Vec<(&'static str, Arc<TlsAcceptor>)>,
    authenticator: Authenticator,
    claims: Claims,
    backup_key: Option<Key>,
}

/// What a running member holds.
struct Running {
    backend: Backend,
    mailbox: Arc<Mailbox>,
    waiting: Arc<Waiting>,
    transport: Transport,
    apply: tasks::queue::Sender<ApplyTask>,
    disk: tasks::queue::Sender<DiskTask>,
    threads: Vec<JoinHandle<()>>,
}

fn start_threads(
    config: &Config,
    data: Data,
    dialer: Arc<TlsDialer>,
    metrics: &Arc<Metrics>,
    client_threads: usize,
) -> anyhow::Result<Running> {
    let Data { store, mut wal, mut recovered, life, identity, imported_leases, .. } = data;
    recovered.hard_state.term = recovered.hard_state.term.max(FOUNDING_TERM);
    let clock = Clock::start();
    let reader = store.reader();
    let free_bytes = room::free_bytes(&data::folders(config).wal_folder());
    let (from, bytes_max) = backup::wanted_log(&reader.backup(), config.backup.hold_bytes, free_bytes);
    wal.hold(from, bytes_max)?;
    tell_defragmentation(config.operability.bootstrap_defrag_megabytes, &reader.stats());
    let mailbox = Arc::new(Mailbox::default());
    let waiting = Arc::new(Waiting::new(rand::random(), client_threads));
    let snapshots = Arc::new(SnapshotRoom::default());
    let status = StatusBoard::new(NodeStatus { id: identity.member_id, ..NodeStatus::default() });
    let (disk_tasks, disk_queue) = tasks::queue::bounded::<DiskTask>(TASKS_MAX);
    let (apply_tasks, apply_queue) = tasks::queue::bounded::<ApplyTask>(TASKS_MAX);
    let node_runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the node's runtime")?;
    let mut point = store.position();
    point.leases = imported_leases.unwrap_or(point.leases);
    let cluster_clock = Arc::new(ClusterClock::default());
    if let Some(time_ns) = point.v2_time_ns {
        cluster_clock.follow_v2(Instant::now(), time_ns);
    }
    // Random: a copy of the data folder has the same life.
    let process = rand::random::<u64>().max(1);
    let transport = Transport::new(PeerConfig {
        cluster_id: identity.cluster_id,
        member_id: identity.member_id,
        process,
        given_urls: config.given_peer_urls.clone(),
        frame_bytes_max: FRAME_BYTES_MAX,
        mailbox: mailbox.clone(),
        reader: reader.clone(),
        apply: apply_tasks.clone(),
        snapshots: snapshots.clone(),
        metrics: metrics.clone(),
        dialer,
        runtime: node_runtime.handle().clone(),
        bulk_runtime: Handle::current(),
        removal: Arc::default(),
        cluster_clock: cluster_clock.clone(),
    });
    transport.refresh(&reader.members(), |id| reader.is_removed(id));
    if config.integrity.initial_check {
        integrity::check_at_start(&reader);
    }
    let node_config = NodeConfig {
        id: identity.member_id,
        election_ticks: usize::try_from(config.election_timeout_ms / config.heartbeat_interval_ms)
            .expect("bounded by the longest election timeout"),
        tick_ms: config.heartbeat_interval_ms,
        entry_bytes_max: ENTRY_BYTES,
        log_bytes_max: LOG_BYTES_MAX,
        waiting_max: COMMANDS_MAX,
        // Each ticket is one read at the least.
        reads_max: READS_MAX,
        waiting_ms_max: leaderless_ms(config.election_timeout_ms),
        seed: rand::random(),
        early_election: config.early_election,
        digest_interval_ms: u64::try_from(config.integrity.digest_interval.as_millis()).unwrap_or(u64::MAX),
        incarnation: life,
        process,
    };
    let node = Node::new(node_config, recovered, point, clock.now_ms());
    let backend = Backend::new(BackendParts {
        reader,
        identity: Identity {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            name: config.name.clone(),
        },
        limits: Limits {
            request_bytes_max: config.max_request_bytes,
            txn_operations_max: config.max_txn_ops,
            // One and a half election timeouts, rounded up to seconds, as in etcd.
            lease_ttl_s_min: i64::try_from((3 * config.election_timeout_ms).div_ceil(2).div_ceil(1_000))
                .expect("bounded by the longest election timeout"),
            quota: Quota { bytes: config.quota_bytes },
            sticky_nospace: config.integrity.sticky_nospace,
            progress_interval: config.progress_interval,
            slow_request: config.operability.warning_unary_request_duration,
            slow_apply: config.operability.warning_apply_duration,
        },
        mailbox: mailbox.clone(),
        apply: apply_tasks.clone(),
        waiting: waiting.clone(),
        status: status.clone(),
        clock,
        cluster_clock,
        election_timeout_ms: config.election_timeout_ms,
        metrics: metrics.clone(),
        client_threads,
    });
    let disk_thread = {
        let (mailbox, metrics) = (mailbox.clone(), metrics.clone());
        thread::spawn("disk", move || threads::disk::run(wal, &disk_queue, &mailbox, &metrics))
    };
    let apply_thread = ApplyThread {
        applier: Applier::new(store, transport.config().member_id),
        tasks: apply_queue,
        mailbox: mailbox.clone(),
        waiting: waiting.clone(),
        snapshots: snapshots.clone(),
        peers: transport.clone(),
        metrics: metrics.clone(),
        snapshot_count: config.snapshot_count,
        slow_apply: config.operability.warning_apply_duration,
        checkpoints: Checkpoints::start(apply_tasks.clone(), metrics.clone())
            .context("cannot start the thread for checkpoints")?,
        entries_since_checkpoint: 0,
        is_checkpoint_wanted: false,
        compaction: None,
        defragmenting: Vec::new(),
        pace: Pace::new(Instant::now()),
        give_back_next: Instant::now(),
    };
    let node_thread = NodeThread {
        node,
        reader: backend.reader().clone(),
        mailbox: mailbox.clone(),
        waiting: waiting.clone(),
        clock,
        status,
        disk: disk_tasks.clone(),
        apply: apply_tasks.clone(),
        peers: transport.clone(),
        snapshots,
        metrics: metrics.clone(),
        tick: Duration::from_millis(config.heartbeat_interval_ms),
    };
    threads::history::start(backend.reader().watch_hub()).context("cannot start the thread for history")?;
    let threads = vec![
        disk_thread.context("cannot start the disk thread")?,
        thread::spawn("apply", move || apply_thread.run()).context("cannot start the apply thread")?,
        thread::spawn("node", move || node_runtime.block_on(node_thread.run()))
            .context("cannot start the node thread")?,
    ];
    Ok(Running { backend, mailbox, waiting, transport, apply: apply_tasks, disk: disk_tasks, threads })
}

async fn run_member(
    config: Config,
    data: Data,
    outside: Outside,
    metrics: Arc<Metrics>,
    threads: ClientThreads,
    greeting: Greeting,
) -> anyhow::Result<()> {
    let mut signals = StopSignals::listen().context("cannot listen for signals")?;
    let Outside { dialer, certificates, authenticator, claims, backup_key } = outside;
    let client_listeners = listen_all(claims.clients)?;
    let http_listeners = listen_all(claims.http)?;
    let peer_listeners = listen_all(claims.peers)?;
    let metrics_listeners = listen_all(claims.metrics)?;
    for member in &data.initial_members {
        tracing::info!(
            "cluster-id" = format!("{:x}", data.identity.cluster_id),
            "local-member-id" = format!("{:x}", data.identity.member_id),
            "added-peer-id" = format!("{:x}", member.id),
            "added-peer-peer-urls" = member.peer_ur_ls.join(","),
            "added member"
        );
    }
    let rights_are_certain = data.rights_are_certain();
    let running = start_threads(&config, data, dialer, &metrics, threads.count())?;
    threads.spawn_on_each(|| running.backend.clone().run_gathering());
    threads.spawn_on_each(|| running.backend.clone().run_lease_gathering());
    threads.spawn_on_each(|| running.backend.clone().run_delivery());
    tokio::spawn(running.backend.clone().run_expiry());
    tokio::spawn(time_of_day::run(running.backend.clone(), running.transport.clone()));
    tokio::spawn(feature_level::run(running.backend.clone(), running.transport.clone()));
    tokio::spawn(time_marks::run(running.backend.clone()));
    let backup = backup_of(&config, &running, backup_key);
    tokio::spawn(backup.clone().run(running.disk.clone(), room::free_bytes));
    tokio::spawn(quota_watch::run(running.backend.clone(), running.transport.clone()));
    tokio::spawn(notices::log_changes(running.backend.reader().clone()));
    tokio::spawn(notices::watch_open_files());
    tokio::spawn(room::keep_reserve(data::folders(&config)));
    tokio::spawn(history::keep(metrics.clone(), running.backend.reader().clone(), config.data_dir.clone()));
    let reader = running.backend.reader().clone();
    tokio::spawn(integrity::watch(reader, running.apply.clone(), running.mailbox.clone()));
    if config.integrity.scrub_bytes_per_second > 0 {
        let rate = config.integrity.scrub_bytes_per_second;
        tokio::spawn(integrity::scrub(running.backend.reader().clone(), metrics.clone(), rate));
    }
    if let Some(wanted) = config.operability.auto_compaction {
        tokio::spawn(compactor::run(running.backend.clone(), wanted));
    }
    let (stop, stopped) = watch::channel(false);
    let tracer = config.operability.tracing.clone().map(|wanted| {
        let (tracer, spans) = Tracer::new(&wanted, metrics.clone());
        (Arc::new(tracer), tokio::spawn(spans::run(wanted, spans, metrics.clone(), stopped.clone())))
    });
    let settings = request::Settings {
        election_timeout: Duration::from_millis(config.election_timeout_ms),
        strict_reconfig: config.strict_reconfig_check,
        learners_max: u32::try_from(config.max_learners).unwrap_or(u32::MAX),
        client_threads: threads.count(),
    };
    let (backend, peers) = (running.backend.clone(), running.transport.clone());
    let spans = tracer.as_ref().map(|(tracer, _)| tracer.clone());
    let surface = Arc::new(ClientSurface {
        gate: Arc::new(Gate::new(
            backend.clone(),
            peers,
            backup.clone(),
            authenticator,
            metrics.clone(),
            spans,
            settings,
        )),
        backend,
        metrics,
        debug_pages: config.operability.debug_pages,
        http: config.http.clone(),
        connection: config.connection,
        loads: Loads::new(),
        threads,
        certificates,
    });
    let services = peer::Services {
        promotion: promotion(surface.gate.clone(), surface.loads.unattributed(), stopped.clone()),
        admission: auto::admission(&config, running.backend.clone(), running.transport.clone(), FOUNDING_TERM),
    };
    for listener in peer_listeners {
        tracing::info!(address = listener.address.to_string(), "serving peer traffic");
        running.transport.config().runtime.spawn(peer::serve(listener, running.transport.clone(), services.clone()));
    }
    for listener in metrics_listeners {
        tracing::info!(address = listener.url(), "serving metrics");
        tokio::spawn(watching::serve(listener, surface.clone(), stopped.clone()));
    }
    let connections_max = client_connections_max(config.connections_max, store_files_max(config.quota_bytes));
    let room = Arc::new(Semaphore::new(connections_max as usize));
    let split = if http_listeners.is_empty() { Traffic::All } else { Traffic::Grpc };
    let of_grpc = client_listeners.into_iter().map(|listener| (listener, split));
    let of_http = http_listeners.into_iter().map(|listener| (listener, Traffic::Http));
    let mut served = Vec::new();
    let (ready, readiness) = watch::channel(false);
    for (listener, traffic) in of_grpc.chain(of_http) {
        served.push(Served::new(&listener, traffic));
        let accepting = accept_clients(listener, traffic, surface.clone(), room.clone(), stopped.clone());
        let mut readiness = readiness.clone();
        tokio::spawn(async move {
            if readiness.wait_for(|is_ready| *is_ready).await.is_ok() {
                accepting.await;
            }
        });
    }
    tracing::info!("now serving peer/client/metrics");
    let downgrade_check = config.operability.downgrade_check;
    let removed_wait = REMOVED_WAIT_ELECTIONS * Duration::from_millis(config.election_timeout_ms);
    let transport = running.transport.clone();
    let backend = running.backend.clone();
    let publishing =
        tokio::spawn(become_ready(backend, config, served, greeting, ready, transport, rights_are_certain));
    let cluster_version = tokio::spawn(cluster_version::run(running.backend.clone(), running.transport.clone()));
    if !downgrade_check.is_zero() {
        let checking =
            cluster_version::run_downgrade_check(running.backend.clone(), running.transport.clone(), downgrade_check);
        tokio::spawn(checking);
    }

    let removal = running.transport.config().removal.clone();
    tokio::select! {
        signal = signals.next() => tracing::info!(signal, "received signal; shutting down"),
        () = removal.posted() => {
            log_own_removal();
            // Clients turn to those who stay, at once.
            part_from_clients(&stop, &running.waiting, room.acquire_many(connections_max)).await;
            // Those that have not applied its removal may still need the vote of a member that served.
            if *readiness.borrow() {
                let voters = other_voters(&running.backend);
                let _ = tokio::time::timeout(removed_wait, removal.confirmed_by_quorum(&voters)).await;
            }
        }
    }
    tokio::spawn(async move {
        let signal = signals.next().await;
        tracing::warn!(signal, "received another signal; leaving at once");
        std::process::exit(1);
    });
    let deadline = Instant::now() + STOP_TIMEOUT;
    tracing::info!("closing etcd server");
    publishing.abort();
    cluster_version.abort();
    stop_member(running, &backup, &stop, room.acquire_many(connections_max), deadline).await;
    if let Some((_, exporting)) = tracer {
        // What the collector does not take by then is lost.
        let _ = tokio::time::timeout_at(deadline.into(), exporting).await;
    }
    tracing::info!("closed etcd server");
    Ok(())
}

fn backup_of(config: &Config, running: &Running, key: Option<Key>) -> Arc<Backup> {
    let identity = running.backend.identity();
    let home = backup::home(&config.data_dir, &[&config.advertise_client_urls, &config.initial_advertise_peer_urls]);
    let cluster_token_hash = Token::new(&config.initial_cluster_token).hash();
    let member = ship::Member {
        id: identity.member_id,
        name: config.name.clone(),
        cluster_id: identity.cluster_id,
        cluster_token_hash,
        home,
        key,
    };
    let (backend, peers) = (running.backend.clone(), running.transport.clone());
    Backup::new(backend, peers, data::folders(config), config.backup.clone(), member, config.force_new_cluster)
}

/// Ends connections that can end, and refuses who waits or comes.
async fn part_from_clients(stop: &watch::Sender<bool>, waiting: &Waiting, all_left: impl Future) {
    let _ = stop.send(true);
    // Connections that do not end by themselves end with the process.
    let _ = tokio::time::timeout(CONNECTIONS_WAIT, all_left).await;
    waiting.stop();
}

/// The graceful end: leadership, connections, backup, threads, in this order.
async fn stop_member(
    running: Running,
    backup: &Arc<Backup>,
    stop: &watch::Sender<bool>,
    all_left: impl Future,
    deadline: Instant,
) {
    let Running { backend, mailbox, waiting, transport, apply, disk, threads } = running;
    drop((apply, disk));
    time_marks::note_last(&backend).await;
    let _ = tokio::time::timeout(LAST_CONFIRMATION_WAIT, backup.confirm()).await;
    let status = backend.status();
    if status.leader == status.id && !status.sole_voter {
        mailbox.post(Input::TransferLeader { to: 0 });
        let member_id = format!("{:x}", status.id);
        tracing::info!("local-member-id" = member_id, "leadership transfer starting");
        let mut newest = backend.subscribe_status();
        let handed_over = newest.wait_for(|status| status.leader != status.id && status.leader != 0);
        tokio::select! {
            _ = handed_over => tracing::info!("local-member-id" = member_id, "leadership transfer finished"),
            () = nobody_left(&backend, &transport) => tracing::info!("no other voter is there to take the lead over"),
            () = tokio::time::sleep(HAND_OVER_WAIT) => {
                let error = "nobody took over in time";
                tracing::warn!("local-member-id" = member_id, error, "leadership transfer failed");
            }
        }
    }
    part_from_clients(stop, &waiting, all_left).await;

    let parted = Instant::now();
    backup.finish().await;
    let deadline = deadline + parted.elapsed();

    mailbox.stop();
    let joined = tokio::task::spawn_blocking(move || threads.into_iter().all(|thread| thread.join().is_ok()));
    match tokio::time::timeout(deadline.saturating_duration_since(Instant::now()), joined).await {
        Ok(Ok(true)) => {}
        Ok(_) => die("a thread ended in disorder", &"see above"),
        Err(_) => {
            tracing::warn!("the last checkpoint takes too long: the next start replays the log instead");
            std::process::exit(0);
        }
    }
    transport.stop();
}

fn other_voters(backend: &Backend) -> Vec<u64> {
    let is_other_voter = |member: &&Member| member.id != backend.identity().member_id && !member.is_learner;
    backend.reader().members().iter().filter(is_other_voter).map(|member| member.id).collect()
}

/// Returns when this member is connected to no other voter: all may be stopping together.
async fn nobody_left(backend: &Backend, transport: &Transport) {
    let others = other_voters(backend);
    while others.iter().any(|&id| transport.active_since(id).is_some()) {
        tokio::time::sleep(CONNECTED_LOOK).await;
    }
}
