//! Gathers the facts from which `quorate_recovery_rules::start` decides how a member starts: the peers' answers and the backup.
//!
//! A member without data meanwhile answers the other members (`waiting`), and the leader of a running cluster may add it (`admit`).

mod admit;
mod lost;
mod pages;
mod waiting;

pub(crate) use admit::admission;
pub(crate) use lost::call_lost_members;

use crate::wait_log::log_wait;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use prost::Message;
use quorate_backup::key::Key;
use quorate_backup::storage::StorageError;
use quorate_backup_storage::{DestinationClient, Purpose};
use quorate_member::peer::{JOIN_PATH, Token, Trust, post};
use quorate_net::listen::Listener;
use quorate_net::thread::spawn_low_priority;
use quorate_net::tls::TlsDialer;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{JoinReply, JoinRequest};
use quorate_recovery_command::RecoveryHandler;
use quorate_recovery_rules::backup_check::{BackupObjection, Owner, ensure_not_backed_up};
use quorate_recovery_rules::peer_error::PeerError;
use quorate_recovery_rules::start::{self, Facts, ForceRecord, HeldData, LocalData, Plan, Presence, Settings};
use quorate_server_config::{Config, DiscoveryMethod, InitialClusterState};
use quorate_store::meta::downgrade::MinorVersion;
use quorate_store::meta::feature_level::FeatureLevel;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

/// Members that the flags do not name connect twice a second. A member listens for so long before it believes that there are none.
const LISTEN_PERIOD: Duration = Duration::from_secs(1);
/// With `auto`, a member listens for longer, because it may also join a cluster that its flags do not name.
const AUTO_LISTEN_PERIOD: Duration = Duration::from_secs(2);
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

/// Opens the ports of a member without data.
pub(crate) trait PortOpener {
    /// Opens those on which it answers while it waits.
    fn open(&self) -> anyhow::Result<Ports>;
    /// Lets clients queue for the first leader. Some installations start the next member only once that port is open, as etcd's is.
    fn queue_clients(&self);
}

/// The ports on which a member answers while it waits.
pub(crate) struct Ports {
    pub(crate) peers: Vec<Listener>,
    pub(crate) metrics: Vec<Listener>,
    pub(crate) trust: Arc<Trust>,
    pub(crate) recovery_handler: Arc<RecoveryHandler>,
}

/// Returns the plan of a member without data, and waits for it without a timeout. `config` has the discovered members, and `token`
/// is `--initial-cluster-token`.
pub(crate) async fn plan_without_data(
    config: &Config,
    token: &str,
    local: LocalData,
    ports: &dyn PortOpener,
    dialer: &TlsDialer,
) -> anyhow::Result<Plan> {
    let (settings, token, url) = (settings(config), Token::new(token), &config.backup.to);
    let own = Member { is_replica: false, ..settings.own.clone() };
    let request = JoinRequest {
        proof: token.prove(&own),
        member: Some(own),
        level: FeatureLevel::NEWEST.0,
        wants_to_be_replica: config.cluster.is_replica,
        ..JoinRequest::default()
    };
    let owner = Owner {
        cluster_id: settings.cluster_id,
        token_hash: token.hash(),
        names: (settings.state != InitialClusterState::Auto)
            .then(|| config.cluster.initial_cluster.keys().cloned().collect()),
        key_id: config.backup.key()?.as_ref().map(Key::id),
    };

    let mut facts =
        Facts::new(settings, local, (!url.is_empty()).then(|| BackupObjection::Pending { url: url.clone() }));
    facts.add_peers(config.cluster.initial_replicas.iter().map(|(name, urls)| Member {
        name: name.clone(),
        peer_urls: urls.clone(),
        ..Member::default()
    }));
    // No other machine can know the default peer URL.
    if config.cluster.explicit_peer_urls.is_empty() && facts.peer_count() == 0 && !facts.joins_by_itself() {
        facts.end_listening();
    }
    let plan = start::plan(&facts);
    if plan != Plan::Wait {
        return Ok(plan);
    }

    let (facts, listed) = (Arc::new(Mutex::new(facts)), config.cluster.initial_members().0);
    let server = waiting::Server::start(ports.open()?, facts.clone(), listed.clone());
    let poll = Poll { facts: &facts, request: Some(request), listed, dialer, changed: Notify::new() };
    let began = Instant::now();
    let plan = tokio::select! {
        plan = poll.until_planned(|| ports.queue_clients()) => plan,
        never = poll.watch_backup(url, owner) => never,
        never = log_wait(WAITING, AUTO_LISTEN_PERIOD, || start::wait_reason(&facts.lock())) => never,
    };
    server.stop().await;
    // A short wait has set no status.
    if began.elapsed() > AUTO_LISTEN_PERIOD {
        quorate_daemon::notify_status("");
    }
    Ok(plan)
}

/// Returns whether a member with data removes all other members. It asks them only if it has `--force-new-cluster`.
pub(crate) async fn must_force(config: &Config, held: HeldData, dialer: &TlsDialer) -> anyhow::Result<bool> {
    // Only a first start needs the advertised URLs, so they may be missing or outdated.
    let mut settings = settings(config);
    let (advertised, listening) = (&config.cluster.explicit_peer_urls, &config.peers.listen_urls);
    let listening = listening.iter().map(|address| format!("{}://{}:{}", address.scheme, address.host, address.port));
    settings.own.peer_urls = advertised.iter().cloned().chain(listening.filter(|_| !advertised.is_empty())).collect();

    let facts = Mutex::new(Facts::new(settings, LocalData::Held(held), None));
    let poll = Poll { facts: &facts, request: None, listed: Vec::new(), dialer, changed: Notify::new() };
    match poll.until_planned(|| {}).await {
        Plan::Refuse(refusal) => {
            config.directories.set_force_record(Some(ForceRecord::Refused))?;
            Err(refusal.into())
        }
        Plan::ResumeUnforced => {
            tracing::error!(
                advice = "remove the flag. If the other members are lost for good, delete the file member/forced in the data \
                          directory, and start again",
                "ignored --force-new-cluster, which is left from before the other members joined"
            );
            Ok(false)
        }
        plan => Ok(plan == Plan::ForceNewCluster),
    }
}

