//! Sends one request to every member, because each member knows only its own clients.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_go_compat::escape;
use quorate_proto::etcdserverpb::{Member, MemberListRequest, ResponseHeader};
use quorate_proto::quoratepb::{ActivityResponse, KillResponse};

use super::explained;
use crate::client::{Call, Client};
use quorate_cli_common::failure::Failure;

/// The time that the other members have for a login and an answer. An operator in a hurry must not wait long for a dead
/// member.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(3);

/// A reply that names its member.
pub(super) trait Signed {
    fn header(&self) -> ResponseHeader;
}

impl Signed for ActivityResponse {
    fn header(&self) -> ResponseHeader {
        self.header.unwrap_or_default()
    }
}

impl Signed for KillResponse {
    fn header(&self) -> ResponseHeader {
        self.header.unwrap_or_default()
    }
}

/// The connections to the members. They are kept for the next request.
pub(super) struct Survey {
    /// The client of the user's endpoints.
    pub(super) home: Client,
    others: HashMap<u64, Client>,
}

/// The replies of the members.
pub(super) struct Answers<Reply> {
    pub(super) replies: Vec<Reply>,
    /// A sentence for each member that gave no reply.
    pub(super) missing: Vec<String>,
}

impl<Reply> Answers<Reply> {
    /// Fails if a member is missing. Commands call this after they have printed what the others said.
    pub(super) fn ensure_whole(&self) -> Result<(), Failure> {
        if self.missing.is_empty() { Ok(()) } else { Err(Failure::failed(self.missing.join("\n"))) }
    }
}

impl Survey {
    pub(super) fn new(home: Client) -> Self {
        Self { home, others: HashMap::new() }
    }

    /// Asks the user's endpoint, and then all other members at their client URLs.
    pub(super) async fn ask<Request: Call<Reply: Signed>>(
        &mut self,
        request: Request,
    ) -> Result<Answers<Request::Reply>, Failure> {
        let members = self.home.ask(MemberListRequest { linearizable: false }).await?.members;
        let first = self.home.ask(request.clone()).await.map_err(explained)?;
        let ResponseHeader { cluster_id, member_id, .. } = first.header();

        // A member that has never started has no URLs, and no clients.
        let others = members.iter().filter(|member| member.id != member_id && !member.client_ur_ls.is_empty());
        let asking = others.map(|member| {
            let asked = ask_member(&self.home, member, self.others.remove(&member.id), request.clone());
            async move { (member, tokio::time::timeout(MEMBER_TIMEOUT, asked).await) }
        });

        let mut answers = Answers { replies: vec![first], missing: Vec::new() };
        for (member, asked) in join_all(asking).await {
            let reason = match asked {
                Ok(Ok((client, reply)))
                    if (reply.header().cluster_id, reply.header().member_id) == (cluster_id, member.id) =>
                {
                    self.others.insert(member.id, client);
                    answers.replies.push(reply);
                    continue;
                }
                Ok(Ok(_)) => "another member answers there".to_owned(),
                Ok(Err(failure)) => failure.message,
                Err(_) => "no answer".to_owned(),
            };
            let (name, urls) = (escape(member.name.as_bytes()), escape(member.client_ur_ls.join(",").as_bytes()));
            answers.missing.push(format!("the clients of member {name} ({urls}) are left out: {reason}"));
        }
        Ok(answers)
    }
}

async fn ask_member<Request: Call>(
    home: &Client,
    member: &Member,
    known: Option<Client>,
    request: Request,
) -> Result<(Client, Request::Reply), Failure> {
    let mut client = match known {
        Some(client) => client,
        None if home.would_expose_login(&member.client_ur_ls) => {
            return Err(Failure::failed("its URL has no TLS, and your credentials are not sent in clear text"));
        }
        None => Client::of_endpoints(&Arc::new(home.settings().quiet()), member.client_ur_ls.clone()).await?,
    };
    let reply = client.ask(request).await.map_err(explained)?;
    Ok((client, reply))
}
