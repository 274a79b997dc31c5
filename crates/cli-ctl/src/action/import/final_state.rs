//! Reads the state of etcd at the cut-over that no watch delivers: leases, compaction and alarms.
//!
//! Invariant: all of it is read while no imported key changes, but for the TTLs of leases. Those are read after the
//! last put, since a lease that is granted again under its old id leaves no other trace. Keys may expire meanwhile, or
//! a cut-over with many leases would never end.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join_all;
use quorate_datadir::follow::FinalState;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::quoratepb::{Checkpoint, LeaseRecord};

use super::changes::Progress;
use super::source::{AttemptError, Source, catch_up, one_key};
use super::users::AuthMonitor;
use crate::action::pages::range_of;
use crate::client::Client;
use quorate_cli_common::failure::{CallError, Failure};

const TTL_REQUESTS_IN_FLIGHT_MAX: usize = 64;
/// etcd's interval between two checkpoints of a lease, in seconds.
const CHECKPOINT_INTERVAL_S: i64 = 300;

/// etcd's `LeaseTimeToLive` responses by lease ID.
type LeaseTtls = BTreeMap<i64, pb::LeaseTimeToLiveResponse>;

/// Waits until the directory has etcd's newest revision, and returns the rest of the state.
pub(super) async fn read(
    source: &mut Source,
    progress: &Progress,
    users: &AuthMonitor,
    backup: &Checkpoint,
) -> Result<FinalState, Failure> {
    let (mut known, mut known_since) = (LeaseTtls::new(), 0);
    let attempt = async |client: &mut Client| {
        let pb::ResponseHeader { revision, raft_term: term, .. } = progress.poll(client).await?;
        progress.wait_for_revision(revision).await;
        ensure_still_at(revision, progress, client).await?;

        if std::mem::replace(&mut known_since, progress.last_put()) != progress.last_put() {
            known.clear();
        }
        let leases = leases(client, backup, &mut known).await?;
        let alarms = client.call_with_timeout(pb::AlarmRequest::default()).await?.alarms;
        let compact_revision = compact_revision(client, backup.compact_revision, revision).await?;
        let keys = count_keys(client, progress.prefix()).await?;
        users.check(client).await?;

        ensure_still_at(revision, progress, client).await?;
        Ok(FinalState { revision: progress.copied(), term, compact_revision, keys, leases, alarms })
    };
    source.retry("its final state", attempt).await
}

/// Fails if an imported key has changed after `revision`.
async fn ensure_still_at(revision: i64, progress: &Progress, client: &mut Client) -> Result<(), AttemptError> {
    progress.wait_for_revision(progress.poll(client).await?.revision).await;
    if progress.last_change() > revision {
        return Err(AttemptError::Transient("clients still write, or keys expire with their leases".to_owned()));
    }
    Ok(())
}

/// Returns whether a key with the prefix was written or deleted after the cut-over, at which there were `keys` of them.
pub(super) async fn has_changed(
    client: &mut Client,
    prefix: &[u8],
    revision: i64,
    keys: u64,
) -> Result<bool, CallError> {
    let (key, range_end) = range_of(prefix);
    let min_mod_revision = revision + 1;
    let newer = pb::RangeRequest { key, range_end, min_mod_revision, keys_only: true, limit: 1, ..Default::default() };
    let reply = client.call_without_deadline(newer).await?;
    Ok(!reply.kvs.is_empty() || reply.count.unsigned_abs() != keys)
}

pub(super) async fn count_keys(client: &mut Client, prefix: &[u8]) -> Result<u64, CallError> {
    let (key, range_end) = range_of(prefix);
    let all = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
    Ok(client.call_without_deadline(all).await?.count.unsigned_abs())
}

/// Finds the compaction revision by binary search, starting from the snapshot's. Returns -1 if nothing is compacted.
async fn compact_revision(client: &mut Client, copied: i64, newest: i64) -> Result<i64, CallError> {
    let mut is_compacted = async |revision| match client.call_with_timeout(one_key(revision)).await {
        Ok(_) => Ok(false),
        Err(error) if error.is_compacted() => Ok(true),
        Err(error) => Err(error),
    };
    let (mut compacted, mut available) = (copied.max(1), newest);
    if !is_compacted(compacted).await? {
        return Ok(copied);
    }

    while available - compacted > 1 {
        let middle = compacted + (available - compacted) / 2;
        if is_compacted(middle).await? { compacted = middle } else { available = middle }
    }
    Ok(available)
}

