//! The cluster service, which lists and changes the members.
//!
//! This module makes the checks of `--strict-reconfig-check`, which depend on which members are connected or have ever
//! started. Checks that depend only on the member table are made when the change is applied, on every member alike.

use crate::kv::unexpected_reply;
use bytes::Bytes;
use quorate_api_core::Authorized;
use quorate_consensus::api::Refusal;
use quorate_datadir::member_ids::added_member_id;
use quorate_go_compat::urls::parse as parse_url;
use quorate_member::CallError;
use quorate_net::grpc::failure::{LEARNER_NOT_READY, MEMBER_BAD_URLS, UNHEALTHY};
use quorate_net::grpc::request::framed;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
    ResponseHeader,
};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::member_change::Action;
use quorate_proto::quoratepb::{MemberAllow, MemberAllowRequest, MemberAllowResponse, MemberChange};
use quorate_store::apply::outcome::ReplyBody;
use quorate_store::error::Error;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A peer counts as connected once its connection has lasted this long, as in etcd.
const HEALTH_INTERVAL: Duration = Duration::from_secs(5);
/// One request of `member allow` can fill only a part of the table that also holds the removed names.
const ALLOWED_NAMES_MAX: usize = 64;
const ALLOWED_NAME_BYTES_MAX: usize = 255;

/// The reason why a change of the members failed. The errors that callers tell apart have their own variants.
#[derive(Debug, PartialEq, Eq)]
pub enum MemberChangeError {
    MemberExists,
    PeerUrlExists,
    MemberNotFound,
    LearnerNotReady,
    Other(Status),
}

impl From<CallError> for MemberChangeError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Store(Error::MemberExists) => Self::MemberExists,
            CallError::Store(Error::PeerUrlExists) => Self::PeerUrlExists,
            CallError::Store(Error::MemberNotFound) | CallError::Refused(Refusal::MemberNotFound) => {
                Self::MemberNotFound
            }
            CallError::Refused(Refusal::LearnerNotReady) => Self::LearnerNotReady,
            error => Self::Other(error.into()),
        }
    }
}

impl From<Status> for MemberChangeError {
    fn from(status: Status) -> Self {
        Self::Other(status)
    }
}

impl From<MemberChangeError> for Status {
    fn from(error: MemberChangeError) -> Self {
        match error {
            MemberChangeError::MemberExists => Error::MemberExists.into(),
            MemberChangeError::PeerUrlExists => Error::PeerUrlExists.into(),
            MemberChangeError::MemberNotFound => Error::MemberNotFound.into(),
            MemberChangeError::LearnerNotReady => LEARNER_NOT_READY,
            MemberChangeError::Other(status) => status,
        }
    }
}

pub(super) async fn member_list(call: &Authorized, request: MemberListRequest) -> Result<Bytes, Status> {
    if request.linearizable {
        call.member().read_barrier().await?;
    }
    Ok(framed(&MemberListResponse { header: header(call), members: call.reader().cluster().members() }))
}

/// Returns the header for this service's responses, which have no revision.
fn header(call: &Authorized) -> Option<ResponseHeader> {
    Some(call.header(0))
}

/// Proposes a change, and returns the new list of members. As in etcd, the apply loop does not authorize the caller again.
async fn propose_change(call: &Authorized, change: MemberChange) -> Result<Vec<Member>, MemberChangeError> {
    match call.propose(Operation::MemberChange(change)).await?.body {
        ReplyBody::Members(members) => Ok(members),
        body => Err(unexpected_reply(&body).into()),
    }
}

fn new_change(action: Action, member: Member) -> MemberChange {
    MemberChange { member: Some(member), action: action as i32, ..MemberChange::default() }
}

