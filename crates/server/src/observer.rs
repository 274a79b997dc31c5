//! Observes the cluster's health for the dashboard: this member directly, and the others at their peer ports.
//!
//! A browser may reach only one member, as behind a load balancer. The crate `health` judges the observations.

use crate::metrics_page;
use crate::state::ServerState;
use futures::future::{join, join_all};
use quorate_api_core::WriteBlocker;
use quorate_api_v3::maintenance::{shown_size, status_errors};
use quorate_health::{Backup, Cluster, Figures, Member, PAUSE_LEASES, Report, State};
use quorate_member::peer::{HealthService, Impairment, PeerHealth, peer_health};
use quorate_proto::etcdserverpb as pb;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;
use tokio::time::timeout;

/// A member has failed its check if a linearizable read takes longer. It outlasts an ordinary election.
const READ_TIMEOUT: Duration = Duration::from_millis(2_500);
/// The time in which another member must answer. The dashboard waits for 5 s.
const PEER_TIMEOUT: Duration = Duration::from_millis(3_500);
/// An observation serves further requests for this time.
const REUSE: Duration = Duration::from_millis(200);

/// Returns the handler with which this member answers the others.
pub(crate) fn service(server: Arc<ServerState>) -> HealthService {
    Arc::new(move || {
        let server = server.clone();
        Box::pin(async move { serde_json::to_vec(&check_self(&server).await).expect("all keys are texts") })
    })
}

/// Returns a current observation. Its details are for root only. It has no limits, because each user sees other ones.
pub(crate) async fn observe(server: &ServerState) -> Cluster {
    // Requests share an observation, so that clients cannot use up the connections of the other members' peer ports.
    static LAST: Mutex<Option<(Instant, Cluster)>> = Mutex::const_new(None);

    let asked = Instant::now();
    let mut last = LAST.lock().await;
    match &*last {
        Some((finished, cluster)) if *finished + REUSE > asked => cluster.clone(),
        _ => {
            let cluster = gather(server).await;
            last.insert((Instant::now(), cluster)).1.clone()
        }
    }
}

async fn gather(server: &ServerState) -> Cluster {
    let (handle, reader) = (&server.handle, server.handle.reader());
    let listed = reader.cluster().members();
    let checks = join_all(listed.iter().map(|entry| check(server, entry)));
    let (members, pauses_s) = join(checks, join_all(PAUSE_LEASES.map(|id| pause_s(server, id)))).await;

    // Without a quorum, this member's view of the backup may be stale, and `ctl backup status` has no answer either.
    let own = members.iter().find(|member| member.id == handle.identity().member_id);
    let is_current = own.is_some_and(|own| own.state != State::NoRead);
    let backup = is_current.then(|| {
        let view = reader.backup();
        let health = handle.backup_health(&view);
        let series = view.state.series.unwrap_or_default();
        Backup { series, problem: health.problem.unwrap_or_default(), warnings: health.warnings }
    });

    Cluster {
        members,
        listed,
        id: server.cluster_name(),
        backup,
        limits: Vec::new(),
        pauses_s: pauses_s.try_into().unwrap_or_default(),
        now_s: handle.unix_s(),
    }
}

/// Returns the remaining time of a lease that pauses locks, or 0.
async fn pause_s(server: &ServerState, id: i64) -> i64 {
    if server.handle.reader().leases().ttl(id).is_none() {
        return 0;
    }
    match timeout(READ_TIMEOUT, server.handle.lease_remaining(id)).await {
        Ok(Ok(Some(remaining_ms))) => (remaining_ms / 1_000) as i64,
        _ => 0,
    }
}

async fn check(server: &ServerState, entry: &pb::Member) -> Member {
    let (state, report) = if entry.id == server.handle.identity().member_id {
        check_self(server).await
    } else if entry.client_urls.is_empty() {
        (State::NotStarted, None)
    } else {
        match peer_health(&server.peers, entry, PEER_TIMEOUT).await {
            PeerHealth::Disconnected => (State::Unreachable, None),
            PeerHealth::Silent => (State::NotResponding, None),
            PeerHealth::Brief(Some(impairment)) => (State::Withdrawn(impairment.name().to_owned()), None),
            PeerHealth::Brief(None) => (State::Connected, None),
            PeerHealth::Full(reply) => serde_json::from_slice(&reply).unwrap_or((State::Connected, None)),
        }
    };
    Member::listed(entry, state, report)
}

/// Makes the checks that `ctl health` makes at this member's client port.
async fn check_self(server: &ServerState) -> (State, Option<Report>) {
    let handle = &server.handle;
    if server.withdrawal.reason().is_some() {
        let reason = Impairment::of(server.peers.config()).map_or("withdrawn", Impairment::name);
        return (State::Withdrawn(reason.to_owned()), None);
    }
    if !*server.readiness.borrow() {
        return (State::Withdrawn("starting".to_owned()), None);
    }

    let status = handle.status();
    let takes_reads = !status.is_learner || status.is_replica;
    let has_read = takes_reads && matches!(timeout(READ_TIMEOUT, handle.read_barrier()).await, Ok(Ok(())));
    let blockers = server.api.write_blockers();
    let state = if !has_read {
        State::NoRead
    } else if blockers.iter().any(|blocker| matches!(blocker, WriteBlocker::Alarm(_))) {
        State::Alarm
    } else if blockers.iter().any(|blocker| matches!(blocker, WriteBlocker::Stall | WriteBlocker::Refusal(_))) {
        State::NoWrite
    } else {
        State::Serving
    };

    let report = Report {
        leader: handle.status().leader,
        errors: status_errors(&server.api),
        used_bytes: shown_size(handle.reader().stats().live_bytes) as i64,
        quota_bytes: handle.limits().quota.reported_bytes(),
        is_etcd: false,
        warnings: server.api.warnings(),
        settings: server.compared_settings(),
        figures: Figures::read(&metrics_page::page(server, true)),
    };
    (state, Some(report))
}
