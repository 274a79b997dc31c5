//! `member replace`: replaces a member so that the quorum never depends on a member that is not running.
//!
//! The new member begins as a learner, so a mistyped address does no harm. Once it has the data, the leader gives it
//! the old member's vote in one change. If the new member reuses the old URL, the old member is removed first.
//!
//! No member is removed without a successor. The command accepts an existing member at the new address only if the user
//! says that it was added for this purpose.

use std::time::Duration;

use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use tokio::time::{Instant, sleep};

use super::member::{check_urls, peer_urls, resolve};
use super::server_error;
use crate::client::{Call, Client};
use crate::invocation::Invocation;
use quorate_cli_common::failure::{CallError, Failure};
use quorate_cli_common::member_name::NameError;
use quorate_cli_common::print::{Printable, Printer};

/// How long the old member may remain in the member list after the new one is promoted.
const OLD_MEMBER_REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a membership change is retried after "unhealthy cluster". A member counts only peers that have been
/// connected for five seconds.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(15);
/// The interval between polls of the member list, and between retries.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long polls may fail before the command gives up. An election takes seconds, and a removed member can leave a
/// call unanswered.
const UNAVAILABLE_TIMEOUT: Duration = Duration::from_secs(20);

/// `member replace`
pub(crate) async fn replace(mut invocation: Invocation) -> Result<(), Failure> {
    let [old, name] = invocation.words() else {
        return Err(Failure::arguments("the name or ID of the old member and the name of the new one are needed"));
    };
    let (old, name) = (old.clone(), name.clone());
    let peer_urls = peer_urls(&invocation)?;
    let (resumes, timeout) = (invocation.values.is_set("resume"), invocation.values.duration("wait"));
    if resumes && old == name {
        return Err(Failure::arguments(format!(
            "with --resume, {old:?} could be the old member or the new one. Give the ID of the old member, also if it was \
             removed already"
        )));
    }

    let (mut client, printer) = invocation.client().await?;
    check_urls(&peer_urls)?;
    let list = client.call_with_timeout(pb::MemberListRequest { linearizable: true }).await?;
    let has_successor = list.members.iter().any(|member| has_any_peer_url(member, &peer_urls));
    let id = match resolve(&old, &list.members) {
        // The earlier run has removed the old member. No member has the ID 0.
        Err(NameError::Unknown { .. }) if resumes && has_successor => 0,
        id => id?,
    };

    let cluster_id = list.header.unwrap_or_default().cluster_id;
    Replacement { client, printer, id, name, peer_urls, resumes, timeout, cluster_id }.run(list).await
}

fn has_any_peer_url(member: &pb::Member, peer_urls: &[String]) -> bool {
    member.peer_urls.iter().any(|url| peer_urls.iter().any(|own| own.trim() == url))
}

struct Replacement {
    client: Client,
    printer: Printer,
    id: u64,
    name: String,
    peer_urls: Vec<String>,
    /// Whether the caller says that a learner with these URLs was added by an earlier run of the same command.
    resumes: bool,
    timeout: Duration,
    /// The cluster that answered first.
    cluster_id: u64,
}

