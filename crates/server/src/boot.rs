//! Runs a member with its [`Config`], from the start until the process exits.
//!
//! The order of the start matters. Certificates, keys and addresses are checked first, so that wrong settings leave no data behind.
//! Then the directories are locked, and store and log are opened and verified. Only then does the member listen and serve. A graceful
//! stop transfers leadership, fails the waiting callers, completes the backup and writes a last checkpoint.

mod check;
mod data;
mod disk_reserve;
mod displacement;
mod etcd_directory;
mod notices;
mod ports;
mod ready;
mod settings;
mod snapshot_file;
mod users;

pub(crate) use check::check;
pub use ready::Greeting;

use crate::backup_control::UploaderControl;
use crate::dns::DnsServer;
use crate::state::ServerState;
use crate::withdrawal::Withdrawal;
use anyhow::Context;
use data::{Data, ensure_can_begin, find_start_first, hold_directories, lock_directories, open_data, with_advice};
use ports::{Claims, Clients, Tls, WaitingPorts};
use quorate_api_core::activity::Activity;
use quorate_api_core::auth::Authenticator;
use quorate_api_core::{ApiState, Observers};
use quorate_backup::key::Key;
use quorate_backup::upload;
use quorate_backup_uploader::BackupService;
use quorate_daemon::{StopSignals, reason};
use quorate_datadir::held::HeldDirectories;
use quorate_datadir::switch;
use quorate_member::RunningMember;
use quorate_member::peer::Token;
use quorate_member::shutdown::die;
use quorate_net::client_threads::{self, ClientThreads};
use quorate_net::listen::ensure_files;
use quorate_net::memory::MemoryPool;
use quorate_net::thread;
use quorate_recovery_command::RecoveryHandler;
use quorate_recovery_rules::fencing::FencingDecision;
use quorate_server_config::Config;
use quorate_telemetry::audit::AuditLog;
use quorate_telemetry::logging::FATAL;
use quorate_telemetry::metrics::{Metrics, history};
use quorate_telemetry::spans::{self, Tracer};
use ready::become_ready;
use snapshot_file::SnapshotFile;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task;
use tokio::time::{timeout, timeout_at};

/// The most helper threads, which resolve names, read snapshots and compute hashes.
const BLOCKING_THREADS_MAX: usize = 16;
/// How long a stopping member waits for a quorum to confirm that it has every change for its last upload.
const LAST_CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a member that stops waits for the last lines of its audit log.
const AUDIT_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a member that has stopped waits for its helper threads. One of them may be stuck in a backup's storage that hangs.
const HELPER_THREADS_TIMEOUT: Duration = Duration::from_millis(300);
/// A stop that takes longer ends without its last checkpoint. The log has all changes.
const STOP_TIMEOUT: Duration = Duration::from_millis(1_400);

/// The parts of a server that are ready before its data is opened.
struct Prepared {
    tls: Tls,
    authenticator: Authenticator,
    backup_key: Option<Key>,
    claims: Claims,
    recovery_handler: Arc<RecoveryHandler>,
    dns: Option<DnsServer>,
    audit: Option<Arc<AuditLog>>,
    metrics: Arc<Metrics>,
}

/// A member with its ports and its backup.
struct Server {
    member: RunningMember,
    backup: Arc<BackupService>,
    snapshot_file: Arc<SnapshotFile>,
    clients: Clients,
    audit: Option<Arc<AuditLog>>,
    held: HeldDirectories,
    /// Becomes true when clients are served.
    readiness: watch::Receiver<bool>,
    withdrawal: Arc<Withdrawal>,
    /// Asks listeners to end.
    stop: watch::Sender<bool>,
    /// The task that publishes the member's name and addresses.
    publishing: task::JoinHandle<()>,
    /// The task that sends spans to a collector, if tracing is on.
    exporting: Option<task::JoinHandle<()>>,
}

