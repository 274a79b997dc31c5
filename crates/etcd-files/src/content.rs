//! Converts between our checkpoint and the buckets of a backend file that hold everything but the records.
//!
//! Pairs are produced in key order. A pair that cannot be decoded fails the whole read.

use crate::bbolt::{FileError, Reader};
use crate::messages::Lease;
use crate::schema;
use crate::v2::bucket as v2_bucket;
use bytes::Bytes;
use prost::Message;
use quorate_etcd_releases::Release;
use quorate_proto::authpb;
use quorate_proto::etcdserverpb::{AlarmMember, Member};
use quorate_proto::quoratepb::{AuthRecord, Checkpoint, LeaseRecord, Limit, Timeline, UserRecord, V2Record, limit};
use quorate_store::meta::admissions::{Admission, Admissions};
use quorate_store::meta::feature_level::FeatureLevel;
use quorate_store::meta::limits::LIMITS_MAX;
use quorate_store::reader::space::client_alarms;
use quorate_store::v2::{Replay, level_of};
use std::collections::BTreeMap;
use thiserror::Error;

/// Why a file's contents cannot be imported.
#[derive(Debug, Error)]
pub enum ContentError {
    /// The file is corrupt.
    #[error(transparent)]
    File(#[from] FileError),
    /// A pair cannot be decoded.
    #[error("bucket {bucket}: {what}")]
    Pair {
        /// The bucket that holds the pair.
        bucket: &'static str,
        /// What was found.
        what: String,
    },
    /// Writing the new store failed.
    #[error(transparent)]
    Disk(#[from] quorate_store::error::DiskError),
}

pub(crate) fn refused<T>(bucket: &'static str, what: impl Into<String>) -> Result<T, ContentError> {
    Err(ContentError::Pair { bucket, what: what.into() })
}

/// Everything but the records.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Content {
    /// The file's state in the form of our store, without the revision, which only the records tell. A file of 3.4 has
    /// no term and no voters. `auth` is `None` if there were never users or roles; `v2` if nobody used it, or the file
    /// is etcd's.
    ///
    /// The compact revision includes a compaction that is only scheduled, as etcd's does after a start. It is -1 if
    /// there was none.
    pub checkpoint: Checkpoint,
    /// The file's storage version, which is empty before etcd 3.6.
    pub storage_version: String,
}

impl Content {
    /// Returns the release that the cluster has agreed on. During an upgrade, some members run the next one.
    pub(crate) fn release(&self) -> Option<Release> {
        Release::parse(&self.checkpoint.cluster_version)
    }

    /// Returns whether etcd 3.5 or older has last run on the file. Those keep the storage version of a snapshot that they restore.
    pub fn is_before_3_6(&self) -> bool {
        self.storage_version.is_empty()
            || ["3.4.", "3.5."].iter().any(|old| self.checkpoint.cluster_version.starts_with(old))
    }
}

/// The pairs of a small bucket.
pub(crate) type SmallBucket = BTreeMap<Vec<u8>, Vec<u8>>;

impl Content {
    /// Reads everything but the records from a file.
    pub fn read(reader: &Reader) -> Result<Self, ContentError> {
        let mut content = Self::default();
        for bucket in reader.buckets()? {
            let mut pairs = reader.pairs(&bucket)?;
            let known = schema::BUCKETS.into_iter().find(|name| name.as_bytes() == bucket.name);
            let Some(name) = known.filter(|&name| name != schema::KEY) else { continue };
            while let Some((key, value)) = pairs.next()? {
                content.take(name, key, value).or_else(|what| refused(name, what))?;
            }
        }
        complete(&mut content.checkpoint);
        Ok(content)
    }

    /// Takes a pair of a small bucket. An error says what was found instead.
    fn take(&mut self, bucket: &str, key: &[u8], value: &[u8]) -> Result<(), String> {
        let checkpoint = &mut self.checkpoint;
        match bucket {
            schema::META => self.take_meta(key, value)?,
            schema::AUTH | schema::AUTH_USERS | schema::AUTH_ROLES => {
                take_auth(checkpoint.auth.get_or_insert_default(), bucket, key, value)?;
            }
            schema::LEASE => {
                let lease = Lease::decode(value).map_err(|_| "a value that is no lease")?;
                let Lease { id, ttl: ttl_s, remaining_ttl } = lease;
                checkpoint.leases.push(LeaseRecord { id, ttl_s, renewals: 0, remaining_s: remaining_ttl.max(0) });
            }
            schema::ALARM => checkpoint.alarms.push(AlarmMember::decode(key).map_err(|_| "a key that is no alarm")?),
            schema::MEMBERS => checkpoint.members.push(schema::parse_member(value).ok_or("a value that is no member")?),
            schema::MEMBERS_REMOVED => {
                checkpoint.removed_members.push(schema::parse_member_key(key).ok_or("a key that is no member's id")?);
            }
            schema::CLUSTER if key == schema::CLUSTER_VERSION.as_bytes() => {
                checkpoint.cluster_version = String::from_utf8_lossy(value).into_owned();
            }
            schema::CLUSTER if key == schema::DOWNGRADE.as_bytes() => {
                checkpoint.downgrade_target = schema::parse_downgrade(value).unwrap_or_default();
            }
            // etcd carries the bucket along, but changes the index in `meta`, which has been read already.
            schema::OWN_V2 if value == checkpoint.applied_index.to_be_bytes() => {
                checkpoint.timeline = Some(Timeline { came_from_etcd: Some(false), ..Timeline::default() });
            }
            schema::LIMITS => take_limit(checkpoint, value)?,
            schema::REMOVED_NAMES => {
                let name = std::str::from_utf8(value).map_err(|_| "a value that is no name")?;
                let mut admissions = Admissions::load(&checkpoint.admissions);
                admissions.set(name, Admission::Removed);
                checkpoint.admissions = admissions.record();
            }
            schema::V2 => {
                let tree = checkpoint.v2.get_or_insert_default();
                v2_bucket::take(tree, key, value).ok_or("a pair that is no part of a tree")?;
            }
            _ => {}
        }
        Ok(())
    }

