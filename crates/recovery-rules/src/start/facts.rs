//! Collects what a starting member learns about its peers and its backup, and answers the peers that start too.
//!
//! The report of a member that stops answering is discarded, because that member may have been stopped to get its disk back or
//! a restored directory.
//!
//! A report of having no data counts only if it is mutual. So when one member bootstraps, all others already have its report.

use super::cluster::Presence;
use super::{InitialClusterState, LocalData, Settings};
use crate::backup_check::BackupObjection;
use crate::peer_error::PeerError;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::join_reply::State;
use quorate_proto::quoratepb::{EmptyReport, JoinReply, RunningCluster};
use quorate_store::meta::members::share_url;

/// The maximum number of peers that are polled. A member that knows of so many never bootstraps.
pub(super) const PEERS_MAX: usize = 64;

const NO_INITIAL_MEMBER: &str =
    "it has --quorate-replica: take it out of --initial-cluster until the cluster is bootstrapped";

/// Why a peer does not count as having no data.
#[derive(Debug, thiserror::Error)]
pub(super) enum NoReport {
    /// The first request has not returned.
    #[error("no answer yet")]
    NotPolled,
    /// The reply has a state that this release does not know.
    #[error("its answer is not understood")]
    UnknownState,
    /// The reply lists the polled peer among the others.
    #[error("another member answers at this URL")]
    WrongMember,
    /// The peer has no data, but has not received this member's report.
    #[error("it has no data either")]
    NotMutual,
    /// The peer would bootstrap a cluster with another id.
    #[error("it has no data either, but another --initial-cluster or --initial-cluster-token")]
    OtherCluster,
    /// The request failed.
    #[error(transparent)]
    Failed(PeerError),
    /// The reply comes from a member with this unexpected name.
    #[error("the member there is named {0:?}")]
    OtherName(String),
    /// The peer has an objection to bootstrapping. The text is that peer's.
    #[error("it has no data either, and waits: {0}")]
    Waiting(String),
}

/// The latest known state of a peer.
pub(super) enum PeerStatus {
    /// There is no usable report, for this reason.
    Unknown(NoReport),
    Empty,
    /// The peer is an initial member that has started, and has seen no election.
    Unelected {
        has_initial_data: bool,
    },
    Running(RunningCluster),
}

pub(super) struct Peer {
    /// The id is 0 unless the peer is an initial member, or is in the member list of this member's data. The name is empty if it
    /// is not known.
    pub(super) member: Member,
    /// The peer's reply to a join request.
    pub(super) status: PeerStatus,
    pub(super) presence: Presence,
}

/// Everything from which [`super::plan`] decides.
pub struct Facts {
    pub(super) settings: Settings,
    pub(super) local: LocalData,
    pub(super) peers: Vec<Peer>,
    /// Why the backup forbids a bootstrap.
    pub(super) backup: Option<BackupObjection>,
    /// Whether the members that the settings do not name had the time to connect.
    pub(super) has_listened: bool,
    /// Whether a running cluster has reported that this member may join it without `auto`.
    is_allowed: bool,
    /// The reply of a leader that has added this member.
    pub(super) admission: Option<RunningCluster>,
}

impl Facts {
    /// The facts before any peer has answered. `backup` is `None` only if the member has no backup destination.
    pub fn new(settings: Settings, local: LocalData, backup: Option<BackupObjection>) -> Self {
        let peers = match &local {
            LocalData::Held(held) if held.members.len() > 1 => held.members.clone(),
            LocalData::Held(_) => Vec::new(),
            _ => settings.initial_members.iter().filter(|member| member.name != settings.own.name).cloned().collect(),
        };
        let peers = peers.into_iter().map(Peer::new).collect();
        Self { settings, local, peers, backup, has_listened: false, is_allowed: false, admission: None }
    }

    /// Whether the peers' replies to join requests alone decide the start. Otherwise their [`Presence`] is needed too.
    pub fn joins_by_itself(&self) -> bool {
        match self.local {
            LocalData::Empty => self.settings.state == InitialClusterState::Auto || self.is_allowed,
            LocalData::SetAside => true,
            LocalData::Held(_) => false,
        }
    }

