//! `--initial-cluster-state=auto`: a member without data asks the others whether to bootstrap a cluster or to join one.
//!
//! The member polls all known members, and meanwhile answers their requests (`waiting`). [`BootstrapPoll`] decides whether to
//! bootstrap. The leader of a running cluster adds the member under a new id (`admit`).

mod admit;
mod waiting;

pub(crate) use admit::admission;

use crate::wait_log::log_wait;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use prost::Message;
use quorate_backup::storage::StorageError;
use quorate_backup_storage::{DestinationClient, Purpose};
use quorate_member::peer::{JOIN_PATH, Token, Trust, post};
use quorate_net::listen::Listener;
use quorate_net::thread::spawn_low_priority;
use quorate_net::tls::TlsDialer;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{BackupManifest, JoinReply, JoinRequest};
use quorate_recovery_command::RecoveryHandler;
use quorate_recovery_rules::backup_check::{BackupObjection, ensure_not_backed_up};
use quorate_recovery_rules::bootstrap::{BootstrapDecision, BootstrapPoll, FirstStart};
use quorate_server_config::{Config, DiscoveryMethod};
use quorate_store::meta::feature_level::FeatureLevel;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// Members that the flags do not name connect twice a second. A member listens for so long before it believes that there are none.
const LISTEN_PERIOD: Duration = Duration::from_secs(2);
/// The pause between two requests to the same member.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a member may take to answer. A leader commits a change first.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a failed request is retried before the member counts as unreachable. A member that bootstraps closes its port
/// briefly.
const RETRY_WINDOW: Duration = Duration::from_secs(1);
/// The pause before the backup is listed again.
const BACKUP_PAUSE: Duration = Duration::from_secs(5);

const WAITING: &str = "this member has no data, and waits for a place in its cluster";

/// The ports on which a member answers while it waits.
pub(crate) struct Ports {
    pub(crate) peers: Vec<Listener>,
    pub(crate) metrics: Vec<Listener>,
    pub(crate) trust: Arc<Trust>,
    pub(crate) recovery_handler: Arc<RecoveryHandler>,
}

/// Waits until this member may bootstrap or has been added, without a timeout. `initial_members` are those of
/// `--initial-cluster`, and `cluster_id` follows from them.
pub(crate) async fn bootstrap_or_join(
    config: &Config,
    initial_members: Vec<Member>,
    cluster_id: u64,
    ports: Ports,
    dialer: &TlsDialer,
) -> FirstStart {
    let own = Member {
        id: rand::random(),
        name: config.cluster.name.clone(),
        peer_urls: config.cluster.initial_advertise_peer_urls.clone(),
        ..Member::default()
    };
    let token = ports.trust.token.clone();
    let request = JoinRequest {
        proof: token.prove(&own),
        member: Some(own.clone()),
        level: FeatureLevel::NEWEST.0,
        emptiness: None,
        wants_to_join: false,
        wants_to_be_replica: config.cluster.is_replica,
    };
    // DNS records have no names, so each member has invented those of the others.
    let is_invented =
        |member: &Member| matches!(config.cluster.discovery, DiscoveryMethod::Dns { .. }) && member.name != own.name;
    let known = initial_members
        .iter()
        .cloned()
        .map(|member| if is_invented(&member) { Member { name: String::new(), ..member } } else { member });
    let known = known.collect();
    let mut poll = BootstrapPoll::new(Member { is_replica: config.cluster.is_replica, ..own }, known, cluster_id);
    let replica = |(name, urls): (&String, &Vec<String>)| Member {
        name: name.clone(),
        peer_urls: urls.clone(),
        ..Member::default()
    };
    poll.add_peers(config.cluster.initial_replicas.iter().map(replica));
    let poll = Arc::new(Mutex::new(poll));

    let server = waiting::Server::start(ports, poll.clone(), initial_members);
    let first_start = tokio::select! {
        first_start = poll_peers(&poll, &request, dialer) => first_start,
        never = lift_objection(&poll, &config.backup.to, cluster_id, token.hash()) => never,
        never = log_wait(WAITING, LISTEN_PERIOD, || poll.lock().reason()) => never,
    };
    server.stop().await;
    quorate_daemon::notify_status("");
    first_start
}