    fn take_meta(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        let name = std::str::from_utf8(key).unwrap_or_default();
        let unreadable = || format!("{name} cannot be read");
        let number = || value.try_into().map(u64::from_be_bytes).map_err(|_| unreadable());
        let checkpoint = &mut self.checkpoint;
        match name {
            schema::CONSISTENT_INDEX => checkpoint.applied_index = number()?,
            schema::TERM => checkpoint.applied_term = number()?,
            schema::CONF_STATE => checkpoint.conf_state = Some(schema::parse_conf_state(value).ok_or_else(unreadable)?),
            schema::STORAGE_VERSION => self.storage_version = String::from_utf8_lossy(value).into_owned(),
            schema::SCHEDULED_COMPACT | schema::FINISHED_COMPACT => {
                let (revision, _) = schema::parse_revision(value).ok_or_else(unreadable)?;
                checkpoint.compact_revision = checkpoint.compact_revision.max(revision.main);
            }
            _ => {}
        }
        Ok(())
    }
}

fn take_limit(checkpoint: &mut Checkpoint, value: &[u8]) -> Result<(), &'static str> {
    let limit = Limit::decode(value).map_err(|_| "a value that is no limit")?;
    if limit.kind() == limit::Kind::Requests && (limit.amount == 0 || limit.permanent_amount == Some(0)) {
        return Err("a rate of zero");
    }
    if checkpoint.limits.len() == LIMITS_MAX {
        return Err("too many limits");
    }
    // Earlier releases would drop the permanent limit.
    if limit.permanent_amount.is_some() {
        checkpoint.feature_level = FeatureLevel::V0_8.0;
    }
    checkpoint.limits.push(limit);
    Ok(())
}

fn take_auth(auth: &mut AuthRecord, bucket: &str, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
    match bucket {
        schema::AUTH_USERS => {
            let user = authpb::User::decode(value).map_err(|_| "a value that is no user")?;
            auth.users.push(UserRecord { user: Some(user), ..UserRecord::default() });
        }
        schema::AUTH_ROLES => {
            // etcd 3.4 has accepted permissions without a key. They allow nothing there, and would allow every key here.
            let mut role = authpb::Role::decode(value).map_err(|_| "a value that is no role")?;
            role.key_permission.retain(|permission| !permission.key.is_empty());
            auth.roles.push(role);
        }
        _ if key == schema::AUTH_ENABLED.as_bytes() => auth.enabled = value == schema::AUTH_IS_ENABLED,
        _ if key == schema::AUTH_REVISION.as_bytes() => {
            auth.revision = u64::from_be_bytes(value.try_into().map_err(|_| "a revision that cannot be read")?);
        }
        _ => {}
    }
    Ok(())
}

/// Adds what our store records and a file does not, once all pairs are read.
fn complete(checkpoint: &mut Checkpoint) {
    if checkpoint.compact_revision == 0 {
        checkpoint.compact_revision = -1;
    }
    // Rebuilding the tree drops everything that no valid tree could hold.
    let tree = checkpoint.v2.take().filter(|tree| *tree != V2Record::default());
    checkpoint.v2 = tree.map(|tree| Replay::begin(tree).record());
    checkpoint.feature_level = checkpoint.feature_level.max(checkpoint.v2.as_ref().map_or(0, |tree| level_of(tree).0));
    // Our store gives each lease a distinct sequence number (`renewals`).
    checkpoint.leases.retain(|lease| lease.id != 0);
    checkpoint.leases.sort_unstable_by_key(|lease| (lease.id, lease.ttl_s));
    checkpoint.leases.iter_mut().zip(1..).for_each(|(lease, count)| lease.renewals = count);
    checkpoint.lease_count = checkpoint.leases.len() as u64;
    let mut auth = checkpoint.auth.take().unwrap_or_default();
    // The file does not say when each user last changed, so assume the newest auth revision.
    for user in &mut auth.users {
        (user.identity_revision, user.grants_revision) = (auth.revision, auth.revision);
    }
    let is_touched = auth.enabled || auth.revision > 1 || !auth.users.is_empty() || !auth.roles.is_empty();
    checkpoint.auth = is_touched.then_some(auth);
}

