//! `--initial-cluster-state=auto`: a member without data asks the others whether to bootstrap a cluster or to join one.
//!
//! It asks all known members repeatedly, and answers their questions meanwhile (`waiting`). [`Census`] decides whether to
//! bootstrap. The leader of a running cluster adds the member under a new id (`admit`).

mod admit;
mod waiting;

pub(crate) use admit::admission;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use prost::Message;
use quorate_backup_uploader::holds_cluster;
use quorate_member::peer::{JOIN_PATH, Token, Trust, post};
use quorate_net::listen::Listener;
use quorate_net::thread::spawn_low_priority;
use quorate_net::tls::TlsDialer;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::{BackupManifest, JoinReply, JoinRequest};
use quorate_recovery_command::Desk;
use quorate_recovery_rules::DRILL_ADVICE;
use quorate_recovery_rules::census::{Census, FirstStart, Verdict};
use quorate_server_config::{Config, Finding};
use quorate_store::meta::feature_level::FeatureLevel;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Members that the flags do not name connect twice a second. A member listens for so long before it believes that there are none.
const LISTENING: Duration = Duration::from_secs(2);
/// The pause between two rounds of questions.
const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// How long a member may take to answer. A leader commits a change first.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// A member that bootstraps closes its port for a moment. Only so long a failure is silence.
const SILENCE: Duration = Duration::from_secs(1);
/// The pause before the backup is listed again.
const BACKUP_PAUSE: Duration = Duration::from_secs(5);
/// The least and the most time between two lines about the wait.
const LOG_PAUSE_MIN: Duration = Duration::from_secs(1);
const LOG_PAUSE_MAX: Duration = Duration::from_secs(30);

/// The ports on which a member answers while it waits.
pub(crate) struct Ports {
    pub(crate) peers: Vec<Listener>,
    pub(crate) metrics: Vec<Listener>,
    pub(crate) trust: Arc<Trust>,
    pub(crate) desk: Arc<Desk>,
}

/// Waits to join, for as long as that takes. `first` are the members of `--initial-cluster`, and `cluster_id` is their cluster's.
pub(crate) async fn find_place(
    config: &Config,
    first: Vec<Member>,
    cluster_id: u64,
    ports: Ports,
    dialer: &TlsDialer,
) -> FirstStart {
    let own = Member {
        id: rand::random(),
        name: config.cluster.name.clone(),
        peer_ur_ls: config.cluster.initial_advertise_peer_urls.clone(),
        ..Member::default()
    };
    let token = ports.trust.token.clone();
    let request = JoinRequest {
        proof: token.prove(&own),
        member: Some(own.clone()),
        level: FeatureLevel::NEWEST.0,
        emptiness: None,
        wants_place: false,
        wants_replica_place: config.cluster.is_replica,
    };
    // DNS records have no names, so each member has invented those of the others.
    let is_invented =
        |member: &Member| matches!(config.cluster.finding, Finding::Dns { .. }) && member.name != own.name;
    let known = first
        .iter()
        .cloned()
        .map(|member| if is_invented(&member) { Member { name: String::new(), ..member } } else { member });
    let known = known.collect();
    let mut census = Census::new(Member { is_replica: config.cluster.is_replica, ..own }, known, cluster_id);
    let replica = |(name, urls): (&String, &Vec<String>)| Member {
        name: name.clone(),
        peer_ur_ls: urls.clone(),
        ..Member::default()
    };
    census.learn(config.cluster.initial_replicas.iter().map(replica));
    let census = Arc::new(Mutex::new(census));

    let server = waiting::Server::start(ports, census.clone(), first);
    let place = tokio::select! {
        place = ask_all(&census, &request, dialer) => place,
        never = clear_founding(&census, &config.backup.to, cluster_id, token.hash()) => never,
        never = log_wait(&census) => never,
    };
    server.stop().await;
    quorate_daemon::notify_status("");
    place
}

