//! The census collects the answers of the other members, and decides whether a member without data may bootstrap a cluster.
//!
//! An initial member takes its id from `--initial-cluster`. That is safe only if no vote or acknowledgement was given under this
//! id, so every member must have said that it is empty, or that it has seen no election. Each such statement (a *word*) was made
//! after this process started, and this process has not voted since. So the word stays valid, even if that member bootstraps the
//! cluster right afterwards.
//!
//! A member that stops answering loses its word, because it may have been stopped to get its disk or a restored directory.
//!
//! Members count only words that they exchange. So a member that bootstraps leaves no other member without its word.

use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::join_reply::State;
use quorate_proto::quoratepb::{Emptiness, JoinReply, RunningCluster};
use quorate_store::meta::members::share_url;

/// The most members that are asked. Beyond that no cluster is bootstrapped.
const OTHERS_MAX: usize = 64;

const NO_INITIAL_MEMBER: &str =
    "it has --quorate-replica: take it out of --initial-cluster until the cluster is bootstrapped";

/// How a first member without data begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Beginning {
    /// With an empty store, like the others.
    Empty,
    /// With a snapshot from a member that was restored or imported. It must not lead before: that would discard the data.
    FromSnapshot,
}

/// How a member without data begins.
#[derive(Debug, PartialEq)]
pub enum FirstStart {
    /// As one of the first members of a new cluster.
    InitialMember(Beginning),
    /// As a member that a running cluster has added.
    Added { cluster_id: u64, member_id: u64, members: Vec<Member> },
}

/// The next step of a member without data.
#[derive(Debug, PartialEq)]
pub enum Verdict {
    Begin(FirstStart),
    Wait,
}

/// The newest thing that is known of a member.
enum Word {
    /// Nothing that counts, and why.
    None(String),
    Empty,
    /// It is a first member that has begun, and has seen no election.
    Unelected {
        has_initial_data: bool,
    },
    Running(RunningCluster),
}

struct Other {
    /// Only a first member has its id here. The name is empty if it is not known.
    member: Member,
    word: Word,
}

pub struct Census {
    own: Member,
    is_first: bool,
    cluster_id: u64,
    others: Vec<Other>,
    /// This member's own reason against bootstrapping.
    objection: Option<String>,
    /// The place that a leader gave.
    admission: Option<RunningCluster>,
}

impl Census {
    pub fn new(own: Member, first: Vec<Member>, cluster_id: u64) -> Self {
        let is_first = !own.is_replica && first.iter().any(|member| member.name == own.name);
        let others = first.into_iter().filter(|member| member.name != own.name).map(Other::new).collect();
        let objection = Some("it listens for members that have data".to_owned());
        Self { own, is_first, cluster_id, others, objection, admission: None }
    }

    /// How many members are to be asked. The number only grows.
    pub fn others(&self) -> usize {
        self.others.len()
    }

    pub fn urls(&self, index: usize) -> Vec<String> {
        self.others[index].member.peer_ur_ls.clone()
    }

    pub fn object(&mut self, objection: Option<String>) {
        self.objection = objection;
    }

    /// The other members that it knows of.
    pub fn members(&self) -> Vec<Member> {
        self.others.iter().map(|other| other.member.clone()).collect()
    }

    /// This member's word, if it can give it.
    pub fn emptiness(&self) -> Option<Emptiness> {
        self.objection.is_none().then(|| Emptiness { cluster_id: self.cluster_id, members: self.members() })
    }

    /// The word that this member's questions carry. A replica gives none, since it does not know whom the others take it for.
    pub fn offered_emptiness(&self) -> Option<Emptiness> {
        self.emptiness().filter(|_| !self.own.is_replica)
    }

    /// Whether this member asks the leader to add it. A member that may still bootstrap must not ask: its question could arrive after
    /// it has bootstrapped, and the leader would remove that member as the predecessor of the sender. A replica asks in other
    /// words.
    pub fn wants_place(&self) -> bool {
        !self.own.is_replica && (!self.is_first || self.running().next().is_some())
    }

    /// Answers another member without data.
    pub fn hear_question(&mut self, sender: &Member, emptiness: Option<Emptiness>) -> JoinReply {
        let is_own = |member: &Member| member.id != 0 && share_url(member, &self.own);
        let is_taken_for_voter = emptiness.as_ref().is_some_and(|emptiness| emptiness.members.iter().any(is_own));
        let state = match self.emptiness() {
            _ if self.own.is_replica && is_taken_for_voter => State::Waiting(NO_INITIAL_MEMBER.to_owned()),
            Some(own) => State::Empty(own),
            None => State::Waiting(self.objection.clone().unwrap_or_default()),
        };
        let index = self.others.iter().position(|other| other.is(sender));
        if let (Some(index), Some(emptiness), State::Empty(_)) = (index, emptiness, &state) {
            self.hear_emptiness(index, emptiness);
        }
        JoinReply { name: self.own.name.clone(), state: Some(state) }
    }

    /// A member with data has tried to connect to this one. Its cluster's id says nothing: a restore or a new token changes it.
    pub fn hear_connection(&mut self, urls: Vec<String>) {
        self.learn([Member { peer_ur_ls: urls, ..Member::default() }]);
    }