pub(super) async fn member_add(call: &Authorized, request: MemberAddRequest) -> Result<Bytes, Status> {
    let peer_urls = checked_urls(&request.peer_urls).ok_or(MEMBER_BAD_URLS)?;
    let role = match (request.replaces, request.auto_promote, request.is_learner) {
        (0, false, false) => InitialRole::Voter,
        (0, false, true) => InitialRole::Learner,
        (0, true, _) => InitialRole::Candidate,
        (voter, ..) => InitialRole::Replaces(voter),
    };
    let (member, members) = add(call, peer_urls, role).await?;
    Ok(framed(&MemberAddResponse { header: header(call), member: Some(member), members }))
}

/// The initial role of a new member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialRole {
    /// A voter.
    Voter,
    /// A learner, until an operator promotes it.
    Learner,
    /// A learner that is promoted when it has caught up.
    Candidate,
    /// Like `Candidate`, and this voter is removed at the promotion.
    Replaces(u64),
}

/// Adds a member, and returns it with the list of all members. The caller must have validated the URLs.
pub async fn add(
    call: &Authorized,
    peer_urls: Vec<String>,
    role: InitialRole,
) -> Result<(Member, Vec<Member>), MemberChangeError> {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let member = Member {
        id: added_member_id(&peer_urls, since_epoch.as_secs()),
        peer_urls,
        is_learner: role != InitialRole::Voter,
        ..Member::default()
    };
    let replaces = if let InitialRole::Replaces(voter) = role { voter } else { 0 };

    if call.api().settings.strict_reconfig {
        ReconfigCheck(call).check_intact_member(member.id)?;
        match replaces {
            0 => ReconfigCheck(call).check_add(&member)?,
            voter => ReconfigCheck(call).check_replace(voter)?,
        }
    }

    let learners_max = call.api().settings.learners_max;
    let members = propose_change(
        call,
        MemberChange {
            learners_max: if replaces == 0 {
                learners_max
            } else {
                call.reader().cluster().membership().learners_max_for_candidate(learners_max)
            },
            auto_promote: matches!(role, InitialRole::Candidate | InitialRole::Replaces(_)),
            replaces,
            ..new_change(Action::Add, member.clone())
        },
    )
    .await?;
    Ok((member, members))
}

pub(super) async fn member_remove(call: &Authorized, request: MemberRemoveRequest) -> Result<Bytes, Status> {
    let members = remove(call, request.id).await?;
    Ok(framed(&MemberRemoveResponse { header: header(call), members }))
}

/// Removes a member, and returns the remaining members.
pub async fn remove(call: &Authorized, id: u64) -> Result<Vec<Member>, MemberChangeError> {
    if call.api().settings.strict_reconfig {
        ReconfigCheck(call).check_remove(id)?;
    }
    let removal = propose_change(call, new_change(Action::Remove, Member { id, ..Member::default() }));

    // The peers may disconnect this member before it learns that its own removal is committed. They then report the removal at
    // its next attempt to connect.
    let peers = call.peers().config();
    tokio::select! {
        biased;
        members = removal => members,
        () = peers.removal.confirmed(), if id == peers.member_id => {
            Ok(call.reader().cluster().members().into_iter().filter(|member| member.id != id).collect())
        }
    }
}

pub(super) async fn member_allow(call: &Authorized, request: MemberAllowRequest) -> Result<Bytes, Status> {
    let MemberAllowRequest { names } = request;
    if names.len() > ALLOWED_NAMES_MAX || names.iter().any(|name| name.len() > ALLOWED_NAME_BYTES_MAX) {
        let limits =
            format!("quorate: a request allows at most {ALLOWED_NAMES_MAX} names of {ALLOWED_NAME_BYTES_MAX} bytes");
        return Err(Status::new(Code::InvalidArgument, limits));
    }

    call.propose(Operation::MemberAllow(MemberAllow { names })).await?;
    Ok(framed(&MemberAllowResponse { header: header(call) }))
}

