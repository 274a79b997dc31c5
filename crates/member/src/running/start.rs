//! Starts a member: wires the node, disk and apply threads together, and spawns the background tasks.

use super::RunningMember;
use crate::clock::Clock;
use crate::cluster_clock::ClusterClock;
use crate::config::{BOOTSTRAP_TERM, FRAME_BYTES_MAX, MemberConfig, Storage};
use crate::handle::{HandleParts, Identity, MemberHandle};
use crate::lag::Lag;
use crate::mailbox::Mailbox;
use crate::peer::{Keyring, PeerConfig, Transport, Trust};
use crate::shared_status::SharedStatus;
use crate::tasks::queue::{self, Sender};
use crate::tasks::snapshots::SnapshotSlots;
use crate::tasks::{ApplyTask, TASKS_MAX};
use crate::threads::apply::ApplyThread;
use crate::threads::checkpoints::Checkpoints;
use crate::threads::disk::DiskTask;
use crate::threads::forecast::Forecast;
use crate::threads::node::{NodeDriver, NodeParts};
use crate::threads::pacer::Pacer;
use crate::waiting::Waiting;
use crate::{
    cluster_version, compactor, early_compaction, feature_level, integrity, quota_watch, threads, time_marks,
    time_of_day,
};
use anyhow::Context;
use quorate_consensus::Node;
use quorate_consensus::api::{Input, NodeStatus};
use quorate_consensus::apply::ApplyLoop;
use quorate_consensus::wal::Recovered;
use quorate_consensus::wal::{self, Wal};
use quorate_net::client_threads::ClientThreads;
use quorate_net::thread;
use quorate_net::tls::TlsDialer;
use quorate_recovery_rules::fencing::{Evidence, LocalState, decide};
use quorate_store::meta::timeline::{TimelineId, timeline_id_in};
use quorate_store::reader::StoreReader;
use quorate_store::storage::disk::{Disk, wait_while_busy};
use quorate_store::store::Store;
use quorate_telemetry::audit::AuditLog;
use quorate_telemetry::metrics::Metrics;
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// The queues and tables that the threads of a member share.
struct Wiring<'a> {
    config: &'a MemberConfig,
    identity: wal::Identity,
    /// The directory `member`.
    files: Arc<dyn Disk>,
    reader: StoreReader,
    metrics: Arc<Metrics>,
    clock: Clock,
    cluster_clock: Arc<ClusterClock>,
    status: SharedStatus,
    mailbox: Arc<Mailbox>,
    waiting: Arc<Waiting>,
    snapshots: Arc<SnapshotSlots>,
    disk: Sender<DiskTask>,
    apply: Sender<ApplyTask>,
}