/// Runs a member until it is stopped, and returns the exit code.
pub fn run(config: Config, greeting: Greeting) -> i32 {
    let network = thread::spawn("network", move || {
        if let Err(error) = serve(config, greeting) {
            tracing::error!(target: FATAL, error = reason(&error), "cannot start");
            std::process::exit(1);
        }
    });
    match network.map(JoinHandle::join) {
        Ok(outcome) => i32::from(outcome.is_err()),
        Err(error) => {
            tracing::error!(target: FATAL, error = format!("cannot start the network thread: {error}"), "cannot start");
            1
        }
    }
}

fn serve(mut config: Config, greeting: Greeting) -> anyhow::Result<()> {
    if config.operations.reports_next_release {
        quorate_net::version::report_next();
    }
    settings::log(&config);
    if config.operations.debug_pages.profiling {
        quorate_telemetry::profiles::enable();
    }

    // tokio panics if it cannot open its own files.
    ensure_files()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .max_blocking_threads(BLOCKING_THREADS_MAX)
        .build()
        .context("cannot start the network runtime")?;
    // A write beyond the limit on a file's size must fail with an error, and not end the process without a word.
    runtime.block_on(async { quorate_daemon::ignore_signals() }).context("cannot listen for signals")?;
    if switch::apply_scheduled(&config.directories)? {
        tracing::warn!("switched the data directory, as `quorate recover` ordered");
    }
    let prepared = runtime.block_on(async { Prepared::new(&config) })?;
    let adopted = etcd_directory::adopt(&config, &runtime, &prepared.tls)?;
    let Prepared { tls, claims, recovery_handler, .. } = &prepared;
    let ports = WaitingPorts { config: &config, tls, claims, recovery_handler };
    let start = find_start_first(&config, &runtime, &prepared.tls.dialer, &ports)?;
    let locks = lock_directories(&config)?;
    switch::discard(&config.directories)?;
    etcd_directory::finish(&config.directories, adopted)?;
    let held = hold_directories(&config, locks, &prepared.metrics)?;

    let data = open_data(&config, start, &held, &runtime, &prepared.tls.dialer, &ports)
        .map_err(|error| with_advice(&config, error))?;
    if config.directories.is_new_data() {
        config.operations.auto_compaction = config.operations.auto_compaction.or(config.operations.new_data_compaction);
    }
    let threads = ClientThreads::start(client_threads::count(config.clients.threads), runtime.handle().clone())
        .context("cannot start the threads for clients")?;

    let outcome = runtime.block_on(async {
        let signals = StopSignals::listen().context("cannot listen for signals")?;
        Server::start(config, prepared, data, held.clone(), threads, greeting)?.run(signals).await;
        if let Some(change) = held.change() {
            die(
                "stopped without saving the store, because the data directory was changed while this member ran",
                &change,
            );
        }
        Ok(())
    });

    runtime.shutdown_timeout(HELPER_THREADS_TIMEOUT);
    outcome
}

impl Prepared {
    fn new(config: &Config) -> anyhow::Result<Self> {
        ensure_files()?;
        ensure_can_begin(config)?;

        let tls = Tls::load(config)?;
        let metrics = Arc::new(Metrics::with_detail(config.operations.metrics));
        Ok(Self {
            authenticator: Authenticator::start(&config.tokens, config.bcrypt_cost)?,
            backup_key: config.backup.key()?,
            claims: Claims::new(config, &tls)?,
            recovery_handler: RecoveryHandler::new(config),
            dns: config.dns.as_ref().map(DnsServer::bind).transpose()?,
            audit: config
                .audit
                .as_ref()
                .map(|audit| AuditLog::start(audit, &config.cluster.name, metrics.clone()))
                .transpose()?,
            metrics,
            tls,
        })
    }
}

