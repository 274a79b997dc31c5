//! The lifecycle of a member, from its start to its shutdown.
//!
//! The server stops a member in steps, because its own work lies between them: [`RunningMember::begin_stop`],
//! [`RunningMember::transfer_leadership`], [`RunningMember::refuse_callers`] and [`RunningMember::stop`].

mod start;

use crate::handle::MemberHandle;
use crate::lag::Lag;
use crate::mailbox::Mailbox;
use crate::membership::log_own_removal;
use crate::peer::Transport;
use crate::shutdown::die;
use crate::tasks::queue::Sender;
use crate::threads::disk::DiskTask;
use crate::time_marks;
use crate::waiting::Waiting;
use quorate_consensus::api::Input;
use quorate_proto::etcdserverpb::Member;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// How long a leader that stops waits for its successor.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_millis(600);
/// How often a leader that stops checks whether another voter is still connected.
const CONNECTED_INTERVAL: Duration = Duration::from_millis(10);
/// The most election timeouts for which a removed member keeps voting.
const REMOVED_ELECTIONS_MAX: u32 = 3;

/// A member whose threads run.
pub struct RunningMember {
    handle: MemberHandle,
    peers: Transport,
    lag: Arc<Lag>,
    mailbox: Arc<Mailbox>,
    waiting: Arc<Waiting>,
    disk: Sender<DiskTask>,
    threads: Vec<JoinHandle<()>>,
    /// The task that keeps the cluster's version up to date.
    version_task: tokio::task::JoinHandle<()>,
    election_timeout: Duration,
}

/// Keeps entries in the write-ahead log that the member itself does not need, for the continuous backup.
pub struct LogHold(Sender<DiskTask>);

impl LogHold {
    /// Keeps the entries from the index `from` on, up to a size of `bytes_max`.
    pub fn set(&self, from: u64, bytes_max: u64) {
        // The queue is closed only when the member stops.
        let _ = self.0.force_send(DiskTask::Hold { from, bytes_max });
    }
}

impl RunningMember {
    /// Returns the handle through which requests read and propose.
    pub fn handle(&self) -> &MemberHandle {
        &self.handle
    }

    /// Returns the connections to the other members.
    pub fn peers(&self) -> &Transport {
        &self.peers
    }

    /// Returns the measure of a replica's lag.
    pub fn lag(&self) -> &Arc<Lag> {
        &self.lag
    }

    /// Returns a handle with which the backup keeps entries in the write-ahead log.
    pub fn log_hold(&self) -> LogHold {
        LogHold(self.disk.clone())
    }

    /// Returns when the cluster has removed this member.
    pub async fn removed(&self) {
        self.peers.config().removal.confirmed().await;
        log_own_removal();
    }

    /// Returns when a recovery is found to have replaced this member's cluster. The member then has no connections any more, so that
    /// members that return together form no second cluster.
    pub async fn superseded(&self) {
        self.peers.config().removal.superseded().await;
        self.peers.stop();
        self.mailbox.post(Input::Superseded);
        tracing::error!(
            advice = "to have it join the recovered cluster, run `quorate recover` on this machine. If that recovery was a mistake, \
                      such as a copy that was made without --drill, run `quorate recover --undo` (docs/disaster-recovery.md). If no recovery \
                      was made, this member has lost its data: move its new data directory aside, and run `quorate ctl member replace`",
            "a recovery has replaced this member's cluster; it keeps its data, and serves nobody"
        );
    }

    /// Waits until a quorum has applied this member's removal, because the others may need its vote until then.
    pub async fn await_removal_by_quorum(&self) {
        let voters = self.other_voters();
        let confirmed = self.peers.config().removal.confirmed_by_quorum(&voters);
        let _ = timeout(REMOVED_ELECTIONS_MAX * self.election_timeout, confirmed).await;
    }

    /// Writes the time of the last changes into the log, while this member may still lead.
    pub async fn begin_stop(&self) {
        self.version_task.abort();
        time_marks::propose_last_mark(&self.handle).await;
    }

    /// Transfers the leadership if this member has it, and waits a short time for the successor.
    pub async fn transfer_leadership(&self) {
        let status = self.handle.status();
        if status.leader != status.id || status.sole_voter {
            return;
        }

        self.mailbox.post(Input::TransferLeader { to: 0 });
        let member_id = format!("{:x}", status.id);
        tracing::info!("local-member-id" = member_id, "leadership transfer starting");

        let mut newest = self.handle.subscribe_status();
        let transferred = newest.wait_for(|status| status.leader != status.id && status.leader != 0);
        tokio::select! {
            _ = transferred => tracing::info!("local-member-id" = member_id, "leadership transfer finished"),
            () = self.no_voter_connected() => tracing::info!("skipped leadership transfer: no other voter is connected"),
            () = sleep(LEADER_TRANSFER_TIMEOUT) => {
                let error = "nobody took over in time";
                tracing::warn!("local-member-id" = member_id, error, "leadership transfer failed");
            }
        }
    }

    /// Fails the callers that still wait, and every later command.
    pub fn refuse_callers(&self) {
        self.waiting.stop();
    }

    /// Ends the threads after a last checkpoint. If that takes until the deadline, the process exits without it.
    pub async fn stop(self, deadline: Instant) {
        self.mailbox.stop();
        // The threads wait for the directory, and the caller reports why nothing is saved.
        if self.handle.is_displaced() {
            return;
        }

        let threads = self.threads;
        let joined = tokio::task::spawn_blocking(move || threads.into_iter().all(|thread| thread.join().is_ok()));
        match timeout(deadline.saturating_duration_since(Instant::now()), joined).await {
            Ok(Ok(true)) => self.peers.stop(),
            Ok(_) => die("a thread exited abnormally", &"see above"),
            Err(_) if self.handle.is_displaced() => {}
            Err(_) => {
                tracing::warn!("saving the store takes too long: nothing is lost, but the next start takes longer");
                std::process::exit(0);
            }
        }
    }

    fn other_voters(&self) -> Vec<u64> {
        let own_id = self.handle.identity().member_id;
        let is_other_voter = |member: &&Member| member.id != own_id && !member.is_learner;
        self.handle.reader().cluster().members().iter().filter(is_other_voter).map(|member| member.id).collect()
    }

    /// Returns when this member is connected to no other voter, as happens when all members stop together.
    async fn no_voter_connected(&self) {
        let others = self.other_voters();
        while others.iter().any(|&id| self.peers.active_since(id).is_some()) {
            sleep(CONNECTED_INTERVAL).await;
        }
    }
}
