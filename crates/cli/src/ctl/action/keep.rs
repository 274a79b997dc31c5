//! `member keep`: removes the members that are not named, one after the other. It can be repeated.

use quorate_proto::etcdserverpb as pb;

use super::replace::change;
use crate::ctl::entry::Invocation;
use crate::ctl::failure::Failure;
use crate::ctl::print::Reply;

/// `member keep`
pub(crate) async fn keep(mut run: Invocation) -> Result<(), Failure> {
    let names = run.words().to_vec();
    if names.is_empty() {
        return Err(Failure::arguments("the names of the members that stay are needed"));
    }
    let (mut client, printer) = run.client().await?;
    let pb::MemberListResponse { header, members } = client.ask(pb::MemberListRequest { linearizable: true }).await?;
    let (kept, leaving): (Vec<_>, Vec<_>) = members.iter().partition(|member| names.contains(&member.name));

    // A mistyped name would remove the member that was meant.
    let unknown = names.iter().find(|name| !kept.iter().any(|member| member.name == **name && !member.is_learner));
    if let (Some(name), false) = (unknown, leaving.is_empty()) {
        return Err(Failure::failed(format!(
            "no member with a vote is named {name:?} (see `member list`). Nothing was removed"
        )));
    }

    // The member that was asked may be among those that leave, and goes last.
    let asked = header.unwrap_or_default().member_id;
    let mut ids: Vec<u64> = leaving.iter().map(|member| member.id).collect();
    ids.sort_by_key(|&id| id == asked);
    for id in ids {
        let reply = change(&mut client, pb::MemberRemoveRequest { id }).await?;
        let list = pb::MemberListResponse { header: reply.header, members: reply.members };
        printer.print(Reply::MemberChanged(id, "removed from", &list))?;
    }
    Ok(())
}