impl Server {
    fn start(
        config: Config,
        prepared: Prepared,
        data: Data,
        held: HeldDirectories,
        threads: ClientThreads,
        greeting: Greeting,
    ) -> anyhow::Result<Self> {
        let Prepared { tls, authenticator, backup_key, claims, recovery_handler, dns, audit, metrics } = prepared;
        let listeners = claims.listen()?;

        let permissions_are_certain = data.permissions_are_certain();
        let storage = data.into_storage(&config)?;
        let etcd_may_lead = etcd_directory::etcd_may_lead(&config, &storage.store.reader(), storage.identity.member_id);
        let member = RunningMember::start(
            &settings::of_member(&config, etcd_may_lead),
            storage,
            tls.dialer.clone(),
            tls.trust.clone(),
            metrics.clone(),
            audit.clone(),
            &threads,
        )?;
        let (handle, peers) = (member.handle().clone(), member.peers().clone());

        let common_settings = config.common_settings(backup_key.as_ref().map(Key::id));
        let backup = backup_of(&config, &member, backup_key);
        tokio::spawn(backup.clone().run(member.log_hold(), disk_reserve::free_bytes));
        tokio::spawn(notices::log_changes(handle.reader().clone()));
        tokio::spawn(recovery_handler.clone().monitor_leader(handle.clone()));
        tokio::spawn(crate::join::call_lost_members(handle.clone(), tls.dialer.clone()));
        tokio::spawn(notices::watch_open_files());
        tokio::spawn(disk_reserve::keep_reserve(config.directories.clone(), held.clone()));
        tokio::spawn(disk_reserve::log_spending(config.directories.clone(), held.clone()));
        tokio::spawn(history::run_sampler(metrics.clone(), handle.reader().clone(), config.directories.data.clone()));

        let (stop, stopped) = watch::channel(false);
        let tracing = config.operations.tracing.clone().map(|wanted| {
            let (tracer, spans) = Tracer::new(&wanted, metrics.clone());
            (Arc::new(tracer), tokio::spawn(spans::run(wanted, spans, metrics.clone(), stopped.clone())))
        });
        let (tracer, exporting) = tracing.unzip();

        let memory_pool = MemoryPool::from_budget(settings::memory_budget(&config));
        let activity = Arc::new(Activity::new(handle.clone(), memory_pool.clone(), threads.count()));
        tokio::spawn(activity.clone().run(peers.clone()));

        let withdrawal = Arc::<Withdrawal>::default();
        let settings = settings::of_requests(&config, threads.count(), withdrawal.disconnects());
        let observers = Observers { metrics: metrics.clone(), tracer, activity, audit: audit.clone() };
        let snapshot_file = SnapshotFile::new(&config, handle.clone(), held.clone());
        let api = Arc::new(ApiState::new(
            handle.clone(),
            peers.clone(),
            Box::new(UploaderControl(backup.clone(), snapshot_file.warning())),
            authenticator,
            observers,
            settings,
        ));
        tokio::spawn(api.clone().run_limit_maintenance());
        let (ready, readiness) = watch::channel(false);
        let server = Arc::new(ServerState {
            api,
            handle: handle.clone(),
            peers: peers.clone(),
            withdrawal: withdrawal.clone(),
            lag: member.lag().clone(),
            leader_priority: config.consensus.leader_priority,
            common_settings,
            given_settings: config.given.clone(),
            metrics,
            features: config.operations.features,
            debug_pages: config.operations.debug_pages,
            http: config.clients.http.clone(),
            has_users_file: config.users_file.is_some(),
            readiness: readiness.clone(),
            has_etcd_files: quorate_datadir::adopt::kept(&config.directories).is_some(),
            connection: config.clients.connection,
            memory_pool,
            threads,
            certificates: tls.certificates(),
            trust: tls.trust.clone(),
        });

        let mut clients = listeners.serve(&config, &member, &server, recovery_handler, &readiness, &stopped);
        if let Some(dns) = dns {
            dns.start(&handle, server.metrics.clone(), readiness.clone(), withdrawal.disconnects())?;
        }

        tokio::spawn(snapshot_file.clone().run(readiness.clone()));

        let served = std::mem::take(&mut clients.served);
        let gate = users::AuthGate { users_file: config.users_file.clone(), handle, api: server.api.clone() };
        let publishing =
            tokio::spawn(become_ready(gate, config, served, greeting, ready, peers, permissions_are_certain));
        Ok(Self {
            member,
            backup,
            snapshot_file,
            clients,
            audit,
            held,
            readiness,
            withdrawal,
            stop,
            publishing,
            exporting,
        })
    }

