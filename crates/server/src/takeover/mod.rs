//! Runs a member on the data directory of an etcd that has other members, until it may start.
//!
//! The member polls the others, and meanwhile answers their polls (`ports`). [`Takeover`] decides each step, and
//! [`Adoption`] carries it out. A step counts, and is reported to others, only when it is durable.

mod etcd_hash;
mod import;
mod ports;

pub(crate) use import::import;
pub(crate) use ports::Ports;

use crate::wait_log::log_wait;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorate_datadir::adopt::Adoption;
use quorate_member::peer::{TAKEOVER_PATH, post};
use quorate_net::tls::TlsDialer;
use quorate_proto::quoratepb::TakeoverReport;
use quorate_recovery_rules::peer_error::PeerError;
use quorate_recovery_rules::takeover::{Import, Step, Takeover};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// The pause between two polls of the same member. A takeover needs about seven rounds, and no write succeeds meanwhile.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after etcd has answered.
const ETCD_POLL_INTERVAL: Duration = Duration::from_millis(500);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

const WAITING: &str = "this member waits for the other members of its etcd cluster to change to Quorate";

/// Where a member gets its data from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It has imported its own files.
    Source,
    /// It receives a snapshot.
    Follower,
}

/// Waits, without a timeout, until this member's new files are committed. `lost` has the voters that the operator has given up.
pub(crate) async fn run(adoption: Adoption, lost: &[String], ports: Ports, dialer: &TlsDialer) -> anyhow::Result<Role> {
    let mut takeover = Takeover::new(adoption.member().clone(), adoption.earlier_vote()?);
    takeover.set_lost(lost);
    let takeover = Arc::new(Mutex::new(takeover));
    let server = ports.serve(&takeover);

    // `systemctl restart` must return, because the operator changes the next member only then.
    quorate_daemon::notify_ready();

    let polled = Notify::new();
    let cluster_id = adoption.member().cluster_id;
    let role = tokio::select! {
        role = carry_out(adoption, &takeover, &polled) => role,
        never = poll_peers(&takeover, dialer, &polled) => never,
        never = etcd_hash::ask_peers(&takeover, cluster_id, dialer, &polled) => never,
        never = log_wait(WAITING, Duration::ZERO, || takeover.lock().reason()) => never,
    };
    server.stop().await;
    quorate_daemon::notify_status("");
    role
}

async fn carry_out(mut adoption: Adoption, takeover: &Mutex<Takeover>, polled: &Notify) -> anyhow::Result<Role> {
    let (mut history, mut import_error) = (Arc::default(), None);
    loop {
        let step = takeover.lock().step();
        match step {
            Step::Wait => polled.notified().await,
            Step::Refuse(objection) => return Err(objection.into()),
            Step::Import => {
                // The member goes on answering polls and probes.
                let members = adoption.member().members.clone();
                let work = move || (import(&mut adoption, members).err(), adoption.summarize(), adoption);
                let summarized;
                (import_error, summarized, adoption) = spawn_blocking(work).await?;
                if let Some(error) = &import_error {
                    tracing::warn!(
                        error = format!("{error:#}"),
                        "the import has failed, so this member cannot be the source"
                    );
                }

                let (summary, records) = summarized?;
                history = Arc::new(records);
                takeover.lock().imported(if import_error.is_some() { Import::Failed } else { Import::Done }, summary);
            }
            Step::Hash(span) => {
                let history = Arc::clone(&history);
                let hash = spawn_blocking(move || history.hash(span.revision, span.compact_revision)).await?;
                takeover.lock().hashed(span, hash);
            }
            Step::Fail => return Err(import_error.expect("the import has failed")),
            Step::Vote(vote) => {
                adoption.vote(vote)?;
                takeover.lock().voted(vote);
                tracing::warn!(
                    "source-member-id" = format!("{:x}", vote.member_id),
                    "source-term" = vote.term,
                    "source-index" = vote.index,
                    "closed the data directory to etcd, and voted for the newest log"
                );
            }
            Step::TakeOver => {
                log_comparison(takeover);
                tracing::warn!("a majority has voted for this member's log; taking over the cluster from etcd");
                return adoption.commit().map(|()| Role::Source);
            }
            Step::Follow(members) => {
                log_comparison(takeover);
                adoption.prepare_empty(members)?;
                return adoption.commit().map(|()| Role::Follower);
            }
        }
    }
}

/// Leaves a record of the comparison, from which the operator learns of a diverged member.
fn log_comparison(takeover: &Mutex<Takeover>) {
    let findings = takeover.lock().findings();
    if !findings.is_empty() {
        tracing::warn!(findings, "compared the data with that of the other voters");
    }
}

/// Polls each member again and again. A member that hangs delays no request to another.
async fn poll_peers<Never>(takeover: &Mutex<Takeover>, dialer: &TlsDialer, polled: &Notify) -> Never {
    let poll_peer = async |index: usize, pause: Duration| {
        sleep(pause).await;
        let urls = takeover.lock().urls(index);
        (index, post::<TakeoverReport>(&urls, TAKEOVER_PATH, Vec::new(), dialer, ANSWER_TIMEOUT).await)
    };

    let mut requests = FuturesUnordered::new();
    loop {
        // Each known member has one request in flight, so the members beyond that number are new.
        let known = takeover.lock().peer_count();
        requests.extend((requests.len()..known).map(|index| poll_peer(index, Duration::ZERO)));
        let Some((index, reply)) = requests.next().await else { return std::future::pending().await };

        let is_etcd = matches!(reply, Err(PeerError::UnexpectedStatus(_)));
        requests.push(poll_peer(index, if is_etcd { ETCD_POLL_INTERVAL } else { POLL_INTERVAL }));
        takeover.lock().receive(index, reply);
        polled.notify_one();
    }
}
