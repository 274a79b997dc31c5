//! The command's client for the members' peer ports.

use futures::future::join_all;
use prost::Message;
use quorate_member::peer::{RECOVERY_PATH, Token, post};
use quorate_net::tls::{Protocol, TlsDialer, TlsError};
use quorate_proto::etcdserverpb::Member;
use quorate_proto::quoratepb::recovery_request::Step;
use quorate_proto::quoratepb::{RecoveryReply, RecoveryRequest, RecoverySource};
use quorate_recovery_rules::flags::RecoveryFlags;
use quorate_recovery_rules::member_report::{MemberReport, without_removed};
use quorate_recovery_rules::peer_error::PeerError;
use quorate_server_config::Config;
use quorate_store::meta::members::share_url;
use std::cell::RefCell;
use std::time::Duration;

/// How long a member may take to report its state, and to carry out a step. A step may list a backup.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// The timeout for the report of a member that `--lost` names. The clients of the new cluster wait for this twice.
const LOST_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of members that are called.
const MEMBERS_MAX: usize = 64;

/// Calls members, and authenticates with one member's proof of the cluster token.
pub(super) struct RecoveryClient {
    dialer: TlsDialer,
    request: RecoveryRequest,
    configured: Vec<Member>,
    /// The names of `--lost`.
    lost: Vec<String>,
    /// The entries of which the backup and the members are to give samples.
    sample_indexes: RefCell<Vec<u64>>,
}

impl RecoveryClient {
    pub(super) fn new(config: &Config, flags: &RecoveryFlags) -> Result<Self, TlsError> {
        let own = member(&config.cluster.name, &config.cluster.initial_advertise_peer_urls);
        let (proof, configured) =
            (Token::new(&config.cluster.initial_cluster_token).prove(&own), configured_members(config));

        let (run, is_drill) = (rand::random::<u64>().max(1), flags.is_drill);
        let request = RecoveryRequest { member: Some(own), proof, run, is_drill, ..RecoveryRequest::default() };
        let dialer = TlsDialer::new(&config.peers.tls, Protocol::Http1)?;
        Ok(Self { dialer, request, configured, lost: flags.lost.clone(), sample_indexes: RefCell::default() })
    }

    /// Names the clusters whose members are to take steps although they have a leader.
    pub(super) fn set_fenced(&mut self, fenced: Vec<u64>) {
        self.request.fenced = fenced;
    }

    pub(super) fn set_sample_indexes(&self, indexes: Vec<u64>) {
        self.sample_indexes.replace(indexes);
    }

    /// Returns the reports with samples of each member's log. A member that cannot give any is compared by its last entry
    /// alone.
    pub(super) async fn with_samples(&self, reports: &[MemberReport]) -> Vec<MemberReport> {
        let sample = async |member: &MemberReport| {
            let mut sampled = member.clone();
            if let Ok(RecoveryReply { data_summary: Some(data_summary), .. }) = &mut sampled.answer
                && let Ok(reply) = self.call(&member.member, Some(Step::Inspect(RecoverySource::default()))).await
            {
                data_summary.samples = reply.inspected.unwrap_or_default().samples;
            }
            sampled
        };
        join_all(reports.iter().map(sample)).await
    }

    /// The random id of this run of the command.
    pub(super) fn run_id(&self) -> u64 {
        self.request.run
    }

    /// Calls one member. Without a step, the member only reports its state. A step that it refuses is an error.
    pub(super) async fn call(&self, member: &Member, step: Option<Step>) -> Result<RecoveryReply, PeerError> {
        let timeout = match step {
            Some(_) => STEP_TIMEOUT,
            None if self.lost.contains(&member.name) => LOST_TIMEOUT,
            None => ANSWER_TIMEOUT,
        };
        let sample_indexes = self.sample_indexes.borrow().clone();
        let request = RecoveryRequest { step, sample_indexes, ..self.request.clone() }.encode_to_vec();
        let reply: RecoveryReply = post(&member.peer_urls, RECOVERY_PATH, request, &self.dialer, timeout).await?;
        if reply.refusal.is_empty() { Ok(reply) } else { Err(PeerError::Refused(reply.refusal)) }
    }

