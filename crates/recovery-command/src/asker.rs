//! Queries all known members on their peer ports.

use futures::future::join_all;
use prost::Message;
use quorate_member::peer::{RECOVERY_PATH, Token, post};
use quorate_net::tls::{Protocol, TlsDialer};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::recovery_request::Step;
use quorate_proto::quoratepb::{RecoveryReply, RecoveryRequest, RecoverySource};
use quorate_recovery_rules::request::Request;
use quorate_recovery_rules::survey::Seen;
use quorate_server_config::Config;
use quorate_store::meta::members::share_url;
use std::cell::RefCell;
use std::time::Duration;

/// How long a member may take to describe itself, and for a step. It may list a backup.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// The same for a member that the operator has called lost. The clients of the new cluster wait for this, twice.
const LOST_TIMEOUT: Duration = Duration::from_secs(2);
/// The most members that are asked.
const MEMBERS_MAX: usize = 64;

/// Speaks to members with the proof of one of them.
pub(super) struct Asker {
    dialer: TlsDialer,
    request: RecoveryRequest,
    first: Vec<Member>,
    /// The names of `--lost`.
    lost: Vec<String>,
    /// The entries of which the backup and the members are to give samples.
    sample_indexes: RefCell<Vec<u64>>,
}

impl Asker {
    pub(super) fn new(config: &Config, wanted: &Request) -> anyhow::Result<Self> {
        let member = |name: &String, urls: &Vec<String>| Member {
            name: name.clone(),
            peer_ur_ls: urls.clone(),
            ..Member::default()
        };
        let own = member(&config.cluster.name, &config.cluster.initial_advertise_peer_urls);
        let proof = Token::new(&config.cluster.initial_cluster_token).prove(&own);

        // This machine's member comes first, so that it does the work where any could.
        let mut first: Vec<Member> = config
            .cluster
            .initial_cluster
            .iter()
            .chain(&config.cluster.initial_replicas)
            .map(|(name, urls)| member(name, urls))
            .collect();
        if !config.cluster.given_peer_urls.is_empty() {
            first.retain(|listed| listed.name != own.name);
            first.push(own.clone());
        }
        first.sort_by_key(|listed| listed.name != own.name);

        let (run, fenced) = (rand::random::<u64>().max(1), wanted.fenced.clone());
        let request = RecoveryRequest { member: Some(own), proof, run, fenced, ..RecoveryRequest::default() };
        let dialer = TlsDialer::new(&config.peers.tls, Protocol::Http1)?;
        Ok(Self { dialer, request, first, lost: wanted.lost.clone(), sample_indexes: RefCell::default() })
    }

    pub(super) fn set_sample_indexes(&self, indexes: Vec<u64>) {
        self.sample_indexes.replace(indexes);
    }

    /// Returns the survey with samples of each member's log. A member that cannot give any is compared by its last entry alone.
    pub(super) async fn with_samples(&self, seen: &[Seen]) -> Vec<Seen> {
        let sample = async |member: &Seen| {
            let mut sampled = member.clone();
            if let Ok(RecoveryReply { holding: Some(holding), .. }) = &mut sampled.answer
                && let Ok(reply) = self.ask(&member.member, Some(Step::Inspect(RecoverySource::default()))).await
            {
                holding.samples = reply.inspected.unwrap_or_default().samples;
            }
            sampled
        };
        join_all(seen.iter().map(sample)).await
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
        let sample_indexes = self.sample_indexes.borrow().clone();
        let request = RecoveryRequest { step, sample_indexes, ..self.request.clone() }.encode_to_vec();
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
