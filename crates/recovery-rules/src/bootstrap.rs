//! Decides whether a member without data may bootstrap a cluster, from the replies of the other members.
//!
//! An initial member takes its id from `--initial-cluster`. That is safe only if no vote or acknowledgement was ever given
//! under this id. So every other member must have reported that it has no data, or that it has seen no election. Each report
//! was made after this process started, and this process has not voted since. The report therefore stays valid even if its
//! sender bootstraps the cluster right afterwards.
//!
//! The report of a member that stops answering is discarded, because that member may have been stopped to get its disk back or
//! a restored directory.
//!
//! A report of having no data counts only if it is mutual. So when one member bootstraps, all others already have its report.

use crate::peer_error::PeerError;
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::join_reply::State;
use quorate_proto::quoratepb::{EmptyReport, JoinReply, RunningCluster};
use quorate_store::meta::members::share_url;

/// The maximum number of peers that are polled. A member that knows of so many never bootstraps.
const PEERS_MAX: usize = 64;

const NO_INITIAL_MEMBER: &str =
    "it has --quorate-replica: take it out of --initial-cluster until the cluster is bootstrapped";

/// The data with which an initial member starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialData {
    /// An empty store, like that of the other initial members.
    Empty,
    /// A snapshot from a member that was restored or imported. This member must not lead before it has the snapshot, since that
    /// would discard the data.
    FromSnapshot,
}

/// How a member without data begins.
#[derive(Debug, PartialEq)]
pub enum FirstStart {
    /// As one of the initial members of a new cluster.
    InitialMember(InitialData),
    /// As a member that a running cluster has added.
    Added { cluster_id: u64, member_id: u64, members: Vec<Member> },
}

/// The next step of a member without data.
#[derive(Debug, PartialEq)]
pub enum BootstrapDecision {
    Begin(FirstStart),
    Wait,
}

/// Why a peer does not count as having no data.
#[derive(Debug, thiserror::Error)]
enum NoReport {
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
enum PeerStatus {
    /// There is no usable report, for this reason.
    Unknown(NoReport),
    Empty,
    /// The peer is an initial member that has started, and has seen no election.
    Unelected {
        has_initial_data: bool,
    },
    Running(RunningCluster),
}

struct Peer {
    /// The id is 0 unless the peer is an initial member. The name is empty if it is not known.
    member: Member,
    status: PeerStatus,
}

pub struct BootstrapPoll {
    own: Member,
    is_initial: bool,
    cluster_id: u64,
    peers: Vec<Peer>,
    /// This member's own reason not to bootstrap.
    objection: Option<String>,
    /// The reply of a leader that has added this member.
    admission: Option<RunningCluster>,
}

impl BootstrapPoll {
    pub fn new(own: Member, initial_members: Vec<Member>, cluster_id: u64) -> Self {
        let is_initial = !own.is_replica && initial_members.iter().any(|member| member.name == own.name);
        let peers = initial_members.into_iter().filter(|member| member.name != own.name).map(Peer::new).collect();
        let objection = Some("it listens for members that have data".to_owned());
        Self { own, is_initial, cluster_id, peers, objection, admission: None }
    }

    /// The number of peers to poll. It only grows.
    pub fn peer_count(&self) -> usize {
        self.peers.len()
    }

    pub fn urls(&self, index: usize) -> Vec<String> {
        self.peers[index].member.peer_urls.clone()
    }

    pub fn set_objection(&mut self, objection: Option<String>) {
        self.objection = objection;
    }

    /// The other members that this member knows of.
    pub fn members(&self) -> Vec<Member> {
        self.peers.iter().map(|other| other.member.clone()).collect()
    }

    /// This member's report that it has no data, or `None` while it has an objection.
    pub fn empty_report(&self) -> Option<EmptyReport> {
        self.objection.is_none().then(|| EmptyReport { cluster_id: self.cluster_id, members: self.members() })
    }