    /// Serves until a signal arrives or the cluster removes this member, and then stops.
    async fn run(self, mut signals: StopSignals) {
        tokio::select! {
            signal = signals.next() => tracing::info!(signal, "received signal; shutting down"),
            () = displacement::monitor(&self.held, &self.member) => {}
            () = self.withdrawal.monitor(&self.member) => {}
            () = self.member.removed() => {
                // Clients turn to the remaining members at once.
                self.disconnect_clients().await;
                if *self.readiness.borrow() {
                    self.member.await_removal_by_quorum().await;
                }
            }
            () = self.member.superseded() => {
                // The process stays, since `quorate recover` must reach it.
                tokio::select! {
                    () = self.stop_serving_as_superseded() => {}
                    signal = signals.next() => tracing::info!(signal, "received signal; shutting down"),
                }
            }
        }

        tokio::spawn(async move {
            let signal = signals.next().await;
            tracing::warn!(signal, "received another signal; exiting at once");
            std::process::exit(1);
        });
        tracing::info!("closing etcd server");
        self.stop().await;
        tracing::info!("closed etcd server");
    }

    /// Stops serving after a recovery has replaced this member's cluster. A member that only waits starts again once the
    /// notice changes.
    async fn stop_serving_as_superseded(&self) {
        // The file comes first, since a signal may cut the rest short.
        let is_fenced = self.member.peers().config().removal.fencing_decision() == FencingDecision::Fence;
        if is_fenced && let Err(error) = self.held.mark_superseded() {
            tracing::error!(%error, "after a restart, this member must learn of the recovery again");
        }
        self.publishing.abort();
        self.backup.abandon();
        self.disconnect_clients().await;

        self.backup.await_notice_change().await;
        tracing::warn!("the notice of the recovery has changed; starting again");
        die("cannot start again", &quorate_recovery_command::restart().to_string());
    }

    async fn stop(self) {
        displacement::check_before_stop(&self.held).await;

        let deadline = Instant::now() + STOP_TIMEOUT;
        self.publishing.abort();
        self.member.begin_stop().await;
        let _ = timeout(LAST_CONFIRMATION_TIMEOUT, self.backup.confirm_up_to_date()).await;
        self.member.transfer_leadership().await;
        self.disconnect_clients().await;

        // The last upload and the last snapshot have timeouts of their own, so their time does not count.
        let disconnected = Instant::now();
        tokio::join!(self.backup.finish(), self.snapshot_file.finish());
        self.member.stop(deadline + disconnected.elapsed()).await;
        if let Some(audit) = self.audit {
            // The calls that were refused a moment ago still have to end, and write their lines.
            task::yield_now().await;
            audit.stop(Instant::now() + AUDIT_TIMEOUT);
        }

        // Spans that the collector has not taken by the deadline are lost.
        if let Some(exporting) = self.exporting {
            let _ = timeout_at(deadline.into(), exporting).await;
        }
    }

    /// Closes the client ports, ends their connections, and fails the calls that still wait.
    async fn disconnect_clients(&self) {
        let _ = self.stop.send(true);
        self.withdrawal.disconnect();
        self.clients.closed().await;
        self.member.refuse_callers();
    }
}

fn backup_of(config: &Config, running: &RunningMember, key: Option<Key>) -> Arc<BackupService> {
    let identity = running.handle().identity();
    let location_hash = quorate_backup_uploader::location_hash(
        &config.directories.data,
        &[&config.clients.advertise_urls, &config.cluster.initial_advertise_peer_urls],
    );
    let cluster_token_hash = Token::new(&config.cluster.initial_cluster_token).hash();
    let member = upload::LocalMember {
        id: identity.member_id,
        name: config.cluster.name.clone(),
        cluster_id: identity.cluster_id,
        cluster_token_hash,
        location_hash,
        key,
    };

    let (handle, peers) = (running.handle().clone(), running.peers().clone());
    BackupService::new(handle, peers, config.directories.clone(), config.backup.clone(), member)
}