impl Replacement {
    async fn run(mut self, list: pb::MemberListResponse) -> Result<(), Failure> {
        let old = list.members.iter().find(|member| member.id == self.id);
        let holder =
            list.members.iter().find(|member| member.id != self.id && has_any_peer_url(member, &self.peer_urls));
        if let Some(refusal) = holder.and_then(|holder| self.refusal(holder, old.is_some())) {
            return Err(Failure::failed(format!("{refusal}. Nothing was changed")));
        }
        if let Some(new) = holder.filter(|new| new.name.is_empty()) {
            // The new member has not started yet. Its flags are printed again, since the output of the earlier run may
            // be lost.
            let (header, member, members) = (list.header, Some(new.clone()), list.members.clone());
            let reply = pb::MemberAddResponse { header, member, members };
            self.printer.print(Printable::MemberAdd { name: &self.name, reply: &reply })?;
        }
        match (old, holder) {
            (None, None) => {
                let message = format!(
                    "etcdserver: member not found. If {:x} was removed before, add the new one with `member add {} --peer-urls={} \
                     --auto-promote`",
                    self.id,
                    self.name,
                    self.peer_urls.join(",")
                );
                Err(Failure::failed(message))
            }
            // An earlier run or the leader has removed the old member.
            (None, Some(new)) => self.wait_for_promotion(new.id).await,
            (Some(_), Some(new)) => {
                self.wait_for_promotion(new.id).await?;
                self.finish_removal(false).await
            }
            (Some(old), None) if old.is_replica => Err(Failure::failed(format!(
                "{:x} is a replica, and the new member would get a vote. Remove it with `member remove`, and start the new one with \
                 --quorate-replica",
                self.id
            ))),
            // A learner has no vote to hand on, and an address belongs to one member.
            (Some(old), None) if old.is_learner || has_any_peer_url(old, &self.peer_urls) => {
                self.client.add_fallback_endpoints(list.members.iter().flat_map(|member| &member.client_urls));
                self.remove().await?;
                // The removed member may be the current endpoint and still answer briefly, but the next change must go
                // to another.
                while self.poll_members_with_retry().await?.header.unwrap_or_default().member_id == self.id {
                    self.client.leave_endpoint();
                    sleep(POLL_INTERVAL).await;
                }
                let new = self.add(0).await?;
                self.wait_for_promotion(new).await
            }
            (Some(_), None) => {
                let new = self.add(self.id).await?;
                self.wait_for_promotion(new).await?;
                self.finish_removal(true).await
            }
        }
    }

    /// Returns why the command must not wait for a member that already has the new URL. The member list does not say
    /// which member a learner replaces.
    fn refusal(&self, holder: &pb::Member, is_old_there: bool) -> Option<String> {
        let Self { id: old, name, .. } = self;
        let (id, urls) = (holder.id, self.peer_urls.join(","));
        if !holder.name.is_empty() && holder.name != *name {
            let other = &holder.name;
            return Some(format!(
                "{urls} belongs to member {id:x}, which is called {other} and not {name}: give the URL at which {name} will \
                 listen, or the right name"
            ));
        }
        if !holder.is_learner {
            return is_old_there.then(|| {
                format!(
                    "{urls} belongs to member {id:x}, which is already a voting member and replaces no other: give the URL of a new member, or remove {old:x} with `member remove {old:x}`"
                )
            });
        }
        (!self.resumes).then(|| {
            format!(
                "{urls} belongs to learner {id:x}, which may have been added to replace a member other than {old:x}. If `member replace {old:x}` added it, repeat this command with --resume; otherwise, remove it first with `member remove {id:x}`"
            )
        })
    }

    /// Fetches the member list, and adds all members as fallback endpoints. The old member may be the only endpoint so
    /// far.
    async fn poll_members(&mut self) -> Result<pb::MemberListResponse, CallError> {
        let list = self.client.call_with_timeout(pb::MemberListRequest { linearizable: true }).await?;
        if list.header.unwrap_or_default().cluster_id != self.cluster_id {
            // From this machine, an advertised URL such as localhost can lead to another cluster.
            let message = "another cluster answers where a member should".to_owned();
            return Err(CallError { code: Code::Unavailable, message });
        }
        self.client.add_fallback_endpoints(list.members.iter().flat_map(|member| &member.client_urls));
        Ok(list)
    }