    /// `is_mutual`: the question carried this member's own word.
    pub fn hear_reply(&mut self, index: usize, is_mutual: bool, reply: Result<JoinReply, String>) {
        let Other { member, word } = &mut self.others[index];
        let (name, state) = match reply {
            Ok(JoinReply { name, state: Some(state) }) => (name, state),
            Ok(_) => return *word = Word::None("its answer is not understood".to_owned()),
            Err(failure) => return *word = Word::None(failure),
        };
        let is_meant = member.id == 0 || member.name.is_empty() || member.name == name;

        match state {
            State::Running(cluster) if cluster.admitted_id != 0 => self.admission = Some(cluster),
            State::Running(cluster) => {
                let is_initial_member =
                    cluster.is_unelected && cluster.cluster_id == self.cluster_id && cluster.member_id == member.id;
                let members = cluster.members.clone();
                *word = if is_initial_member {
                    Word::Unelected { has_initial_data: cluster.has_initial_data }
                } else {
                    Word::Running(cluster)
                };
                self.learn(members);
            }
            _ if !is_meant => *word = Word::None(format!("the member there is named {name:?}")),
            State::Empty(emptiness) if is_mutual => self.hear_emptiness(index, emptiness),
            State::Empty(_) => *word = Word::None("it has no data either".to_owned()),
            State::Waiting(reason) => *word = Word::None(format!("it has no data either, and waits: {reason}")),
        }
    }

    fn hear_emptiness(&mut self, index: usize, emptiness: Emptiness) {
        let Other { member, word } = &mut self.others[index];
        // A member lists only the others. So if it lists the one that was asked, the URL has led elsewhere.
        *word = if member.id != 0 && emptiness.members.iter().any(|other| other.id == member.id) {
            Word::None("another member answers at this URL".to_owned())
        } else if member.id == 0 || emptiness.cluster_id == self.cluster_id {
            Word::Empty
        } else {
            Word::None("it has no data either, but another --initial-cluster or --initial-cluster-token".to_owned())
        };
        self.learn(emptiness.members);
    }

    /// Adds members that are no first members. They may have data, too, so each must say that it has none.
    pub fn learn(&mut self, members: impl IntoIterator<Item = Member>) {
        for member in members {
            let is_known =
                share_url(&self.own, &member) || self.others.iter().any(|other| share_url(&other.member, &member));
            if !is_known && !member.peer_ur_ls.is_empty() && self.others.len() < OTHERS_MAX {
                self.others.push(Other::new(Member { id: 0, ..member }));
            }
        }
    }

    fn running(&self) -> impl Iterator<Item = &RunningCluster> {
        self.others
            .iter()
            .filter_map(|other| if let Word::Running(cluster) = &other.word { Some(cluster) } else { None })
    }

    pub fn verdict(&self) -> Verdict {
        let added = |cluster: &RunningCluster, member_id| {
            Verdict::Begin(FirstStart::Added {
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
        // The place may have a vote, so only the leader can give it to a replica.
        let is_awaited = |member: &&Member| share_url(member, &self.own) && !has_run(member.id) && !self.own.is_replica;
        // A silent member may be the only one that knows better.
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

        let words = || self.others.iter().map(|other| &other.word);
        let are_all_empty = words().all(|word| matches!(word, Word::Empty | Word::Unelected { .. }));
        if !self.is_first || !are_all_empty || self.others.len() >= OTHERS_MAX {
            Verdict::Wait
        } else if words().any(|word| matches!(word, Word::Unelected { has_initial_data: true })) {
            Verdict::Begin(FirstStart::InitialMember(Beginning::FromSnapshot))
        } else if self.objection.is_none() {
            Verdict::Begin(FirstStart::InitialMember(Beginning::Empty))
        } else {
            Verdict::Wait
        }
    }

    /// The reason for this member's wait, for the log and `/readyz`.
    pub fn reason(&self) -> String {
        let states = self.others.iter().filter_map(|Other { member, word }| {
            let state = match word {
                Word::None(reason) => reason,
                Word::Running(cluster) => &cluster.refusal,
                Word::Empty | Word::Unelected { .. } => "it has no data either",
            };
            let is_shown = !matches!(word, Word::Empty | Word::Unelected { .. }) || self.running().next().is_some();
            let name = if member.name.is_empty() { String::new() } else { format!("{}=", member.name) };
            is_shown.then(|| format!("{name}{}: {state}", member.peer_ur_ls.join(",")))
        });

        let goal = match &self.objection {
            _ if self.own.is_replica => "a leader must add this replica, and all members must run release 0.4 or later",
            _ if self.running().next().is_some() => "a cluster exists, and its leader must add this member",
            _ if !self.is_first => {
                "--initial-cluster does not name this member, so it can only join a cluster that runs"
            }
            Some(objection) => objection,
            None => "a cluster is bootstrapped only when all members say that they have no data",
        };
        std::iter::once(goal.to_owned()).chain(states).collect::<Vec<_>>().join("; ")
    }
}

impl Other {
    fn new(member: Member) -> Self {
        Self { member, word: Word::None("no answer yet".to_owned()) }
    }

    fn is(&self, sender: &Member) -> bool {
        let has_name = self.member.id != 0 && !self.member.name.is_empty();
        if has_name { self.member.name == sender.name } else { share_url(&self.member, sender) }
    }
}

#[cfg(test)]
mod tests;