pub(super) async fn member_update(call: &Authorized, request: MemberUpdateRequest) -> Result<Bytes, Status> {
    let is_known = call.reader().cluster().members().iter().any(|member| member.id == request.id);
    // etcd accepts any URL, and then exits when it cannot connect to it.
    let peer_urls = match checked_urls(&request.peer_urls) {
        Some(urls) => urls,
        None if is_known => return Err(MEMBER_BAD_URLS),
        None => Vec::new(),
    };
    let members = update(call, request.id, peer_urls).await?;
    Ok(framed(&MemberUpdateResponse { header: header(call), members }))
}

/// Replaces a member's peer URLs, and returns all members. The caller must have validated the URLs.
pub async fn update(call: &Authorized, id: u64, peer_urls: Vec<String>) -> Result<Vec<Member>, MemberChangeError> {
    propose_change(call, new_change(Action::Update, Member { id, peer_urls, ..Member::default() })).await
}

pub(super) async fn member_promote(call: &Authorized, request: MemberPromoteRequest) -> Result<Bytes, Status> {
    match promote(call, request.id).await {
        Ok(members) => {
            call.api().metrics.counts.learner_promotions.increment();
            Ok(framed(&MemberPromoteResponse { header: header(call), members }))
        }
        Err(error) => {
            if error == MemberChangeError::LearnerNotReady {
                tracing::warn!(
                    "member-id" = format!("{:x}", request.id),
                    "rejecting promote learner: learner is not ready"
                );
            }

            let status = Status::from(error);
            call.api().metrics.refused_promotions.count(&status.message);
            Err(status)
        }
    }
}

async fn promote(call: &Authorized, id: u64) -> Result<Vec<Member>, MemberChangeError> {
    if call.api().settings.strict_reconfig {
        ReconfigCheck(call).check_promote(id)?;
    }
    propose_change(call, new_change(Action::Promote, Member { id, ..Member::default() })).await
}

/// Returns the URLs trimmed and sorted, or `None` if the list is empty or has a URL that etcd would refuse.
pub(super) fn checked_urls(urls: &[String]) -> Option<Vec<String>> {
    let mut checked = Vec::with_capacity(urls.len());
    for url in urls {
        let url = url.trim().to_owned();
        parse_url(&url).ok()?;
        checked.push(url);
    }
    checked.sort();
    (!checked.is_empty()).then_some(checked)
}

/// Returns the size of a quorum among this many voters.
fn quorum(members: usize) -> usize {
    members / 2 + 1
}

/// Counts the members that have ever started. A member publishes its name at its first start.
fn count_started<'a>(members: impl Iterator<Item = &'a Member>) -> usize {
    members.filter(|member| !member.name.is_empty()).count()
}

/// The checks of `--strict-reconfig-check`.
struct ReconfigCheck<'a>(&'a Authorized);

