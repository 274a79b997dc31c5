//! Asks all members that anybody knows of, on their peer ports.

use futures::future::join_all;
use prost::Message;
use quorate_config::Config;
use quorate_member::peer::{RECOVERY_PATH, Token, post};
use quorate_net::tls::{Protocol, TlsDialer};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::recovery_request::Step;
use quorate_proto::quoratepb::{Holding, RecoveryReply, RecoveryRequest};
use quorate_store::meta::members::share_url;
use std::time::Duration;

/// How long a member may take to describe itself, and for a step. It may list a backup.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// The same for a member that the operator has called lost. The clients of the new cluster wait for this, twice.
const LOST_TIMEOUT: Duration = Duration::from_secs(2);
/// The most members that are asked.
const MEMBERS_MAX: usize = 64;

/// A member, and its answer or the reason why there is none.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    /// Its name, and the URLs at which it was asked.
    pub(super) member: Member,
    pub(super) answer: Result<RecoveryReply, String>,
}

impl Seen {
    pub(super) fn name(&self) -> &str {
        &self.member.name
    }

    pub(super) fn reply(&self) -> Option<&RecoveryReply> {
        self.answer.as_ref().ok()
    }

    pub(super) fn holding(&self) -> Option<&Holding> {
        self.reply()?.holding.as_ref()
    }

    /// The id under which it runs; 0: it does not answer, or has no data.
    pub(super) fn id(&self) -> u64 {
        self.reply().and_then(|reply| reply.member.as_ref()).map_or(0, |member| member.id)
    }

    /// The members in its table.
    pub(super) fn table(&self) -> &[Member] {
        self.reply().map_or(&[], |reply| &reply.members)
    }

    /// Whether it says that it is a replica, by its data or its flag.
    pub(super) fn is_replica(&self) -> bool {
        self.reply().and_then(|reply| reply.member.as_ref()).is_some_and(|member| member.is_replica)
    }

    pub(super) fn has_leader(&self) -> bool {
        self.reply().is_some_and(|reply| reply.has_leader)
    }
}

/// Speaks to members with the proof of one of them.
pub(super) struct Asker {
    dialer: TlsDialer,
    request: RecoveryRequest,
    first: Vec<Member>,
    /// The names of `--lost`.
    lost: Vec<String>,
}

impl Asker {
    pub(super) fn new(config: &Config, lost: Vec<String>) -> anyhow::Result<Self> {
        let member = |name: &String, urls: &Vec<String>| Member {
            name: name.clone(),
            peer_ur_ls: urls.clone(),
            ..Member::default()
        };
        let own = member(&config.cluster.name, &config.cluster.initial_advertise_peer_urls);
        let proof = Token::new(&config.cluster.initial_cluster_token).prove(&own);

        // This machine's member comes first, so that it does the work where any could.
        let mut first: Vec<Member> =
            config.cluster.initial_cluster.iter().map(|(name, urls)| member(name, urls)).collect();
        if !config.cluster.given_peer_urls.is_empty() {
            first.retain(|listed| listed.name != own.name);
            first.push(own.clone());
        }
        first.sort_by_key(|listed| listed.name != own.name);

        let request = RecoveryRequest { member: Some(own), proof, run: rand::random::<u64>().max(1), step: None };
        Ok(Self { dialer: TlsDialer::new(&config.peers.tls, Protocol::Http1)?, request, first, lost })
    }

    /// The number of this run of the command.
    pub(super) fn run(&self) -> u64 {
        self.request.run
    }

    /// Asks one member. A step that it refuses is an error.
    pub(super) async fn ask(&self, member: &Member, step: Option<Step>) -> Result<RecoveryReply, String> {
        let timeout = match step {
            Some(_) => STEP_TIMEOUT,
            None if self.lost.contains(&member.name) => LOST_TIMEOUT,
            None => ANSWER_TIMEOUT,
        };
        let request = RecoveryRequest { step, ..self.request.clone() }.encode_to_vec();
        let reply: RecoveryReply = post(&member.peer_ur_ls, RECOVERY_PATH, request, &self.dialer, timeout).await?;
        if reply.refusal.is_empty() { Ok(reply) } else { Err(reply.refusal) }
    }

    /// Asks the members of the settings, and then those that the answers name. The members of an `earlier` survey take the
    /// place of the settings, because the table of a recovered cluster no longer names them.
    pub(super) async fn survey(&self, earlier: &[Seen]) -> Vec<Seen> {
        let known: Vec<Member> = earlier.iter().map(|seen| seen.member.clone()).collect();
        let (mut seen, mut next) = (Vec::<Seen>::new(), if known.is_empty() { self.first.clone() } else { known });
        while !next.is_empty() {
            let answers = join_all(next.iter().map(|member| self.ask(member, None))).await;
            for (member, answer) in next.drain(..).zip(answers) {
                add(&mut seen, Seen { member, answer });
            }

            for member in seen.iter().flat_map(Seen::table) {
                let is_same = |other: &Member| share_url(other, member);
                let is_known = seen.iter().any(|other| {
                    is_same(&other.member) || other.reply().is_some_and(|reply| reply.member.iter().any(is_same))
                });
                // A member that has moved answers under its name at another URL.
                let has_moved = seen.iter().any(|other| other.answer.is_ok() && other.name() == member.name);
                if !is_known && !has_moved && !next.iter().any(is_same) && seen.len() + next.len() < MEMBERS_MAX {
                    next.push(member.clone());
                }
            }
        }
        seen
    }
}

/// Adds a member under the name that it gives itself.
fn add(seen: &mut Vec<Seen>, mut new: Seen) {
    if let Some(own) = new.reply().and_then(|reply| reply.member.clone()) {
        new.member.name = own.name;
    }
    if new.member.name.is_empty() {
        new.member.name = new.member.peer_ur_ls.join("|");
    }
    seen.push(new);
}
