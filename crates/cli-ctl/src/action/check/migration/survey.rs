//! Finds each voter of an etcd cluster, and asks it about itself.
//!
//! Invariant: every request that goes through Raft is one that etcd 3.4 knows. Any other, such as AuthStatus, makes such a member of
//! a mixed cluster crash.

use std::sync::Arc;

use futures::future::join_all;
use quorate_cli_common::failure::CallError;
use quorate_go_compat::escape;
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::StatusQuery;
use serde_json::Value;
use tokio::time::Instant;

use crate::action::server_error::{implies_auth_is_enabled, is_access_denied, is_auth_disabled, is_wrong_password};
use crate::client::Client;
use crate::settings::Settings;

/// A member, and what it has answered.
pub(super) struct Surveyed {
    pub(super) member: pb::Member,
    pub(super) answer: Result<Answer, Absence>,
}

#[derive(Default)]
pub(super) struct Answer {
    pub(super) status: pb::StatusResponse,
    /// A client whose only endpoint is this member. It is absent if the member runs Quorate.
    pub(super) client: Option<Client>,
    pub(super) is_quorate: bool,
    /// The names and values of the flags on its command line, if it shows them.
    pub(super) flags: Vec<(String, String)>,
    /// The ids in Raft's configuration, which only a leader shows.
    pub(super) raft_members: Vec<u64>,
    pub(super) serves_v2: bool,
    /// Whether it serves the v2 API without that API's own authentication.
    pub(super) is_v2_open: bool,
    /// Whether a client needs a user. It counts as true if the member does not say.
    pub(super) may_need_login: bool,
}

/// Why a member has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Absence {
    /// A learner refuses logins and hashes, and its data is not used.
    #[error("not asked")]
    Learner,
    #[error("etcd lists it, but its Raft state does not")]
    Zombie,
    #[error("it has never started, or still runs etcd beside Quorate")]
    NoClientUrl,
    #[error("its client URL does not lead to it alone")]
    SharedUrl,
    #[error("{0}")]
    Denied(String),
    #[error("{0}")]
    Silent(String),
}

impl Surveyed {
    pub(super) fn name(&self) -> String {
        let pb::Member { id, name, .. } = &self.member;
        if name.is_empty() { format!("{id:x}") } else { escape(name.as_bytes()) }
    }

    pub(super) fn is_leader(&self) -> bool {
        self.answer.as_ref().is_ok_and(|answer| answer.status.leader == self.member.id)
    }

    pub(super) fn is_zombie(&self) -> bool {
        matches!(self.answer, Err(Absence::Zombie))
    }

    pub(super) fn is_voter(&self) -> bool {
        !self.member.is_learner && !self.is_zombie()
    }
}

/// Asks all voters, at their client URLs or at the user's endpoints.
pub(super) async fn survey(settings: &Arc<Settings>, list: pb::MemberListResponse) -> Vec<Surveyed> {
    let is_shared = |url: &String| list.members.iter().filter(|member| member.client_urls.contains(url)).count() > 1;
    let advertised = list.members.iter().filter(|member| !member.is_learner).flat_map(|member| &member.client_urls);
    let mut urls: Vec<&String> = advertised.clone().chain(&settings.endpoints).collect();
    // A shared URL or an endpoint may be a load balancer, so a member's own URL comes first.
    urls.sort_by_key(|&url| (is_shared(url), !advertised.clone().any(|own| own == url), url));
    urls.dedup();
    let reached = join_all(urls.into_iter().map(async |url| (url, connect(settings, url).await))).await;

    let cluster_id = list.header.unwrap_or_default().cluster_id;
    let answer_of = async |member: &pb::Member| {
        let is_own = |header: pb::ResponseHeader| (header.cluster_id, header.member_id) == (cluster_id, member.id);
        let own = reached.iter().flat_map(|(_, result)| result).find(|(_, status)| status.header.is_some_and(is_own));
        match (own, reached.iter().find(|(url, _)| member.client_urls.contains(url))) {
            _ if member.is_learner => Err(Absence::Learner),
            (Some((client, status)), _) => Ok(ask(client.clone(), status.clone()).await),
            (None, Some((url, Err(absence)))) if !is_shared(url) => Err(absence.clone()),
            (None, Some(_)) => Err(Absence::SharedUrl),
            (None, None) => Err(Absence::NoClientUrl),
        }
    };

    let answers = join_all(list.members.iter().map(answer_of)).await;
    let mut surveyed: Vec<Surveyed> =
        list.members.iter().cloned().zip(answers).map(|(member, answer)| Surveyed { member, answer }).collect();
    surveyed.sort_by_key(Surveyed::name);
    mark_zombies(&mut surveyed);
    surveyed
}