impl ReconfigCheck<'_> {
    fn voters(&self) -> Vec<Member> {
        self.0.reader().cluster().members().into_iter().filter(|member| !member.is_learner).collect()
    }

    /// Counts this member and the voters to which it has been connected for `HEALTH_INTERVAL`.
    fn count_connected(&self, voters: &[Member]) -> usize {
        let own_id = self.0.member().identity().member_id;
        let is_connected = |id: u64| {
            id == own_id || self.0.peers().active_since(id).is_some_and(|since| since.elapsed() > HEALTH_INTERVAL)
        };
        voters.iter().filter(|voter| is_connected(voter.id)).count()
    }

    /// The cluster with the new member, which counts as down, must not lose its quorum.
    fn check_add(&self, added: &Member) -> Result<(), Status> {
        let voters = self.voters();
        let started = count_started(voters.iter());
        let is_first_addition = started == 1 && voters.len() == 1;
        if !added.is_learner && !is_first_addition && started < quorum(voters.len() + 1) {
            return Err(self.too_few_started("member add", added.id));
        }
        if voters.len() > 1 && self.count_connected(&voters) < quorum(voters.len() + 1) {
            return Err(self.too_few_connected("member add", added.id, "majority"));
        }
        Ok(())
    }

    /// A replacement keeps the number of voters, and the new member is promoted only while it is running. So a connected quorum
    /// is enough.
    fn check_replace(&self, id: u64) -> Result<(), Status> {
        let voters = self.voters();
        if self.count_connected(&voters) < quorum(voters.len()) {
            return Err(self.too_few_connected("member replace", id, "majority"));
        }
        Ok(())
    }

    /// Checks that some member has intact data to send to a new member. Otherwise each would wait for a repair from the other.
    fn check_intact_member(&self, id: u64) -> Result<(), Status> {
        if self
            .0
            .reader()
            .cluster()
            .members()
            .iter()
            .all(|member| self.0.reader().health().has_corrupt_alarm(member.id))
        {
            let reason = "no member has intact data to send: use `quorate utl recover`, or restore a backup";
            self.log_refusal("member add", id, "not enough healthy members", reason);
            return Err(Error::Corrupt.into());
        }
        Ok(())
    }

    /// The cluster without the member must not lose its quorum.
    fn check_remove(&self, id: u64) -> Result<(), Status> {
        let members = self.0.reader().cluster().members();
        let mut others = members.iter().filter(|member| member.id != id).peekable();
        let may_have_data = count_started(members.iter().filter(|member| member.id == id)) > 0;
        if may_have_data
            && others.peek().is_some()
            && others.all(|other| self.0.reader().health().has_corrupt_alarm(other.id))
        {
            let reason =
                "it is the only member whose data is right: wait until the others have repaired theirs from it";
            self.log_refusal("member remove", id, "not enough healthy members", reason);
            return Err(UNHEALTHY);
        }

        if members.iter().any(|member| member.id == id && member.is_learner) {
            return Ok(());
        }

        let voters = self.voters();
        let others = || voters.iter().filter(|voter| voter.id != id);
        if count_started(others()) < quorum(others().count()) {
            return Err(self.too_few_started("member remove", id));
        }

        // Removing a member that is down does not weaken the active quorum.
        if id != self.0.member().identity().member_id && self.0.peers().active_since(id).is_none() {
            return Ok(());
        }
        if self.count_connected(&voters) < 1 + quorum(voters.len() - 1) {
            return Err(self.too_few_connected("member remove", id, "all"));
        }
        Ok(())
    }

    /// Checks that a quorum has started, counting the learner as started. Only the leader knows whether the learner has caught
    /// up.
    fn check_promote(&self, id: u64) -> Result<(), Status> {
        let voters = self.voters();
        let is_learner = self.0.reader().cluster().members().iter().any(|member| member.id == id && member.is_learner);
        if is_learner && count_started(voters.iter()) + 1 < quorum(voters.len() + 1) {
            return Err(self.too_few_started("member promote", id));
        }
        Ok(())
    }

    fn too_few_started(&self, request: &str, id: u64) -> Status {
        self.log_refusal(request, id, "not enough healthy members", "start the members that were added before");
        Error::NotEnoughStartedMembers.into()
    }

    fn too_few_connected(&self, request: &str, id: u64, needed: &str) -> Status {
        let cause = format!("local member has not been connected to {needed} peers, reconfigure breaks active quorum");
        self.log_refusal(request, id, &cause, "connections count after 5 s: wait, or start the members that are down");
        UNHEALTHY
    }

    fn log_refusal(&self, request: &str, id: u64, cause: &str, reason: &str) {
        tracing::warn!(
            "local-member-id" = format!("{:x}", self.0.member().identity().member_id),
            "requested-member-id" = format!("{id:x}"),
            reason,
            "rejecting {request} request; {cause}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_validated_as_in_etcd() {
        let checked = |urls: &[&str]| checked_urls(&urls.iter().map(|&url| url.to_owned()).collect::<Vec<_>>());
        assert_eq!(checked(&["http://b:2", "http://a:1"]), Some(vec!["http://a:1".into(), "http://b:2".into()]));
        for refused in [&[][..], &[""], &["nonsense"], &["127.0.0.1:1"], &["http://127.0.0.1"], &["http://a:1/path"]] {
            assert_eq!(checked(refused), None, "{refused:?}");
        }
    }
}