    /// The report that this member's requests carry. A replica sends none, because the receiver may have it listed as a voter.
    pub fn outgoing_empty_report(&self) -> Option<EmptyReport> {
        self.empty_report().filter(|_| !self.own.is_replica)
    }

    /// Whether this member asks the leader to add it. A member that may still bootstrap must not ask: its request could arrive
    /// after it has bootstrapped, and the leader would then remove it as the sender's predecessor. A replica uses
    /// `JoinRequest::wants_to_be_replica` instead.
    pub fn wants_to_join(&self) -> bool {
        !self.own.is_replica && (!self.is_initial || self.running().next().is_some())
    }

    /// Answers the request of another member without data.
    pub fn receive_request(&mut self, sender: &Member, emptiness: Option<EmptyReport>) -> JoinReply {
        let is_own = |member: &Member| member.id != 0 && share_url(member, &self.own);
        let is_taken_for_voter = emptiness.as_ref().is_some_and(|emptiness| emptiness.members.iter().any(is_own));
        let state = match self.empty_report() {
            _ if self.own.is_replica && is_taken_for_voter => State::Waiting(NO_INITIAL_MEMBER.to_owned()),
            Some(own) => State::Empty(own),
            None => State::Waiting(self.objection.clone().unwrap_or_default()),
        };
        let index = self.peers.iter().position(|other| other.matches(sender));
        if let (Some(index), Some(emptiness), State::Empty(_)) = (index, emptiness, &state) {
            self.receive_emptiness(index, emptiness);
        }
        JoinReply { name: self.own.name.clone(), state: Some(state) }
    }

    /// Records that a member with data has tried to connect. Its cluster id is ignored, because a restore or a new token
    /// changes it.
    pub fn receive_connection(&mut self, urls: Vec<String>) {
        self.add_peers([Member { peer_urls: urls, ..Member::default() }]);
    }