    /// Polls the member list until a member answers.
    async fn poll_members_with_retry(&mut self) -> Result<pb::MemberListResponse, Failure> {
        let until = Instant::now() + UNAVAILABLE_TIMEOUT;
        loop {
            let error = match self.poll_members().await {
                Ok(list) => return Ok(list),
                Err(error) => error,
            };
            if !matches!(error.code, Code::DeadlineExceeded | Code::Unavailable) {
                return Err(error.into());
            }
            if Instant::now() >= until {
                let message = format!(
                    "no member answers any more ({error}). The leader continues the replacement by itself: see `member list` \
                     with the --endpoints of another member, and repeat this command there with --resume if {:x} is still on it",
                    self.id
                );
                return Err(Failure::failed(message));
            }
            self.client.leave_endpoint();
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Adds the new member. It replaces a voter unless `replaces` is 0.
    async fn add(&mut self, replaces: u64) -> Result<u64, Failure> {
        let peer_urls = self.peer_urls.clone();
        let request = pb::MemberAddRequest { peer_urls, is_learner: true, auto_promote: true, replaces };
        let reply = change_membership(&mut self.client, request).await?;
        self.printer.print(Printable::MemberAdd { name: &self.name, reply: &reply })?;
        Ok(reply.member.unwrap_or_default().id)
    }

    async fn remove(&mut self) -> Result<(), Failure> {
        let list = match change_membership(&mut self.client, pb::MemberRemoveRequest { id: self.id }).await {
            Ok(reply) => pb::MemberListResponse { header: reply.header, members: reply.members },
            // A member that is asked to remove itself can be cut off before it learns the outcome. The other members know it.
            Err(error) if matches!(error.code, Code::DeadlineExceeded | Code::Unavailable) => {
                let list = self.poll_members_with_retry().await?;
                if list.members.iter().any(|member| member.id == self.id) {
                    return Err(error.into());
                }
                list
            }
            Err(error) => return Err(error.into()),
        };
        self.printer.print(Printable::MemberChanged(self.id, "removed from", &list))
    }

    /// Waits until the old member is gone, after the new one is promoted. The same configuration change removes the old
    /// member, but its second phase may still be under way. If the old member stays and this run added the new one,
    /// then no other member was removed in its place (a user promoted it, or the server does not support replacements).
    /// In that case this function removes the old member.
    async fn finish_removal(&mut self, was_added_here: bool) -> Result<(), Failure> {
        let until = Instant::now() + OLD_MEMBER_REMOVAL_TIMEOUT;
        loop {
            let list = self.poll_members_with_retry().await?;
            if list.members.iter().all(|member| member.id != self.id) {
                return self.printer.print(Printable::MemberChanged(self.id, "removed from", &list));
            }
            if Instant::now() < until {
                sleep(POLL_INTERVAL).await;
                continue;
            }
            if was_added_here {
                return self.remove().await;
            }
            let Self { id, name, .. } = self;
            let message = format!(
                "{name} has its vote, but not that of {id:x}, which is still a member: it was added for something else. See \
                 `member list`; if there is one voter too many now, remove {id:x} with `member remove {id:x}`"
            );
            return Err(Failure::failed(message));
        }
    }

    /// Waits until the new member runs, holds the data and was promoted.
    async fn wait_for_promotion(&mut self, new: u64) -> Result<(), Failure> {
        let name = &self.name;
        eprintln!("waiting until {name} ({new:x}) runs, holds the data and has its vote");
        let deadline = Instant::now() + self.timeout;
        loop {
            let list = self.poll_members_with_retry().await?;
            match list.members.iter().find(|member| member.id == new) {
                None => return Err(Failure::failed(format!("member {new:x} was removed meanwhile"))),
                Some(member) if !member.is_learner && !member.name.is_empty() => return Ok(()),
                Some(_) if Instant::now() >= deadline => {
                    let message = format!(
                        "member {new:x} has no vote yet: it is not running at {}, or is still catching up. Nothing \
                         else changes in the meantime. Start it and repeat this command with --resume, or remove it \
                         with `member remove \
                         {new:x}`",
                        self.peer_urls.join(",")
                    );
                    return Err(Failure::failed(message));
                }
                Some(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }
}

/// Retries a membership change until the members have been connected long enough for the cluster to accept it.
pub(super) async fn change_membership<Request: Call>(
    client: &mut Client,
    request: Request,
) -> Result<Request::Reply, CallError> {
    let until = Instant::now() + HEALTHY_TIMEOUT;
    loop {
        match client.call_with_timeout(request.clone()).await {
            Err(error) if server_error::is_unhealthy_cluster(&error) && Instant::now() < until => {
                sleep(POLL_INTERVAL).await
            }
            answered => return answered,
        }
    }
}