fn settings(config: &Config) -> Settings {
    let cluster = &config.cluster;
    let (mut initial_members, cluster_id) = cluster.initial_members();
    // DNS records have no names, so each member has invented those of the others.
    if matches!(cluster.discovery, DiscoveryMethod::Dns { .. }) {
        initial_members.iter_mut().filter(|member| member.name != cluster.name).for_each(|member| member.name.clear());
    }

    Settings {
        own: Member {
            id: rand::random(),
            name: cluster.name.clone(),
            peer_urls: cluster.initial_advertise_peer_urls.clone(),
            is_replica: cluster.is_replica,
            ..Member::default()
        },
        state: cluster.initial_cluster_state,
        force_new_cluster: cluster.force_new_cluster,
        initial_members,
        cluster_id,
        learners_max: cluster.max_learners,
        version: MinorVersion::parse(quorate_net::version::reported()),
    }
}

/// Keeps the facts up to date.
struct Poll<'a> {
    facts: &'a Mutex<Facts>,
    /// A member that has data sends no join request.
    request: Option<JoinRequest>,
    /// The members of `--initial-cluster`.
    listed: Vec<Member>,
    dialer: &'a TlsDialer,
    /// Signals the result of a check of the backup.
    changed: Notify,
}

impl Poll<'_> {
    /// Polls each member until there is a plan. A member that hangs delays no request to another.
    async fn until_planned(&self, while_awaiting_quorum: impl Fn()) -> Plan {
        let period = if self.facts.lock().joins_by_itself() { AUTO_LISTEN_PERIOD } else { LISTEN_PERIOD };
        let listened = Instant::now() + period;
        let poll_peer = async |index: usize, pause: Duration| {
            sleep(pause).await;
            self.ask(index).await;
            index
        };

        let mut requests = FuturesUnordered::new();
        loop {
            let (plan, known) = {
                let mut facts = self.facts.lock();
                if Instant::now() >= listened {
                    facts.end_listening();
                }
                if start::awaits_quorum(&facts) {
                    while_awaiting_quorum();
                }
                (start::plan(&facts), facts.peer_count())
            };
            if plan != Plan::Wait {
                return plan;
            }

            // Each known member has one request in flight, so the members beyond that number are new.
            requests.extend((requests.len()..known).map(|index| poll_peer(index, Duration::ZERO)));
            tokio::select! {
                Some(index) = requests.next() => requests.push(poll_peer(index, POLL_INTERVAL)),
                () = self.changed.notified() => {}
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }

    /// Asks one peer, and records its answers together.
    async fn ask(&self, index: usize) {
        let (urls, joins_by_itself) = {
            let facts = self.facts.lock();
            (facts.urls(index), facts.joins_by_itself())
        };
        let presence =
            if joins_by_itself { None } else { Some(pages::presence(&urls, &self.listed, self.dialer).await) };

        let (is_mutual, reply) = match (&self.request, &presence) {
            (Some(request), None | Some(Presence::Running(_) | Presence::NoCluster)) => {
                let request = {
                    let facts = self.facts.lock();
                    let (emptiness, wants_to_join) = (facts.outgoing_empty_report(), facts.wants_to_join());
                    JoinRequest { emptiness, wants_to_join, is_question: !joins_by_itself, ..request.clone() }
                };
                (request.emptiness.is_some(), self.send(&urls, &request).await)
            }
            _ => (false, Err(PeerError::Unreachable("not asked".to_owned()))),
        };

        let mut facts = self.facts.lock();
        facts.receive_reply(index, is_mutual, reply);
        presence.into_iter().for_each(|presence| facts.receive_presence(index, presence));
    }

    async fn send(&self, urls: &[String], request: &JoinRequest) -> Result<JoinReply, PeerError> {
        let began = Instant::now();
        loop {
            let reply = post(urls, JOIN_PATH, request.encode_to_vec(), self.dialer, ANSWER_TIMEOUT).await;
            if reply.is_ok() || request.is_question || began.elapsed() >= RETRY_WINDOW {
                return reply;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Lists the backup until it is known not to hold this cluster. Never returns.
    async fn watch_backup(&self, url: &str, owner: Owner) -> Plan {
        // A listing that hangs is awaited instead of repeated, since each attempt would leave a thread behind.
        while !url.is_empty() {
            let objection = check_backup(url, owner.clone()).await.err();
            self.facts.lock().set_backup(objection.clone());
            self.changed.notify_one();
            if objection.is_none() {
                break;
            }
            sleep(BACKUP_PAUSE).await;
        }
        std::future::pending().await
    }
}

/// Checks on another thread that the backup does not hold this cluster.
async fn check_backup(url: &str, owner: Owner) -> Result<(), BackupObjection> {
    let failed = |reason| BackupObjection::Unlisted { url: url.to_owned(), error: StorageError::Unavailable(reason) };
    let url = url.to_owned();
    let check = move || {
        ensure_not_backed_up(&DestinationClient::new(&url, Purpose::Upload), &url, |manifest| owner.owns(manifest))
    };
    let check = spawn_low_priority("backup", check).map_err(|error| failed(error.to_string()))?;
    check.await.map_err(|error| failed(error.to_string()))?
}