    /// The other members of `--initial-cluster`.
    pub(super) fn initial_peers(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| peer.member.id != 0)
    }

    pub(super) fn is_listed(&self) -> bool {
        self.settings.initial_members.iter().any(|member| member.name == self.settings.own.name)
    }

    /// Whether this member may still bootstrap a cluster.
    pub(super) fn is_initial(&self) -> bool {
        self.is_listed() && !self.settings.own.is_replica && !self.is_allowed && matches!(self.local, LocalData::Empty)
    }

    /// This member's own reason not to bootstrap.
    pub(super) fn objection(&self) -> Option<String> {
        let reason = match (&self.backup, self.settings.state) {
            _ if matches!(self.local, LocalData::SetAside) => {
                "`quorate recover` has set its data aside, so it only joins the recovered cluster"
            }
            (Some(objection), _) => return Some(objection.to_string()),
            (None, InitialClusterState::Existing) => "it has --initial-cluster-state=existing, so it only joins",
            (None, InitialClusterState::Auto) if !self.has_listened => "it listens for members that have data",
            (None, _) => return None,
        };
        Some(reason.to_owned())
    }

    /// The number of peers to poll. It only grows.
    pub fn peer_count(&self) -> usize {
        self.peers.len()
    }

    pub fn urls(&self, index: usize) -> Vec<String> {
        self.peers[index].member.peer_urls.clone()
    }

    pub fn set_backup(&mut self, objection: Option<BackupObjection>) {
        self.backup = objection;
    }

    pub fn end_listening(&mut self) {
        self.has_listened = true;
    }

    /// Records what runs at a peer's URLs. A peer that may have data stays one when it stops listening, because an operator
    /// restarts a member that hangs, and its backlog fills up.
    pub fn receive_presence(&mut self, index: usize, presence: Presence) {
        let known = &mut self.peers[index].presence;
        if !matches!((&*known, &presence), (Presence::Silent(_), Presence::Absent(_))) {
            *known = presence;
        }
    }

    /// The other members that this member knows of.
    pub fn members(&self) -> Vec<Member> {
        self.peers.iter().map(|other| other.member.clone()).collect()
    }

    /// This member's report that it has no data, or `None` while it has an objection.
    pub(super) fn empty_report(&self) -> Option<EmptyReport> {
        self.objection()
            .is_none()
            .then(|| EmptyReport { cluster_id: self.settings.cluster_id, members: self.members() })
    }

    /// The report that this member's requests carry. A replica sends none, because the receiver may have it listed as a voter.
    pub fn outgoing_empty_report(&self) -> Option<EmptyReport> {
        self.empty_report().filter(|_| !self.settings.own.is_replica)
    }

    /// Whether this member asks the leader to add it. A member that may still bootstrap must not ask: its request could arrive
    /// after it has bootstrapped, and the leader would then remove it as the sender's predecessor. A replica uses
    /// `JoinRequest::wants_to_be_replica` instead.
    pub fn wants_to_join(&self) -> bool {
        self.joins_by_itself()
            && !self.settings.own.is_replica
            && (!self.is_initial() || self.running().next().is_some())
    }

    /// Answers the request of another member without data.
    pub fn receive_request(&mut self, sender: &Member, emptiness: Option<EmptyReport>) -> JoinReply {
        let is_own = |member: &Member| member.id != 0 && share_url(member, &self.settings.own);
        let is_taken_for_voter = emptiness.as_ref().is_some_and(|emptiness| emptiness.members.iter().any(is_own));
        let state = match self.empty_report() {
            _ if self.settings.own.is_replica && is_taken_for_voter => State::Waiting(NO_INITIAL_MEMBER.to_owned()),
            Some(own) => State::Empty(own),
            None => State::Waiting(self.objection().unwrap_or_default()),
        };
        let index = self.peers.iter().position(|other| other.matches(sender));
        if let (Some(index), Some(emptiness), State::Empty(_)) = (index, emptiness, &state) {
            self.receive_emptiness(index, emptiness);
        }
        JoinReply { name: self.settings.own.name.clone(), state: Some(state) }
    }

    /// Records that a member with data has tried to connect. Its cluster id is ignored, because a restore or a new token
    /// changes it.
    pub fn receive_connection(&mut self, urls: Vec<String>) {
        self.add_peers([Member { peer_urls: urls, ..Member::default() }]);
    }

    /// Records a peer's reply. `is_mutual` says whether the request carried this member's own report of having no data.
    pub fn receive_reply(&mut self, index: usize, is_mutual: bool, reply: Result<JoinReply, PeerError>) {
        let Peer { member, status, .. } = &mut self.peers[index];
        let (name, state) = match reply {
            Ok(JoinReply { name, state: Some(state) }) => (name, state),
            Ok(_) => return *status = PeerStatus::Unknown(NoReport::UnknownState),
            Err(failure) => return *status = PeerStatus::Unknown(NoReport::Failed(failure)),
        };
        let is_expected_member = member.id == 0 || member.name.is_empty() || member.name == name;

        match state {
            State::Running(cluster) if cluster.admitted_id != 0 => self.admission = Some(cluster),
            State::Running(cluster) => {
                let is_initial_member = cluster.is_unelected
                    && cluster.cluster_id == self.settings.cluster_id
                    && cluster.member_id == member.id;
                let members = cluster.members.clone();
                self.is_allowed |= cluster.is_allowed && !is_initial_member;
                *status = if is_initial_member {
                    PeerStatus::Unelected { has_initial_data: cluster.has_initial_data }
                } else {
                    PeerStatus::Running(cluster)
                };
                self.add_peers(members);
            }
            _ if !is_expected_member => *status = PeerStatus::Unknown(NoReport::OtherName(name)),
            State::Empty(emptiness) if is_mutual => self.receive_emptiness(index, emptiness),
            State::Empty(_) => *status = PeerStatus::Unknown(NoReport::NotMutual),
            State::Waiting(reason) => *status = PeerStatus::Unknown(NoReport::Waiting(reason)),
        }
    }

    fn receive_emptiness(&mut self, index: usize, emptiness: EmptyReport) {
        let Peer { member, status, .. } = &mut self.peers[index];
        // A member lists only the other members. So if the reply lists the peer that was polled, it came from another member.
        *status = if member.id != 0 && emptiness.members.iter().any(|other| other.id == member.id) {
            PeerStatus::Unknown(NoReport::WrongMember)
        } else if member.id == 0 || emptiness.cluster_id == self.settings.cluster_id {
            PeerStatus::Empty
        } else {
            PeerStatus::Unknown(NoReport::OtherCluster)
        };
        self.add_peers(emptiness.members);
    }

    /// Adds peers that are not initial members. They may have data, too, so each of them must report that it has none.
    pub fn add_peers(&mut self, members: impl IntoIterator<Item = Member>) {
        for member in members {
            let is_known = share_url(&self.settings.own, &member)
                || self.peers.iter().any(|other| share_url(&other.member, &member));
            if !is_known && !member.peer_urls.is_empty() && self.peers.len() < PEERS_MAX {
                self.peers.push(Peer::new(Member { id: 0, ..member }));
            }
        }
    }

    pub(super) fn running(&self) -> impl Iterator<Item = &RunningCluster> {
        self.peers
            .iter()
            .filter_map(|other| if let PeerStatus::Running(cluster) = &other.status { Some(cluster) } else { None })
    }

    /// Whether a member of this cluster reports that the default retention of new data applies to it.
    pub(super) fn has_new_data(&self, cluster_id: u64) -> bool {
        self.running().chain(&self.admission).any(|cluster| cluster.cluster_id == cluster_id && cluster.has_new_data)
    }
}

impl Peer {
    fn new(member: Member) -> Self {
        Self { member, status: PeerStatus::Unknown(NoReport::NotPolled), presence: Presence::NotAsked }
    }

    /// Whether it is still open what runs there. A peer may have begun between its two answers.
    pub(super) fn is_pending(&self) -> bool {
        match self.presence {
            Presence::NotAsked => true,
            Presence::NoCluster => matches!(self.status, PeerStatus::Running(_) | PeerStatus::Unelected { .. }),
            Presence::Absent(_) | Presence::Silent(_) | Presence::Takeover(_) | Presence::Running(_) => false,
        }
    }

    /// The peer as `--initial-cluster` names it.
    pub(super) fn label(&self) -> String {
        let urls = self.member.peer_urls.join(",");
        if self.member.name.is_empty() { urls } else { format!("{}={urls}", self.member.name) }
    }

    pub(super) fn matches(&self, sender: &Member) -> bool {
        let has_name = self.member.id != 0 && !self.member.name.is_empty();
        if has_name { self.member.name == sender.name } else { share_url(&self.member, sender) }
    }
}