async fn leases(
    client: &mut Client,
    backup: &Checkpoint,
    known: &mut LeaseTtls,
) -> Result<Vec<LeaseRecord>, AttemptError> {
    let listed = lease_ids(client).await?;
    known.retain(|id, _| listed.contains(id));
    let ids: Vec<i64> = listed.into_iter().filter(|id| !known.contains_key(id)).collect();
    let shares = ids.chunks(ids.len().div_ceil(TTL_REQUESTS_IN_FLIGHT_MAX).max(1));
    let replies = try_join_all(shares.map(|ids| fetch_ttls(client.clone(), ids))).await?;
    let (found, missing): (Vec<_>, Vec<_>) =
        replies.into_iter().flatten().partition(|(_, reply)| reply.granted_ttl > 0);
    known.extend(found);

    // The TTLs come from the leader, and a new leader may not have applied every grant yet.
    if !missing.is_empty() {
        let listed = lease_ids(client).await?;
        if let Some((id, _)) = missing.iter().find(|(id, _)| listed.contains(id)) {
            return Err(AttemptError::Transient(format!("the leader does not know the lease {id:x}")));
        }
    }

    let checkpointed_s: BTreeMap<i64, i64> = backup.leases.iter().map(|lease| (lease.id, lease.remaining_s)).collect();
    let record = |(&id, reply): (&i64, &pb::LeaseTimeToLiveResponse)| {
        let remaining_s = imported_ttl_s(reply.granted_ttl, reply.ttl, checkpointed_s.get(&id).copied().unwrap_or(0));
        LeaseRecord { id, ttl_s: reply.granted_ttl, renewals: 0, remaining_s }
    };
    Ok(known.iter().map(record).collect())
}

/// etcd lists the leases that the asked member has applied, so the same member must have caught up.
async fn lease_ids(client: &mut Client) -> Result<BTreeSet<i64>, AttemptError> {
    let member_id = catch_up(client).await?.member_id;
    let reply = client.call_without_deadline(pb::LeaseLeasesRequest {}).await?;
    if reply.header.unwrap_or_default().member_id != member_id {
        return Err(AttemptError::Transient("two members answer at one endpoint".to_owned()));
    }
    Ok(reply.leases.iter().map(|lease| lease.id).collect())
}

async fn fetch_ttls(mut client: Client, ids: &[i64]) -> Result<Vec<(i64, pb::LeaseTimeToLiveResponse)>, CallError> {
    let mut replies = Vec::with_capacity(ids.len());
    for &id in ids {
        replies.push((id, client.call_with_timeout(pb::LeaseTimeToLiveRequest { id, keys: false }).await?));
    }
    Ok(replies)
}

/// Returns the remaining TTL with which a lease starts in the new cluster, or 0 for its full TTL.
///
/// A lease keeps its remaining time if the snapshot's checkpoint (`checkpointed_s`) still holds, or if etcd could have made
/// one. Any other lease may belong to a session, whose client needs time to find the new cluster.
fn imported_ttl_s(ttl_s: i64, remaining_s: i64, checkpointed_s: i64) -> i64 {
    let is_checkpointed = checkpointed_s > 0 && remaining_s <= checkpointed_s;
    let is_idle = is_checkpointed || ttl_s.saturating_sub(remaining_s) >= CHECKPOINT_INTERVAL_S;
    // etcd rounds the remaining time down.
    if is_idle { remaining_s.max(0).saturating_add(1).min(ttl_s) } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lease_without_renewals_keeps_its_remaining_time() {
        assert_eq!(imported_ttl_s(10, 3, 0), 0, "a session");
        assert_eq!(imported_ttl_s(3_600, 99, 0), 100);
        assert_eq!(imported_ttl_s(60, 19, 20), 20);
        assert_eq!(imported_ttl_s(3_600, 3_590, 600), 0, "renewed after its checkpoint");
        assert_eq!(imported_ttl_s(3_600, -1, 0), 1, "over, and not revoked yet");
        assert_eq!(imported_ttl_s(3_600, i64::MAX, 600), 0, "a leader that has not taken the leases over");
    }
}