impl RunningMember {
    /// Starts a member. Its background tasks run on the tokio runtime of the caller, and on the threads for clients.
    ///
    /// # Errors
    /// A thread cannot be started.
    pub fn start(
        config: &MemberConfig,
        storage: Storage,
        dialer: Arc<TlsDialer>,
        trust: Arc<Trust>,
        metrics: Arc<Metrics>,
        audit: Option<Arc<AuditLog>>,
        client_threads: &ClientThreads,
    ) -> anyhow::Result<Self> {
        let Storage { disk: files, store, wal, mut recovered, identity, incarnation, imported_leases, is_superseded } =
            storage;
        recovered.hard_state.term = recovered.hard_state.term.max(BOOTSTRAP_TERM);
        let mut position = store.position();
        position.leases = imported_leases.unwrap_or(position.leases);

        let (disk, disk_tasks) = queue::bounded(TASKS_MAX);
        let (apply, apply_tasks) = queue::bounded(TASKS_MAX);
        let wiring = Wiring {
            config,
            identity,
            files,
            reader: store.reader(),
            metrics,
            clock: Clock::start(),
            cluster_clock: Arc::default(),
            status: SharedStatus::new(NodeStatus { id: identity.member_id, ..NodeStatus::default() }),
            mailbox: Arc::default(),
            waiting: Arc::new(Waiting::new(rand::random(), client_threads.count())),
            snapshots: Arc::default(),
            disk,
            apply,
        };
        if let Some(time_ns) = position.v2_time_ns {
            wiring.cluster_clock.set_v2_time(Instant::now(), time_ns);
        }

        // The connections between members run on the node's thread, so that no message costs the wake-up of another thread.
        // An error must not drop this runtime inside the caller's, because tokio would panic and so hide the error.
        let node_runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map(ManuallyDrop::new)
            .context("cannot start the node's runtime")?;
        let peers =
            wiring.transport(first_timeline(&store, &recovered), dialer, trust, audit, node_runtime.handle().clone());
        if config.initial_check || integrity::is_single_node_with_corrupt_alarm(&wiring.reader) {
            integrity::check_at_start(&wiring.reader);
        }
        integrity::repair_from_own_log(&wiring.reader, &recovered);

        let node_config = config.node(identity.member_id, incarnation, peers.config().process);
        let mut node = Node::new(node_config, recovered, position, wiring.clock.now_ms());
        if is_superseded {
            peers.config().removal.record_fencing_decision(decide(Evidence::Marker, LocalState::default()));

            // A sole voter would lead, and expire leases, in its first iteration.
            node.handle(wiring.clock.now_ms(), Input::Superseded);
            peers.stop();
        }

        let node = wiring.node_driver(node, &peers);
        threads::history::start(wiring.reader.watch_hub()).context("cannot start the thread for history")?;
        let tick = Duration::from_millis(config.heartbeat_interval_ms);
        let threads = vec![
            wiring.spawn_disk_thread(wal, disk_tasks, node.clone())?,
            wiring.spawn_apply_thread(store, apply_tasks, &peers)?,
            // tokio polls its driver once more whenever the future of `block_on` is woken, but not for a task.
            thread::spawn("node", move || {
                let node_runtime = ManuallyDrop::into_inner(node_runtime);
                drop(node_runtime.block_on(node_runtime.spawn(async move { node.run(tick).await })))
            })
            .context("cannot start the node thread")?,
        ];

        let handle = wiring.handle(client_threads.count());
        wiring.spawn_tasks(&handle, &peers, client_threads);
        let version_task = tokio::spawn(cluster_version::run(handle.clone(), peers.clone()));

        // A member is a replica from its first start on, or never.
        let (lag, members) = (Arc::<Lag>::default(), wiring.reader.cluster().membership());
        if members.get(identity.member_id).is_some_and(|own| own.is_replica) {
            tokio::spawn(lag.clone().measure(handle.clone()));
        }

        let Wiring { mailbox, waiting, disk, .. } = wiring;
        let election_timeout = Duration::from_millis(config.election_timeout_ms);
        Ok(Self { handle, peers, lag, mailbox, waiting, disk, threads, version_task, election_timeout })
    }
}

/// Returns the timeline of a starting member. Its id may be only in the log, and peers connect before that entry is applied.
fn first_timeline(store: &Store, log: &Recovered) -> TimelineId {
    let (timeline, applied_index) = (store.reader().cluster().timeline(), store.reader().applied_index());
    let commit = log.hard_state.commit.max(applied_index);
    let unapplied =
        log.entries.iter().filter(|entry| timeline.id == 0 && (applied_index + 1..=commit).contains(&entry.index));
    let mut named =
        unapplied.filter_map(|entry| Some(TimelineId { id: timeline_id_in(entry.data.clone())?, index: entry.index }));
    named.next().unwrap_or_else(|| TimelineId::of(&timeline, commit))
}