    /// Collects the reports of the configured members, and then of the members that those reports name. If there are `earlier`
    /// reports, their members replace the configured ones, because a recovered cluster's member list does not name them all.
    pub(super) async fn collect_reports(&self, earlier: &[MemberReport]) -> Vec<MemberReport> {
        let known: Vec<Member> = earlier.iter().map(|report| report.member.clone()).collect();
        let (mut reports, mut next) =
            (Vec::<MemberReport>::new(), if known.is_empty() { self.configured.clone() } else { known });
        while !next.is_empty() {
            let answers = join_all(next.iter().map(|member| self.call(member, None))).await;
            for (member, answer) in next.drain(..).zip(answers) {
                add(&mut reports, MemberReport { member, answer });
            }

            for member in reports.iter().flat_map(MemberReport::member_list) {
                let is_same = |other: &Member| share_url(other, member);
                let is_known = reports.iter().any(|other| {
                    is_same(&other.member) || other.reply().is_some_and(|reply| reply.member.iter().any(is_same))
                });
                // A member that has moved answers under its name at another URL.
                let has_moved = reports.iter().any(|other| other.answer.is_ok() && other.name() == member.name);
                if !is_known && !has_moved && !next.iter().any(is_same) && reports.len() + next.len() < MEMBERS_MAX {
                    next.push(member.clone());
                }
            }
        }
        without_removed(reports)
    }
}

fn member(name: &str, urls: &[String]) -> Member {
    Member { name: name.to_owned(), peer_urls: urls.to_vec(), ..Member::default() }
}

/// Returns the members that a configuration names. This machine's member comes first, so that it does the work where any could.
fn configured_members(config: &Config) -> Vec<Member> {
    let cluster = &config.cluster;
    let listed = cluster.initial_cluster.iter().chain(&cluster.initial_replicas);
    let mut members: Vec<Member> = listed.map(|(name, urls)| member(name, urls)).collect();
    if !cluster.explicit_peer_urls.is_empty() {
        members.retain(|listed| listed.name != cluster.name);
        members.push(member(&cluster.name, &cluster.initial_advertise_peer_urls));
    }
    members.sort_by_key(|listed| listed.name != cluster.name);
    members
}

/// Adds a member under the name that it gives itself.
fn add(reports: &mut Vec<MemberReport>, mut new: MemberReport) {
    if let Some(own) = new.reply().and_then(|reply| reply.member.clone()) {
        new.member.name = own.name;
    }
    if new.member.name.is_empty() {
        new.member.name = new.member.peer_urls.join("|");
    }
    reports.push(new);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::config;

    #[test]
    fn this_machines_member_is_called_first_and_at_its_given_url() {
        let members = |more: &str| {
            let cluster = "--initial-cluster=a=http://a:1,b=http://b:1 --quorate-initial-replicas=r=http://r:1";
            let members = configured_members(&config(&format!("{cluster} {more}")));
            Vec::from_iter(members.iter().map(|member| format!("{}={}", member.name, member.peer_urls.join(","))))
        };
        assert_eq!(members("--name=b"), ["b=http://b:1", "a=http://a:1", "r=http://r:1"]);
        assert_eq!(
            members("--name=b --initial-advertise-peer-urls=http://moved:1"),
            ["b=http://moved:1", "a=http://a:1", "r=http://r:1"]
        );
        assert_eq!(members("--name=unlisted"), ["a=http://a:1", "b=http://b:1", "r=http://r:1"]);
    }

    #[test]
    fn a_member_is_reported_under_its_own_name_or_else_under_its_urls() {
        let urls = ["http://a:1".to_owned(), "http://a:2".to_owned()];
        let reply = RecoveryReply { member: Some(member("own", &[])), ..RecoveryReply::default() };
        let mut reports = Vec::new();
        for (name, answer) in [("listed", Ok(reply)), ("listed", Err(PeerError::NoUrl)), ("", Err(PeerError::NoUrl))] {
            add(&mut reports, MemberReport { member: member(name, &urls), answer });
        }
        assert_eq!(Vec::from_iter(reports.iter().map(MemberReport::name)), ["own", "listed", "http://a:1|http://a:2"]);
    }
}
