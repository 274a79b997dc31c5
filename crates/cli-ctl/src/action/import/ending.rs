//! Reads the state of etcd at the cut-over that no watch delivers: leases, compaction and alarms.
//!
//! Invariant: all of it is read while etcd stays at one revision, but for the TTLs of leases. Those are read after the
//! last put, since a lease that is granted again under its old id leaves no other trace. Keys may expire meanwhile, or
//! a cut-over with many leases would never end.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use quorate_datadir::follow::FinalState;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::{Checkpoint, LeaseRecord};

use super::changes::Position;
use super::source::{Setback, Source, catch_up, one_key};
use super::users::Users;
use crate::action::pages::range_of;
use crate::client::Client;
use quorate_cli_common::failure::{CallError, Failure};

/// Leases that are asked about at the same time.
const LEASES_ASKED_MAX: usize = 64;
/// etcd's interval between two checkpoints of a lease, seconds.
const CHECKPOINT_INTERVAL_S: i64 = 300;

/// What etcd has told of each lease.
type Times = BTreeMap<i64, pb::LeaseTimeToLiveResponse>;

/// Waits until the directory has etcd's newest revision, and returns the rest of the state.
pub(super) async fn find(
    source: &mut Source,
    position: &Position,
    users: &Users,
    backup: &Checkpoint,
) -> Result<FinalState, Failure> {
    let (mut known, mut known_since) = (Times::new(), 0);
    let attempt = async |client: &mut Client| {
        let pb::ResponseHeader { revision, raft_term: term, .. } = position.look(client).await?;
        position.reach(revision).await;
        ensure_still_at(revision, position, client).await?;

        if std::mem::replace(&mut known_since, position.last_put()) != position.last_put() {
            known.clear();
        }
        let leases = leases(client, backup, &mut known).await?;
        let alarms = client.ask(pb::AlarmRequest::default()).await?.alarms;
        let compact_revision = compact_revision(client, backup.compact_revision, revision).await?;
        let keys = keys(client).await?;
        users.check(client).await?;

        ensure_still_at(revision, position, client).await?;
        Ok(FinalState { revision, term, compact_revision, keys, leases, alarms })
    };
    source.persist("its final state", attempt).await
}

async fn ensure_still_at(revision: i64, position: &Position, client: &mut Client) -> Result<(), Setback> {
    if position.look(client).await?.revision != revision || position.copied() != revision {
        return Err(Setback::Passing("clients still write, or keys expire with their leases".to_owned()));
    }
    Ok(())
}

async fn keys(client: &mut Client) -> Result<u64, CallError> {
    let (key, range_end) = range_of(b"");
    let all = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
    Ok(client.call_without_deadline(all).await?.count.unsigned_abs())
}

/// The revision up to which history is compacted, by binary search from the snapshot's; -1: nothing is.
async fn compact_revision(client: &mut Client, copied: i64, newest: i64) -> Result<i64, CallError> {
    let mut is_gone = async |revision| match client.ask(one_key(revision)).await {
        Ok(_) => Ok(false),
        Err(error) if error.is_of_compaction() => Ok(true),
        Err(error) => Err(error),
    };
    let (mut gone, mut kept) = (copied.max(1), newest);
    if !is_gone(gone).await? {
        return Ok(copied);
    }

    while kept - gone > 1 {
        let middle = gone + (kept - gone) / 2;
        if is_gone(middle).await? { gone = middle } else { kept = middle }
    }
    Ok(kept)
}

async fn leases(client: &mut Client, backup: &Checkpoint, known: &mut Times) -> Result<Vec<LeaseRecord>, Setback> {
    let listed = lease_ids(client).await?;
    known.retain(|id, _| listed.contains(id));
    let ids: Vec<i64> = listed.into_iter().filter(|id| !known.contains_key(id)).collect();
    let shares = ids.chunks(ids.len().div_ceil(LEASES_ASKED_MAX).max(1));
    let replies = try_join_all(shares.map(|ids| times(client.clone(), ids))).await?;
    let (found, ended): (Vec<_>, Vec<_>) = replies.into_iter().flatten().partition(|(_, reply)| reply.granted_ttl > 0);
    known.extend(found);

    // The leader tells the times, and a new leader may not have applied every grant yet.
    if !ended.is_empty() {
        let listed = lease_ids(client).await?;
        if let Some((id, _)) = ended.iter().find(|(id, _)| listed.contains(id)) {
            return Err(Setback::Passing(format!("the leader does not know the lease {id:x}")));
        }
    }

    let noted_s: BTreeMap<i64, i64> = backup.leases.iter().map(|lease| (lease.id, lease.remaining_s)).collect();
    let record = |(&id, reply): (&i64, &pb::LeaseTimeToLiveResponse)| {
        let remaining_s = kept_time_s(reply.granted_ttl, reply.ttl, noted_s.get(&id).copied().unwrap_or(0));
        LeaseRecord { id, ttl_s: reply.granted_ttl, renewals: 0, remaining_s }
    };
    Ok(known.iter().map(record).collect())
}

/// etcd lists the leases that the asked member has applied, so the same member must have caught up.
async fn lease_ids(client: &mut Client) -> Result<BTreeSet<i64>, Setback> {
    let member_id = catch_up(client).await?.member_id;
    let reply = client.call_without_deadline(pb::LeaseLeasesRequest {}).await?;
    if reply.header.unwrap_or_default().member_id != member_id {
        return Err(Setback::Passing("two members answer at one endpoint".to_owned()));
    }
    Ok(reply.leases.iter().map(|lease| lease.id).collect())
}

async fn times(mut client: Client, ids: &[i64]) -> Result<Vec<(i64, pb::LeaseTimeToLiveResponse)>, CallError> {
    let mut replies = Vec::with_capacity(ids.len());
    for &id in ids {
        replies.push((id, client.ask(pb::LeaseTimeToLiveRequest { id, keys: false }).await?));
    }
    Ok(replies)
}

/// The time with which a lease begins in the new cluster; 0: its whole TTL.
///
/// A lease keeps its remaining time if the snapshot's checkpoint (`noted_s`) still holds, or if etcd could have made
/// one. Any other lease may belong to a session, whose client needs time to find the new cluster.
fn kept_time_s(ttl_s: i64, remaining_s: i64, noted_s: i64) -> i64 {
    let is_noted = noted_s > 0 && remaining_s <= noted_s;
    let is_idle = is_noted || ttl_s.saturating_sub(remaining_s) >= CHECKPOINT_INTERVAL_S;
    // etcd rounds the remaining time down.
    if is_idle { remaining_s.max(0).saturating_add(1).min(ttl_s) } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lease_without_renewals_keeps_its_remaining_time() {
        assert_eq!(kept_time_s(10, 3, 0), 0, "a session");
        assert_eq!(kept_time_s(3_600, 99, 0), 100);
        assert_eq!(kept_time_s(60, 19, 20), 20);
        assert_eq!(kept_time_s(3_600, 3_590, 600), 0, "renewed after its checkpoint");
        assert_eq!(kept_time_s(3_600, -1, 0), 1, "over, and not revoked yet");
        assert_eq!(kept_time_s(3_600, i64::MAX, 600), 0, "a leader that has not taken the leases over");
    }
}
