//! `member keep`: removes the members that are not named, one after the other. It can be repeated.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_proto::etcdserverpb as pb;
use tokio::time::timeout;

use super::replace::change_membership;
use crate::client::Client;
use crate::invocation::Invocation;
use crate::settings::Settings;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::Printable;

/// A member that takes longer to list the members counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// `member keep`
pub(crate) async fn keep(mut invocation: Invocation) -> Result<(), Failure> {
    let names = invocation.words().to_vec();
    if names.is_empty() {
        return Err(Failure::arguments("member keep needs the names of the members to keep"));
    }
    let sets = invocation.values.texts("only-pods-of");
    // An empty list permits no removal, since it may come from a variable that is not set.
    let removable = invocation.values.is_given("remove-only").then(|| invocation.values.texts("remove-only"));
    let (mut client, printer) = invocation.client().await?;
    let pb::MemberListResponse { header, members } =
        client.call_with_timeout(pb::MemberListRequest { linearizable: true }).await?;
    let is_exempt = |name: &String| {
        !sets.is_empty() && !sets.iter().any(|set| is_pod_of(set, name))
            || removable.as_ref().is_some_and(|removable| name.is_empty() || !removable.contains(name))
    };
    let (kept, leaving): (Vec<_>, Vec<_>) =
        members.iter().partition(|member| names.contains(&member.name) || is_exempt(&member.name));

    // A mistyped name would remove the member that was meant.
    let unknown = names
        .iter()
        .find(|name| !kept.iter().any(|member| member.name == **name && (!member.is_learner || member.is_replica)));
    if let (Some(name), false) = (unknown, leaving.is_empty()) {
        return Err(Failure::failed(format!(
            "no voting member or replica is named {name:?} (see `member list`). Nothing was removed"
        )));
    }

    // The cluster still counts a member that has just hung as connected, so each member is probed.
    let probes =
        members.iter().map(|member| async { is_reachable(client.settings(), member).await.then_some(member.id) });
    let alive: Vec<u64> =
        if leaving.is_empty() { Vec::new() } else { join_all(probes).await.into_iter().flatten().collect() };
    let voters: Vec<_> = kept.iter().filter(|member| !member.is_learner).collect();
    let unreachable: Vec<&str> =
        voters.iter().filter(|member| !alive.contains(&member.id)).map(|member| member.name.as_str()).collect();
    if !leaving.is_empty() && unreachable.len() * 2 >= voters.len() {
        return Err(Failure::failed(format!(
            "the members that stay would have no quorum: no answer at the client URLs of {}. Nothing was removed",
            unreachable.join(", ")
        )));
    }

    // Unreachable members are removed first, which costs no live vote. The member that serves this client is removed
    // last.
    let endpoint_id = header.unwrap_or_default().member_id;
    let mut ids: Vec<u64> = leaving.iter().map(|member| member.id).collect();
    ids.sort_by_key(|id| (*id == endpoint_id, alive.contains(id)));
    for id in ids {
        let reply = change_membership(&mut client, pb::MemberRemoveRequest { id }).await?;
        let list = pb::MemberListResponse { header: reply.header, members: reply.members };
        printer.print(Printable::MemberChanged(id, "removed from", &list))?;
    }
    Ok(())
}

/// Returns whether `name` has the form that a StatefulSet gives to its pods.
fn is_pod_of(set: &str, name: &str) -> bool {
    name.rsplit_once('-').is_some_and(|(owner, number)| owner == set && number.parse::<u32>().is_ok())
}

/// Returns whether this member, and not another one, answers at its client URLs.
async fn is_reachable(settings: &Arc<Settings>, member: &pb::Member) -> bool {
    let list = async {
        let mut client = Client::of_endpoints(&Arc::new(settings.quiet()), member.client_urls.clone()).await.ok()?;
        client.call_with_timeout(pb::MemberListRequest { linearizable: false }).await.ok()?.header
    };
    timeout(PROBE_TIMEOUT, list).await.ok().flatten().is_some_and(|header| header.member_id == member.id)
}