/// Returns the ids in the leader's Raft configuration, or none if they are unknown.
pub(super) fn raft_members(surveyed: &[Surveyed]) -> Vec<u64> {
    surveyed.iter().flat_map(|each| &each.answer).flat_map(|answer| answer.raft_members.clone()).collect()
}

/// Only Raft's configuration tells a zombie from a voter that is down.
pub(super) fn mark_zombies(surveyed: &mut [Surveyed]) {
    let known = raft_members(surveyed);
    for each in surveyed.iter_mut().filter(|each| !known.is_empty() && !known.contains(&each.member.id)) {
        each.answer = Err(Absence::Zombie);
    }
}

/// Returns whether an error refuses the user of the check.
pub(super) fn is_denial(error: &CallError) -> bool {
    is_access_denied(error) || implies_auth_is_enabled(error)
}

/// Returns whether authentication is enabled, which the refusal of a login tells.
pub(super) async fn needs_login(client: &mut Client) -> Result<bool, CallError> {
    match client.call_with_timeout(pb::AuthenticateRequest::default()).await {
        Err(error) if is_auth_disabled(&error) => Ok(false),
        Err(error) if !is_wrong_password(&error) && !is_denial(&error) => Err(error),
        _ => Ok(true),
    }
}

async fn connect(settings: &Settings, url: &str) -> Result<(Client, pb::StatusResponse), Absence> {
    let absence = |error: CallError| {
        if is_denial(&error) { Absence::Denied(error.to_string()) } else { Absence::Silent(error.to_string()) }
    };

    let settings = Arc::new(Settings { endpoints: vec![url.to_owned()], ..settings.clone() });
    let client = Client::waiting(&settings, Some(Instant::now() + settings.retry_timeout())).await;
    let mut client = client.map_err(|failure| absence(CallError { code: Code::Unknown, message: failure.message }))?;
    let status = client.call_with_timeout(pb::StatusRequest {}).await.map_err(absence)?;
    Ok((client, status))
}

/// The requests run together, so that a member which dies meanwhile costs one timeout.
async fn ask(client: Client, status: pb::StatusResponse) -> Answer {
    let page = async |path| client.page(client.endpoint(), path, client.command_deadline()).await.ok();
    let (own_status, login, variables, v2, v2_auth) = tokio::join!(
        async { client.clone().call_with_timeout(StatusQuery { release: true, ..Default::default() }).await },
        async { status.leader == 0 || needs_login(&mut client.clone()).await.unwrap_or(true) },
        page("/debug/vars"),
        page("/v2/machines"),
        page("/v2/auth/enable"),
    );
    if own_status.is_ok_and(|status| !status.release.is_empty()) {
        return Answer { status, is_quorate: true, ..Answer::default() };
    }

    let variables: Value = serde_json::from_str(&variables.unwrap_or_default()).unwrap_or_default();
    let progress = variables["raft.status"]["progress"].as_object().into_iter().flatten();
    Answer {
        status,
        client: Some(client),
        is_quorate: false,
        flags: flags_in(&variables),
        raft_members: progress.filter_map(|(id, _)| u64::from_str_radix(id, 16).ok()).collect(),
        serves_v2: v2.is_some(),
        is_v2_open: v2.is_some() && !v2_auth.is_some_and(|page| page.contains("true")),
        may_need_login: login,
    }
}

/// Returns the flags in etcd's page of variables. A flag without `=` gets the next word as its value.
pub(super) fn flags_in(page: &Value) -> Vec<(String, String)> {
    let words: Vec<&str> = page["cmdline"].as_array().into_iter().flatten().filter_map(|word| word.as_str()).collect();
    let flag = |(index, word): (usize, &&str)| {
        let flag = word.strip_prefix('-')?.trim_start_matches('-');
        let (name, value) = flag.split_once('=').unwrap_or((flag, words.get(index + 1).unwrap_or(&"")));
        Some((name.to_owned(), value.to_owned()))
    };
    words.iter().enumerate().filter_map(flag).collect()
}
