//! Sends one request to every member, because each member knows only its own clients.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_go_compat::escape;
use quorate_proto::etcdserverpb::{Member, MemberListRequest, ResponseHeader};
use quorate_proto::quoratepb::{ActivityResponse, KillResponse};

use super::explain_unknown_method;
use crate::client::{Call, Client};
use quorate_cli_common::failure::Failure;

/// The timeout for the login and the call at each other member. It is short, so that a dead member does not hold up an
/// operator.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);

/// A reply whose header identifies the member that sent it.
pub(super) trait HasHeader {
    fn header(&self) -> ResponseHeader;
}

impl HasHeader for ActivityResponse {
    fn header(&self) -> ResponseHeader {
        self.header.unwrap_or_default()
    }
}

impl HasHeader for KillResponse {
    fn header(&self) -> ResponseHeader {
        self.header.unwrap_or_default()
    }
}

/// Sends requests to all members, and keeps the connections for the next request.
pub(super) struct Broadcaster {
    /// The client of the user's endpoints.
    pub(super) primary: Client,
    others: HashMap<u64, Client>,
}

/// The replies of the members.
pub(super) struct MemberReplies<Reply> {
    pub(super) replies: Vec<Reply>,
    /// A sentence for each member that gave no reply.
    pub(super) missing: Vec<String>,
}

impl<Reply> MemberReplies<Reply> {
    /// Fails if a member did not reply. Commands call this after they have printed the other replies.
    pub(super) fn ensure_complete(&self) -> Result<(), Failure> {
        if self.missing.is_empty() { Ok(()) } else { Err(Failure::failed(self.missing.join("\n"))) }
    }
}

impl Broadcaster {
    pub(super) fn new(primary: Client) -> Self {
        Self { primary, others: HashMap::new() }
    }

    /// Sends the request to the user's endpoint, and then to all other members at their client URLs.
    pub(super) async fn broadcast<Request: Call<Reply: HasHeader>>(
        &mut self,
        request: Request,
    ) -> Result<MemberReplies<Request::Reply>, Failure> {
        let members = self.primary.call_with_timeout(MemberListRequest { linearizable: false }).await?.members;
        let first = self.primary.call_with_timeout(request.clone()).await.map_err(explain_unknown_method)?;
        let ResponseHeader { cluster_id, member_id, .. } = first.header();

        // A member that has never started has no URLs, and no clients.
        let others = members.iter().filter(|member| member.id != member_id && !member.client_urls.is_empty());
        let calls = others.map(|member| {
            let call = call_member(&self.primary, member, self.others.remove(&member.id), request.clone());
            async move { (member, tokio::time::timeout(MEMBER_TIMEOUT, call).await) }
        });

        let mut responses = MemberReplies { replies: vec![first], missing: Vec::new() };
        for (member, result) in join_all(calls).await {
            let reason = match result {
                Ok(Ok((client, reply)))
                    if (reply.header().cluster_id, reply.header().member_id) == (cluster_id, member.id) =>
                {
                    self.others.insert(member.id, client);
                    responses.replies.push(reply);
                    continue;
                }
                Ok(Ok(_)) => "another member answers there".to_owned(),
                Ok(Err(failure)) => failure.message,
                Err(_) => "no answer".to_owned(),
            };
            let (name, urls) = (escape(member.name.as_bytes()), escape(member.client_urls.join(",").as_bytes()));
            responses.missing.push(format!("the clients of member {name} ({urls}) are left out: {reason}"));
        }
        Ok(responses)
    }
}

async fn call_member<Request: Call>(
    primary: &Client,
    member: &Member,
    cached: Option<Client>,
    request: Request,
) -> Result<(Client, Request::Reply), Failure> {
    let mut client = match cached {
        Some(client) => client,
        None if primary.would_expose_login(&member.client_urls) => {
            return Err(Failure::failed("its URL has no TLS, and your credentials are not sent in clear text"));
        }
        None => Client::of_endpoints(&Arc::new(primary.settings().quiet()), member.client_urls.clone()).await?,
    };
    let reply = client.call_with_timeout(request).await.map_err(explain_unknown_method)?;
    Ok((client, reply))
}