/// Polls each member until there is a decision. A member that hangs delays no request to another.
async fn poll_peers(poll: &Mutex<BootstrapPoll>, request: &JoinRequest, dialer: &TlsDialer) -> FirstStart {
    let poll_peer = async |index: usize, pause: Duration| {
        sleep(pause).await;
        let (urls, request) = {
            let poll = poll.lock();
            let (emptiness, wants_to_join) = (poll.outgoing_empty_report(), poll.wants_to_join());
            (poll.urls(index), JoinRequest { emptiness, wants_to_join, ..request.clone() })
        };
        let is_mutual = request.emptiness.is_some();

        let began = Instant::now();
        loop {
            let reply = post::<JoinReply>(&urls, JOIN_PATH, request.encode_to_vec(), dialer, ANSWER_TIMEOUT).await;
            if reply.is_ok() || began.elapsed() >= RETRY_WINDOW {
                return (index, is_mutual, reply);
            }
            sleep(POLL_INTERVAL).await;
        }
    };

    let mut requests = FuturesUnordered::new();
    loop {
        let (decision, known) = {
            let poll = poll.lock();
            (poll.decision(), poll.peer_count())
        };
        if let BootstrapDecision::Begin(first_start) = decision {
            return first_start;
        }

        // Each known member has one request in flight, so the members beyond that number are new.
        requests.extend((requests.len()..known).map(|index| poll_peer(index, Duration::ZERO)));
        tokio::select! {
            Some((index, is_mutual, reply)) = requests.next() => {
                poll.lock().receive_reply(index, is_mutual, reply);
                requests.push(poll_peer(index, POLL_INTERVAL));
            }
            () = sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Allows a bootstrap once the listening period is over and the backup is known not to hold this cluster. Never returns.
async fn lift_objection(poll: &Mutex<BootstrapPoll>, backup: &str, cluster_id: u64, token_hash: u64) -> FirstStart {
    let listened = Instant::now() + LISTEN_PERIOD;
    let is_own =
        move |manifest: &BackupManifest| manifest.cluster_id == cluster_id || manifest.cluster_token_hash == token_hash;
    loop {
        // A listing that hangs is awaited instead of repeated, since each attempt would leave a thread behind.
        let mut check = std::pin::pin!(check_backup(backup, Purpose::Upload, is_own));
        let checked = match timeout_at(Instant::now() + BACKUP_PAUSE, &mut check).await {
            Ok(checked) => checked,
            Err(_) => {
                poll.lock().set_objection(Some(BackupObjection::Pending { url: backup.to_owned() }.to_string()));
                check.await
            }
        };

        let Err(objection) = checked else { break };
        poll.lock().set_objection(Some(objection.to_string()));
        sleep(BACKUP_PAUSE).await;
    }

    tokio::time::sleep_until(listened).await;
    poll.lock().set_objection(None);
    std::future::pending().await
}

/// Checks on another thread that the backup, if there is one, does not hold this cluster.
async fn check_backup(
    url: &str,
    purpose: Purpose,
    is_own: impl Fn(&BackupManifest) -> bool + Send + 'static,
) -> Result<(), BackupObjection> {
    if url.is_empty() {
        return Ok(());
    }

    let failed = |reason| BackupObjection::Unlisted { url: url.to_owned(), error: StorageError::Unavailable(reason) };
    let url = url.to_owned();
    let check = move || ensure_not_backed_up(&DestinationClient::new(&url, purpose), &url, is_own);
    let check = spawn_low_priority("backup", check).map_err(|error| failed(error.to_string()))?;
    check.await.map_err(|error| failed(error.to_string()))?
}

/// Returns whether a single node with `--initial-cluster-state=new` may not be new, because the backup holds its cluster or cannot
/// be listed. A node that came from etcd has that flag, and may have another cluster id than its flags give. One of several first
/// members may just be late.
pub(crate) async fn may_have_lost_its_data(config: &Config) -> bool {
    if config.cluster.initial_cluster.len() != 1 {
        return false;
    }

    let (name, cluster_id) = (config.cluster.name.clone(), config.cluster.initial_members().1);
    let token_hash = Token::new(&config.cluster.initial_cluster_token).hash();
    let is_own = move |manifest: &BackupManifest| {
        manifest.cluster_id == cluster_id || manifest.cluster_token_hash == token_hash && manifest.member_name == name
    };
    check_backup(&config.backup.to, Purpose::Inspect, is_own).await.is_err()
}