/// Returns the pairs of any bucket except those of records and leases. Compaction has finished up to `pruned_revision`.
pub(crate) fn small_bucket(name: &str, checkpoint: &Checkpoint, pruned_revision: i64) -> SmallBucket {
    let mut pairs = SmallBucket::new();
    match name {
        schema::ALARM => {
            let keys = client_alarms(checkpoint.alarms.iter().copied()).into_iter().map(|alarm| alarm.encode_to_vec());
            pairs.extend(keys.filter(|key| !key.is_empty()).map(|key| (key, Vec::new())));
        }
        schema::CLUSTER if !checkpoint.cluster_version.is_empty() => {
            pairs.insert(schema::CLUSTER_VERSION.into(), snapshot_version(checkpoint).into());
        }
        schema::AUTH => {
            let revision = checkpoint.auth.as_ref().map_or(1, |auth| auth.revision);
            pairs.insert(schema::AUTH_REVISION.into(), revision.to_be_bytes().into());
            if let Some(auth) = &checkpoint.auth {
                let value = if auth.enabled { schema::AUTH_IS_ENABLED } else { schema::AUTH_IS_DISABLED };
                pairs.insert(schema::AUTH_ENABLED.into(), value.into());
            }
        }
        schema::AUTH_USERS => {
            let users = checkpoint.auth.iter().flat_map(|auth| &auth.users).filter_map(|record| record.user.as_ref());
            pairs.extend(users.map(|user| (user.name.to_vec(), user.encode_to_vec())));
        }
        schema::AUTH_ROLES => {
            let roles = checkpoint.auth.iter().flat_map(|auth| &auth.roles);
            pairs.extend(roles.map(|role| (role.name.to_vec(), role.encode_to_vec())));
        }
        schema::MEMBERS => {
            let member = |member: &Member| (schema::member_key(member.id), schema::member_json(member));
            pairs.extend(checkpoint.members.iter().map(member));
        }
        schema::MEMBERS_REMOVED => {
            pairs.extend(checkpoint.removed_members.iter().map(|&id| (schema::member_key(id), schema::REMOVED.into())));
        }
        schema::META => fill_meta(&mut pairs, checkpoint, pruned_revision),
        schema::LIMITS => {
            let numbered = (0_u64..).zip(&checkpoint.limits);
            pairs.extend(numbered.map(|(number, limit)| (number.to_be_bytes().into(), limit.encode_to_vec())));
        }
        schema::REMOVED_NAMES => {
            let numbered = (0_u64..).zip(Admissions::load(&checkpoint.admissions).removed());
            pairs.extend(numbered.map(|(number, name)| (number.to_be_bytes().into(), name.into_bytes())));
        }
        schema::OWN_V2 => {
            pairs.extend([(schema::CONSISTENT_INDEX.into(), checkpoint.applied_index.to_be_bytes().into())])
        }
        schema::V2 => pairs.extend(checkpoint.v2.iter().flat_map(v2_bucket::pairs)),
        _ => {}
    }
    pairs
}

/// Returns the version of etcd for which a snapshot is written.
///
/// During a downgrade, the snapshot is that of a cluster that has finished it. The cluster's own version falls only later, and only
/// while all members answer, and releases other than the target refuse a file that records a downgrade.
pub fn snapshot_version(checkpoint: &Checkpoint) -> &str {
    match (checkpoint.downgrade_target.as_str(), checkpoint.cluster_version.as_str()) {
        ("", "") => schema::STORAGE_VERSION_WRITTEN,
        ("", version) | (version, _) => version,
    }
}

fn fill_meta(pairs: &mut SmallBucket, checkpoint: &Checkpoint, pruned_revision: i64) {
    let mut put = |name: &str, value: Vec<u8>| pairs.insert(name.into(), value);
    put(schema::CONSISTENT_INDEX, checkpoint.applied_index.to_be_bytes().into());
    put(schema::TERM, checkpoint.applied_term.to_be_bytes().into());
    if let Some(conf_state) = &checkpoint.conf_state {
        put(schema::CONF_STATE, schema::conf_state_json(conf_state));
    }
    put(schema::STORAGE_VERSION, snapshot_version(checkpoint).into());
    for (name, revision) in
        [(schema::SCHEDULED_COMPACT, checkpoint.compact_revision), (schema::FINISHED_COMPACT, pruned_revision)]
    {
        if revision > 0 {
            put(name, schema::compact_revision(revision));
        }
    }
}

/// The pair of a lease.
pub(crate) fn lease_pair(id: i64, ttl: i64) -> (Bytes, Bytes) {
    let key = Bytes::copy_from_slice(&id.to_be_bytes());
    (key, Lease { id, ttl, remaining_ttl: 0 }.encode_to_vec().into())
}
