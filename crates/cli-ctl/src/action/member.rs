//! `member`: add, allow, list, promote, remove, update.
//!
//! Invalid peer URLs are refused before a request is sent.

use quorate_go_compat::urls::parse;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::{MemberAllowRequest, MemberAllowResponse};

use super::server_error;
use crate::client::{Client, check_names};
use crate::invocation::{Invocation, QUORATE_PROGRAM};
use quorate_cli_common::failure::{self, Failure};
use quorate_cli_common::member_name::{self, NameError};
use quorate_cli_common::print::Printable;
use quorate_go_compat::parse_uint;

/// `member add`
pub(crate) async fn add(mut invocation: Invocation) -> Result<(), Failure> {
    let name = match invocation.words() {
        [] => return Err(Failure::arguments("member name not provided")),
        [name] => name.clone(),
        words => return Err(Failure::arguments(too_many_arguments(words))),
    };
    let peer_urls = peer_urls(&invocation)?;
    // Only `quorate ctl` knows the flag.
    let auto_promote = invocation.values.is_given("auto-promote") && invocation.values.is_set("auto-promote");
    let is_learner = invocation.values.is_set("learner") || auto_promote;
    let (mut client, printer) = invocation.client().await?;
    check_urls(&peer_urls)?;
    let request = pb::MemberAddRequest { peer_urls, is_learner, auto_promote, replaces: 0 };
    let reply = client.call_with_timeout(request).await?;
    printer.print(Printable::MemberAdd { name: &name, reply: &reply })
}

/// Returns the error for extra arguments, with a hint for each URL that may lack its flag.
fn too_many_arguments(words: &[String]) -> String {
    let urls = words.iter().filter(|word| word.to_lowercase().starts_with("http"));
    let hints = urls.map(|url| format!(", did you mean --peer-urls={url}"));
    std::iter::once("too many arguments".to_owned()).chain(hints).collect()
}

/// `member list`
pub(crate) async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    let consistency = invocation.values.text("consistency").to_owned();
    let linearizable = match consistency.as_str() {
        "l" => true,
        "s" => false,
        // etcdctl names the default here, whatever was given.
        _ => return Err(Failure::new(failure::FEATURE, "unknown consistency flag \"l\"")),
    };
    let (mut client, printer) = invocation.client().await?;
    let reply = client.call_with_timeout(pb::MemberListRequest { linearizable }).await?;
    printer.print(Printable::MemberList(&reply))
}

/// `member promote`
pub(crate) async fn promote(mut invocation: Invocation) -> Result<(), Failure> {
    let member = member_argument(&invocation)?;
    let (mut client, printer) = invocation.client().await?;
    let member = member.id(&mut client).await?;
    let pb::MemberPromoteResponse { header, members } =
        client.call_with_timeout(pb::MemberPromoteRequest { id: member }).await?;
    printer.print(Printable::MemberChanged(member, "promoted in", &pb::MemberListResponse { header, members }))
}

/// `member remove`
pub(crate) async fn remove(mut invocation: Invocation) -> Result<(), Failure> {
    let member = member_argument(&invocation)?;
    let (mut client, printer) = invocation.client().await?;
    let member = member.id(&mut client).await?;
    let pb::MemberRemoveResponse { header, members } =
        client.call_with_timeout(pb::MemberRemoveRequest { id: member }).await?;
    printer.print(Printable::MemberChanged(member, "removed from", &pb::MemberListResponse { header, members }))
}

/// `member allow`
pub(crate) async fn allow(mut invocation: Invocation) -> Result<(), Failure> {
    let names = invocation.words().to_vec();
    if names.is_empty() || names.iter().any(String::is_empty) {
        return Err(Failure::arguments("member allow needs the names of the members that may join"));
    }
    let (mut client, printer) = invocation.client().await?;
    match allow_names(&mut client, names.clone()).await? {
        Some(reply) => printer.print_with_text(&reply, &format!("May join without data: {}\n", names.join(", "))),
        None => printer.print_with_text(
            &MemberAllowResponse::default(),
            "Nothing was changed: this server does not remember the names of members\n",
        ),
    }
}

/// Returns `None` if the cluster cannot record the names. It then remembers no removed names either.
pub(super) async fn allow_names(
    client: &mut Client,
    names: Vec<String>,
) -> Result<Option<MemberAllowResponse>, Failure> {
    match client.call_with_timeout(MemberAllowRequest { names }).await {
        Ok(reply) => Ok(Some(reply)),
        Err(error) if server_error::is_unknown_method(&error) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// `member update`
pub(crate) async fn update(mut invocation: Invocation) -> Result<(), Failure> {
    let member = member_argument(&invocation)?;
    let peer_urls = peer_urls(&invocation)?;
    let (mut client, printer) = invocation.client().await?;
    check_urls(&peer_urls)?;
    let member = member.id(&mut client).await?;
    let pb::MemberUpdateResponse { header, members } =
        client.call_with_timeout(pb::MemberUpdateRequest { id: member, peer_urls }).await?;
    printer.print(Printable::MemberChanged(member, "updated in", &pb::MemberListResponse { header, members }))
}

fn member_argument(invocation: &Invocation) -> Result<MemberArgument, Failure> {
    match invocation.words() {
        [word] => MemberArgument::read(invocation, word)
            .map_err(|reason| Failure::arguments(format!("bad member ID arg ({reason}), expecting ID in Hex"))),
        _ if invocation.program == QUORATE_PROGRAM => Err(Failure::arguments("the name or ID of one member is needed")),
        _ => Err(Failure::arguments("member ID is not provided")),
    }
}

/// A member as the command line names it.
pub(super) enum MemberArgument {
    Id(u64),
    /// The member list decides whether the word is a name or an ID.
    NameOrId(String),
}

impl MemberArgument {
    /// Reads a word. Under the name etcdctl it must be a hexadecimal ID, and the error is that of Go's parser.
    pub(super) fn read(invocation: &Invocation, word: &str) -> Result<Self, String> {
        if invocation.program != QUORATE_PROGRAM {
            return parse_uint(word, 16).map(Self::Id);
        }
        Ok(member_name::unambiguous_id(word).map_or_else(|| Self::NameOrId(word.to_owned()), Self::Id))
    }

    /// Returns the member's ID, and asks the cluster for it if necessary.
    pub(super) async fn id(&self, client: &mut Client) -> Result<u64, Failure> {
        match self {
            Self::Id(id) => Ok(*id),
            Self::NameOrId(word) => {
                // A member that lags could still have the name for a member that was replaced.
                let list = client.call_with_timeout(pb::MemberListRequest { linearizable: true }).await?;
                resolve(word, &list.members).map_err(Failure::from)
            }
        }
    }
}

/// Returns the ID that a name or an ID means in a member list.
pub(super) fn resolve(word: &str, members: &[pb::Member]) -> Result<u64, NameError> {
    let members: Vec<(u64, &str)> = members.iter().map(|member| (member.id, member.name.as_str())).collect();
    member_name::resolve(word, &members)
}

/// The value of `--peer-urls`, which must be given.
pub(super) fn peer_urls(invocation: &Invocation) -> Result<Vec<String>, Failure> {
    let urls = invocation.values.texts("peer-urls");
    if urls.is_empty() { Err(Failure::arguments("member peer urls not provided")) } else { Ok(urls) }
}

/// Refuses URLs on which no member can listen.
pub(super) fn check_urls(urls: &[String]) -> Result<(), Failure> {
    urls.iter().try_for_each(|url| parse(url.trim()).map(drop)).map_err(Failure::failed)?;
    Ok(check_names(urls)?)
}