    /// Records a peer's reply. `is_mutual` says whether the request carried this member's own report of having no data.
    pub fn receive_reply(&mut self, index: usize, is_mutual: bool, reply: Result<JoinReply, PeerError>) {
        let Peer { member, status } = &mut self.peers[index];
        let (name, state) = match reply {
            Ok(JoinReply { name, state: Some(state) }) => (name, state),
            Ok(_) => return *status = PeerStatus::Unknown(NoReport::UnknownState),
            Err(failure) => return *status = PeerStatus::Unknown(NoReport::Failed(failure)),
        };
        let is_expected_member = member.id == 0 || member.name.is_empty() || member.name == name;

        match state {
            State::Running(cluster) if cluster.admitted_id != 0 => self.admission = Some(cluster),
            State::Running(cluster) => {
                let is_initial_member =
                    cluster.is_unelected && cluster.cluster_id == self.cluster_id && cluster.member_id == member.id;
                let members = cluster.members.clone();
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
        let Peer { member, status } = &mut self.peers[index];
        // A member lists only the other members. So if the reply lists the peer that was polled, it came from another member.
        *status = if member.id != 0 && emptiness.members.iter().any(|other| other.id == member.id) {
            PeerStatus::Unknown(NoReport::WrongMember)
        } else if member.id == 0 || emptiness.cluster_id == self.cluster_id {
            PeerStatus::Empty
        } else {
            PeerStatus::Unknown(NoReport::OtherCluster)
        };
        self.add_peers(emptiness.members);
    }

    /// Adds peers that are not initial members. They may have data, too, so each of them must report that it has none.
    pub fn add_peers(&mut self, members: impl IntoIterator<Item = Member>) {
        for member in members {
            let is_known =
                share_url(&self.own, &member) || self.peers.iter().any(|other| share_url(&other.member, &member));
            if !is_known && !member.peer_urls.is_empty() && self.peers.len() < PEERS_MAX {
                self.peers.push(Peer::new(Member { id: 0, ..member }));
            }
        }
    }

    fn running(&self) -> impl Iterator<Item = &RunningCluster> {
        self.peers
            .iter()
            .filter_map(|other| if let PeerStatus::Running(cluster) = &other.status { Some(cluster) } else { None })
    }

    pub fn decision(&self) -> BootstrapDecision {
        let added = |cluster: &RunningCluster, member_id| {
            BootstrapDecision::Begin(FirstStart::Added {
                cluster_id: cluster.cluster_id,
                member_id,
                members: cluster.members.clone(),
            })
        };
        if let Some(cluster) = &self.admission {
            return added(cluster, cluster.admitted_id);
        }

        // An operator has added this member by hand, and it has not run. The quorum may need it, so it cannot wait for a leader.
        let has_run = |id| {
            self.running().any(|cluster| {
                cluster.heard.contains(&id)
                    || cluster.members.iter().any(|member| member.id == id && !member.name.is_empty())
            })
        };
        // The waiting membership may have a vote, so only the leader can decide whether a replica gets it.
        let is_awaited = |member: &&Member| share_url(member, &self.own) && !has_run(member.id) && !self.own.is_replica;
        // A member that does not answer may be the only one that knows that this id has run before.
        let has_answered = |member: &Member| self.running().any(|cluster| cluster.member_id == member.id);
        let is_complete = |cluster: &&RunningCluster| {
            cluster.members.iter().all(|member| member.name.is_empty() || has_answered(member))
        };
        if let Some((cluster, awaited)) = self
            .running()
            .filter(is_complete)
            .find_map(|cluster| Some((cluster, cluster.members.iter().find(is_awaited)?)))
        {
            return added(cluster, awaited.id);
        }

        let statuses = || self.peers.iter().map(|other| &other.status);
        let are_all_empty = statuses().all(|status| matches!(status, PeerStatus::Empty | PeerStatus::Unelected { .. }));
        if !self.is_initial || !are_all_empty || self.peers.len() >= PEERS_MAX {
            BootstrapDecision::Wait
        } else if statuses().any(|status| matches!(status, PeerStatus::Unelected { has_initial_data: true })) {
            BootstrapDecision::Begin(FirstStart::InitialMember(InitialData::FromSnapshot))
        } else if self.objection.is_none() {
            BootstrapDecision::Begin(FirstStart::InitialMember(InitialData::Empty))
        } else {
            BootstrapDecision::Wait
        }
    }

    /// The reason for this member's wait, for the log and `/readyz`.
    pub fn reason(&self) -> String {
        let states = self.peers.iter().filter_map(|Peer { member, status }| {
            let state = match status {
                PeerStatus::Unknown(reason) => &reason.to_string(),
                PeerStatus::Running(cluster) => &cluster.refusal,
                PeerStatus::Empty | PeerStatus::Unelected { .. } => "it has no data either",
            };
            let is_shown =
                !matches!(status, PeerStatus::Empty | PeerStatus::Unelected { .. }) || self.running().next().is_some();
            let name = if member.name.is_empty() { String::new() } else { format!("{}=", member.name) };
            is_shown.then(|| format!("{name}{}: {state}", member.peer_urls.join(",")))
        });

        let goal = match &self.objection {
            _ if self.own.is_replica => "a leader must add this replica, and all members must run release 0.4 or later",
            _ if self.running().next().is_some() => "a cluster exists, and its leader must add this member",
            _ if !self.is_initial => {
                "--initial-cluster does not name this member, so it can only join a cluster that runs"
            }
            Some(objection) => objection,
            None => "a cluster is bootstrapped only when all members say that they have no data",
        };
        std::iter::once(goal.to_owned()).chain(states).collect::<Vec<_>>().join("; ")
    }
}

impl Peer {
    fn new(member: Member) -> Self {
        Self { member, status: PeerStatus::Unknown(NoReport::NotPolled) }
    }

    fn matches(&self, sender: &Member) -> bool {
        let has_name = self.member.id != 0 && !self.member.name.is_empty();
        if has_name { self.member.name == sender.name } else { share_url(&self.member, sender) }
    }
}

#[cfg(test)]
mod tests;
