//! Answers a member without data that asks to join. Every member describes its cluster, and the leader adds the new member.

use quorate_member::MemberHandle;
use quorate_member::peer::{Exposure, JoinHandler, Transport};
use quorate_member::{BOOTSTRAP_TERM, CallError};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::join_reply::State;
use quorate_proto::quoratepb::{JoinReply, JoinRequest, RunningCluster};
use quorate_server_config::{Config, InitialClusterState};
use quorate_store::error::Error;
use quorate_store::meta::admissions::Admission;
use quorate_store::meta::feature_level::FeatureLevel;
use quorate_store::meta::members::{JoinConflict, Membership, share_url};
use quorate_store::store::EMPTY_FINGERPRINT;
use std::sync::Arc;
use tokio::sync::Mutex;

/// Why a member does not add the sender. The sender logs the text under this member's name.
#[derive(Debug, thiserror::Error)]
enum AdmissionError {
    #[error(
        "it has data, but no leader: start the other members. If most of them or their data are gone for good, run `quorate recover`, \
         with --drill if this is a copy"
    )]
    NoLeader,
    #[error("it is a follower")]
    NotLeader,
    #[error(
        "it leads, but runs without --initial-cluster-state=auto: run `quorate ctl member allow {0}`, or use `quorate ctl member add`"
    )]
    NotAuto(String),
    #[error(
        "it leads, but has neither a secret --initial-cluster-token nor peer certificates that tell a member from a stranger: run \
         `quorate ctl member allow {0}`, or use `quorate ctl member add`"
    )]
    NoSecret(String),
    #[error(
        "the member {0} was removed from this cluster. Disable its service, or run `quorate ctl member allow {0}` to let it join again"
    )]
    Removed(String),
    /// The sender has only polled, and asks to be added once it knows that a cluster runs.
    #[error("it is the leader, and this member asks it to join next")]
    NotRequested,
    #[error("it is adding another member")]
    Busy,
    /// The sender's release does not understand the cluster's feature level.
    #[error("{}", .0.requirement())]
    OldRelease(FeatureLevel),
    #[error(
        "a recovery has given this member's vote to a replica. Run `quorate recover` to go back (docs/sites.md), or start it \
         with --quorate-replica. A copy for staging needs `quorate recover --drill`"
    )]
    VoteReassigned,
    #[error(transparent)]
    Conflict(#[from] JoinConflict),
    #[error("member {0:x} has this name and still answers: stop it, or give this member another --name")]
    PredecessorAlive(u64),
    #[error("another learner must be promoted or removed first (see `quorate ctl member list` and --max-learners)")]
    TooManyLearners,
    #[error(transparent)]
    Call(#[from] CallError),
}

struct Admitter {
    handle: MemberHandle,
    peers: Transport,
    /// Only a member that runs with `auto` itself adds a newcomer that no operator has allowed.
    is_auto: bool,
    requires_certificate: bool,
    learners_max: u32,
    has_new_data: bool,
    /// Held while a member is added.
    adding: Mutex<()>,
}

/// The peer port's service for members without data.
pub(crate) fn admission(config: &Config, handle: MemberHandle, peers: Transport) -> JoinHandler {
    let admitter = Arc::new(Admitter {
        handle,
        peers,
        is_auto: config.cluster.initial_cluster_state == InitialClusterState::Auto,
        requires_certificate: config.peers.requires_certificate(),
        learners_max: u32::try_from(config.cluster.max_learners).unwrap_or(u32::MAX),
        has_new_data: config.directories.is_new_data(),
        adding: Mutex::new(()),
    });
    Arc::new(move |sender, request| {
        let admitter = admitter.clone();
        Box::pin(async move {
            let state = Some(State::Running(admitter.answer(sender, &request).await));
            JoinReply { name: admitter.handle.identity().name.clone(), state }
        })
    })
}

impl Admitter {
    async fn answer(&self, sender: Member, request: &JoinRequest) -> RunningCluster {
        let is_allowed = self.handle.reader().cluster().admissions().of(&sender.name) == Admission::Allowed;
        let shares_token = self.peers.config().trust.token.is_proven(&sender, &request.proof);
        let (admitted_id, refusal) = match self.add(sender, request).await {
            Ok(id) => (id, String::new()),
            Err(refusal) => (0, refusal.to_string()),
        };

        let (identity, reader) = (self.handle.identity(), self.handle.reader());
        RunningCluster {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            members: reader.cluster().members(),
            heard: self.peers.seen_members(),
            // The status has the term 0 until the node has reported.
            is_unelected: self.handle.status().term == reader.cluster().timeline().first_term.max(BOOTSTRAP_TERM),
            has_initial_data: reader.cluster().fingerprint() > EMPTY_FINGERPRINT,
            admitted_id,
            refusal,
            is_allowed,
            shares_token,
            has_new_data: self.has_new_data,
        }
    }

    /// Adds the sender as a learner, and returns its new id.
    async fn add(&self, sender: Member, request: &JoinRequest) -> Result<u64, AdmissionError> {
        self.ensure_leads()?;
        if !request.wants_to_join && !request.wants_to_be_replica {
            return Err(AdmissionError::NotRequested);
        }

        let _adding = self.adding.try_lock().map_err(|_| AdmissionError::Busy)?;
        self.handle.read_barrier().await?;

        let (membership, cluster_level) =
            (self.handle.reader().cluster().membership(), self.handle.reader().cluster().feature_level());
        if FeatureLevel(request.level) < cluster_level {
            return Err(AdmissionError::OldRelease(cluster_level));
        }

        // A recovery gives votes to replicas, whose flags stay as they were.
        let keeps_recovered_vote =
            self.handle.reader().cluster().timeline().is_recovery && membership.voting_predecessor(&sender).is_some();
        let mut joiner = Member { is_replica: request.wants_to_be_replica && !keeps_recovered_vote, ..sender };

        // The joining process generates its id, so that a repeated request gets the same answer. A member that was added by
        // hand already has an id.
        while joiner.id == 0 || membership.is_removed(joiner.id) {
            joiner.id = joiner.id.wrapping_add(1);
        }
        let heard = self.peers.seen_members();
        let is_awaited = |member: &&Member| {
            (member.id == joiner.id || member.name.is_empty())
                && share_url(member, &joiner)
                && !heard.contains(&member.id)
                && (member.is_replica || !joiner.is_replica)
        };
        if let Some(awaited) = membership.iter().find(is_awaited) {
            return Ok(awaited.id);
        }

        match self.handle.reader().cluster().admissions().of(&joiner.name) {
            admission if admission.admits(self.is_auto && self.has_proof()) => {
                self.ensure_vote_not_reassigned(&joiner, &membership)?
            }
            Admission::Removed => return Err(AdmissionError::Removed(joiner.name)),
            _ if self.is_auto => return Err(AdmissionError::NoSecret(joiner.name)),
            _ => return Err(AdmissionError::NotAuto(joiner.name)),
        }

        let join_plan = membership.plan_join(&joiner, self.learners_max)?;
        if let Some(id) = join_plan.predecessors.iter().find(|&&id| self.is_reachable(id)) {
            return Err(AdmissionError::PredecessorAlive(*id));
        }

        for change in membership.abandoned_rejoins(|id| self.is_reachable(id)).into_iter().chain(join_plan.changes) {
            self.handle.propose(None, Operation::MemberChange(change)).await.map_err(|error| match error {
                CallError::Store(Error::TooManyLearners) => AdmissionError::TooManyLearners,
                error => error.into(),
            })?;
        }
        let predecessors: Vec<String> = join_plan.predecessors.iter().map(|id| format!("{id:x}")).collect();
        tracing::info!(
            name = joiner.name,
            "added-peer-id" = format!("{:x}", joiner.id),
            "replaced-peer-ids" = predecessors.join(","),
            "added a member that asked to join"
        );
        Ok(joiner.id)
    }

    /// Refuses a vote to a member of a lost site, because the quorum would then need both sites.
    fn ensure_vote_not_reassigned(&self, joiner: &Member, membership: &Membership) -> Result<(), AdmissionError> {
        let lost_voters = self.handle.reader().cluster().succession().lost_voters;
        let is_known = membership.iter().any(|member| member.name == joiner.name);
        if lost_voters.contains(&joiner.name) && !joiner.is_replica && !is_known {
            return Err(AdmissionError::VoteReassigned);
        }
        Ok(())
    }

    /// Returns whether every newcomer has shown a secret or a member's certificate. With a shared CA, a chosen token has let
    /// a client's certificate pass.
    fn has_proof(&self) -> bool {
        let trust = &self.peers.config().trust;
        let may_be_client = trust.token.is_secret() && trust.exposure() == Some(Exposure::SharedCa);
        trust.token.admits() || self.requires_certificate && !may_be_client
    }

    fn ensure_leads(&self) -> Result<(), AdmissionError> {
        let status = self.handle.status();
        if status.leader == 0 {
            Err(AdmissionError::NoLeader)
        } else if status.leader != status.id {
            Err(AdmissionError::NotLeader)
        } else {
            Ok(())
        }
    }

    fn is_reachable(&self, id: u64) -> bool {
        let is_connected =
            self.peers.link(id).is_some_and(|link| link.active_since().is_some() || link.was_seen_recently());
        id == self.handle.identity().member_id || is_connected
    }
}