/// Asks each member again and again. A member that hangs delays no question to another.
async fn ask_all(census: &Mutex<Census>, request: &JoinRequest, dialer: &TlsDialer) -> FirstStart {
    let ask_one = async |index: usize, pause: Duration| {
        sleep(pause).await;
        let (urls, request) = {
            let census = census.lock();
            let (emptiness, wants_place) = (census.offered_emptiness(), census.wants_place());
            (census.urls(index), JoinRequest { emptiness, wants_place, ..request.clone() })
        };
        let is_mutual = request.emptiness.is_some();

        let began = Instant::now();
        loop {
            let reply = post::<JoinReply>(&urls, JOIN_PATH, request.encode_to_vec(), dialer, ANSWER_TIMEOUT).await;
            if reply.is_ok() || began.elapsed() >= SILENCE {
                return (index, is_mutual, reply);
            }
            sleep(ROUND_PAUSE).await;
        }
    };

    let mut questions = FuturesUnordered::new();
    loop {
        let (verdict, known) = {
            let census = census.lock();
            (census.verdict(), census.others())
        };
        if let Verdict::Begin(place) = verdict {
            return place;
        }

        // Each member has one question under way, so those beyond their number are new.
        questions.extend((questions.len()..known).map(|index| ask_one(index, Duration::ZERO)));
        tokio::select! {
            Some((index, is_mutual, reply)) = questions.next() => {
                census.lock().hear_reply(index, is_mutual, reply);
                questions.push(ask_one(index, ROUND_PAUSE));
            }
            () = sleep(ROUND_PAUSE) => {}
        }
    }
}

/// Lets the census found a cluster once the time of listening is over and the backup is known not to hold this cluster.
async fn clear_founding(census: &Mutex<Census>, backup: &str, cluster_id: u64, token_hash: u64) -> FirstStart {
    let listened = Instant::now() + LISTENING;
    while let Some(objection) = backup_objection(backup, cluster_id, token_hash).await {
        census.lock().object(Some(objection));
        sleep(BACKUP_PAUSE).await;
    }

    tokio::time::sleep_until(listened).await;
    census.lock().object(None);
    std::future::pending().await
}

async fn backup_objection(place: &str, cluster_id: u64, token_hash: u64) -> Option<String> {
    let is_own =
        move |manifest: &BackupManifest| manifest.cluster_id == cluster_id || manifest.cluster_token_hash == token_hash;
    match backup_holds(place, is_own).await {
        Ok(false) => None,
        Ok(true) => Some(format!(
            "the backup in {place} holds this cluster's data. Run `quorate recover` to bring it back (docs/disaster-recovery.md). \
             {DRILL_ADVICE}. To begin empty, name another destination in --quorate-backup-to"
        )),
        Err(error) => {
            Some(format!("the backup in {place} may hold this cluster's data, and cannot be listed: {error}"))
        }
    }
}

async fn backup_holds(place: &str, is_own: impl Fn(&BackupManifest) -> bool + Send + 'static) -> Result<bool, String> {
    if place.is_empty() {
        return Ok(false);
    }

    let url = place.to_owned();
    let listing =
        spawn_low_priority("backup", move || holds_cluster(&url, is_own)).map_err(|error| error.to_string())?;
    listing.await.map_err(|error| error.to_string())?
}

/// Returns whether the backup shows that a single node with `--initial-cluster-state=new` is not new. A node that came from etcd
/// has that flag, and may have another cluster id than its flags give. One of several first members may just be late.
pub(crate) async fn has_lost_its_data(config: &Config) -> bool {
    if config.cluster.initial_cluster.len() != 1 {
        return false;
    }

    let (name, cluster_id) = (config.cluster.name.clone(), config.cluster.first_members().1);
    let token_hash = Token::new(&config.cluster.initial_cluster_token).hash();
    let is_own = move |manifest: &BackupManifest| {
        manifest.cluster_id == cluster_id || manifest.cluster_token_hash == token_hash && manifest.member_name == name
    };
    backup_holds(&config.backup.to, is_own).await.unwrap_or_else(|error| {
        tracing::warn!(
            error,
            "cannot see whether the backup holds this cluster's data; starting a new cluster, as the flags say"
        );
        false
    })
}

/// Logs what the member waits for: soon after it changes, and now and then.
async fn log_wait(census: &Mutex<Census>) -> FirstStart {
    let (mut logged, mut logged_at) = (String::new(), Instant::now());
    sleep(LISTENING).await;
    loop {
        sleep(LOG_PAUSE_MIN).await;
        let reason = census.lock().reason();
        if reason != logged || logged_at.elapsed() >= LOG_PAUSE_MAX {
            tracing::warn!(reason, "this member has no data, and waits for a place in its cluster");
            quorate_daemon::notify_status(&reason);
            (logged, logged_at) = (reason, Instant::now());
        }
    }
}