impl Wiring<'_> {
    /// Creates the transport, which begins to connect to the members that the store names.
    fn transport(
        &self,
        first_timeline: TimelineId,
        dialer: Arc<TlsDialer>,
        trust: Arc<Trust>,
        audit: Option<Arc<AuditLog>>,
        runtime: Handle,
    ) -> Transport {
        let open_keyring = || Keyring::open(self.files.clone(), |id| self.reader.cluster().is_removed(id));
        let keyring = trust.peer_tls.is_some().then(|| Arc::new(open_keyring()));

        let peers = Transport::new(PeerConfig {
            started: std::time::Instant::now(),
            disk: self.files.clone(),
            cluster_id: self.identity.cluster_id,
            member_id: self.identity.member_id,
            first_timeline,
            // The incarnation would not do, because a copy of the data directory has the same one.
            process: rand::random::<u64>().max(1),
            given_urls: self.config.explicit_peer_urls.clone(),
            frame_bytes_max: FRAME_BYTES_MAX,
            mailbox: self.mailbox.clone(),
            reader: self.reader.clone(),
            apply: self.apply.clone(),
            snapshots: self.snapshots.clone(),
            metrics: self.metrics.clone(),
            audit,
            dialer,
            trust,
            keyring,
            runtime,
            bulk_runtime: Handle::current(),
            removal: Arc::default(),
            cluster_clock: self.cluster_clock.clone(),
        });

        peers.refresh(&self.reader.cluster().members(), |id| self.reader.cluster().is_removed(id));
        peers
    }

    fn node_driver(&self, node: Node, peers: &Transport) -> Arc<NodeDriver> {
        let parts = NodeParts {
            node,
            reader: self.reader.clone(),
            waiting: self.waiting.clone(),
            clock: self.clock,
            status: self.status.clone(),
            disk: self.disk.clone(),
            apply: self.apply.clone(),
            peers: peers.clone(),
            snapshots: self.snapshots.clone(),
            metrics: self.metrics.clone(),
        };
        Arc::new(NodeDriver::new(parts, self.mailbox.clone()))
    }

    fn spawn_disk_thread(
        &self,
        wal: Wal,
        tasks: queue::Receiver<DiskTask>,
        node: Arc<NodeDriver>,
    ) -> anyhow::Result<JoinHandle<()>> {
        let (files, metrics) = (self.files.clone(), self.metrics.clone());
        thread::spawn("disk", move || {
            wait_while_busy(|| threads::disk::run(wal, &*files, &tasks, |input| node.handle_or_post(input), &metrics))
        })
        .context("cannot start the disk thread")
    }

    fn spawn_apply_thread(
        &self,
        store: Store,
        tasks: queue::Receiver<ApplyTask>,
        peers: &Transport,
    ) -> anyhow::Result<JoinHandle<()>> {
        let checkpoints = Checkpoints::start(self.apply.clone(), self.metrics.clone())
            .context("cannot start the thread for checkpoints")?;
        let compressions =
            threads::compress::start(self.apply.clone()).context("cannot start the thread for compression")?;
        let apply = ApplyThread {
            apply_loop: ApplyLoop::new(store, self.identity.member_id),
            disk: self.files.clone(),
            tasks,
            mailbox: self.mailbox.clone(),
            waiting: self.waiting.clone(),
            snapshots: self.snapshots.clone(),
            peers: peers.clone(),
            metrics: self.metrics.clone(),
            snapshot_count: self.config.snapshot_count,
            slow_apply: self.config.limits.slow_apply,
            checkpoints,
            compressions,
            compresses: self.config.compression,
            entries_since_checkpoint: 0,
            is_checkpoint_wanted: false,
            compaction: None,
            forecast: Forecast::default(),
            defragmenting: Vec::new(),
            is_disk_full: false,
            pacer: Pacer::new(Instant::now()),
            next_memory_release: Instant::now(),
        };

        thread::spawn("apply", move || apply.run()).context("cannot start the apply thread")
    }

    fn handle(&self, client_threads: usize) -> MemberHandle {
        let wal::Identity { cluster_id, member_id } = self.identity;
        MemberHandle::new(HandleParts {
            disk: self.files.clone(),
            reader: self.reader.clone(),
            identity: Identity { cluster_id, member_id, name: self.config.name.clone() },
            limits: self.config.limits,
            mailbox: self.mailbox.clone(),
            apply: self.apply.clone(),
            waiting: self.waiting.clone(),
            status: self.status.clone(),
            clock: self.clock,
            cluster_clock: self.cluster_clock.clone(),
            election_timeout_ms: self.config.election_timeout_ms,
            metrics: self.metrics.clone(),
            client_threads,
        })
    }

    fn spawn_tasks(&self, handle: &MemberHandle, peers: &Transport, client_threads: &ClientThreads) {
        client_threads.spawn_on_each(|| handle.clone().run_batching());
        client_threads.spawn_on_each(|| handle.clone().run_delivery());

        tokio::spawn(handle.clone().run_expiry());
        tokio::spawn(time_of_day::run(handle.clone(), peers.clone()));
        tokio::spawn(feature_level::run(handle.clone(), peers.clone()));
        tokio::spawn(time_marks::run(handle.clone()));
        tokio::spawn(quota_watch::run(handle.clone(), peers.clone()));
        tokio::spawn(integrity::watch(
            self.reader.clone(),
            self.files.clone(),
            self.apply.clone(),
            self.mailbox.clone(),
        ));

        let config = self.config;
        if config.scrub_bytes_per_second > 0 {
            let (reader, files) = (self.reader.clone(), self.files.clone());
            tokio::spawn(integrity::scrub(reader, files, self.metrics.clone(), config.scrub_bytes_per_second));
        }
        if let Some(retention) = config.auto_compaction {
            tokio::spawn(compactor::run(handle.clone(), retention));
            tokio::spawn(early_compaction::run(handle.clone(), peers.clone(), self.metrics.clone()));
        }
        if !config.downgrade_check.is_zero() {
            tokio::spawn(cluster_version::run_downgrade_check(handle.clone(), peers.clone(), config.downgrade_check));
        }
    }
}
