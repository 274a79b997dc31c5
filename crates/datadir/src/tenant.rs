//! Narrows an import to one prefix: its keys, and the leases, users, roles and limits that belong to them.
//!
//! Invariant: the checkpoint is built from a list of what is kept, so that nothing of another tenant comes along by default.

use prost::Message;
use quorate_proto::authpb;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quoratepb::{AuthRecord, Checkpoint, Limit, limit};
use quorate_store::auth::ROOT;
use quorate_store::kv::range::KeyRange;
use std::collections::BTreeSet;

/// How far above the source's revision the new cluster begins.
///
/// Other tenants keep raising that revision, and this tenant's clients may see it until they are switched over. The revisions in
/// between have no changes and are not compacted, so a watch can resume at any of them.
const REVISION_GAP: i64 = 1_000_000_000;

/// The part of a cluster that an import takes.
pub(crate) struct Tenant<'a> {
    /// If it is empty, the import takes everything.
    prefix: &'a [u8],
    /// The leases that the tenant's keys have had.
    leases: BTreeSet<i64>,
}

impl<'a> Tenant<'a> {
    pub(crate) fn new(prefix: &'a [u8]) -> Self {
        Self { prefix, leases: BTreeSet::new() }
    }

    /// Returns whether a record, which is an encoded `mvccpb.KeyValue`, belongs in the new store.
    pub(crate) fn takes(&mut self, key_value: &[u8]) -> bool {
        if self.prefix.is_empty() {
            return true;
        }
        // The store refuses a record that cannot be decoded, and so ends the import.
        let Ok(KeyValue { key, lease, .. }) = KeyValue::decode(key_value) else { return true };
        let is_own = key.starts_with(self.prefix);
        self.leases.extend(is_own.then_some(lease));
        is_own
    }

    /// Returns the tenant's part of the source's checkpoint.
    pub(crate) fn narrow(&self, whole: Checkpoint) -> Checkpoint {
        if self.prefix.is_empty() {
            return whole;
        }
        let Checkpoint { mut leases, mut auth, mut limits, .. } = whole;
        leases.retain(|lease| self.leases.contains(&lease.id));
        auth.iter_mut().for_each(|auth| self.narrow_auth(auth));
        limits.retain(|limit| self.has_limit(limit, auth.as_ref()));
        Checkpoint {
            revision: whole.revision.saturating_add(REVISION_GAP),
            compact_revision: whole.compact_revision,
            applied_index: whole.applied_index,
            applied_term: whole.applied_term,
            digest: whole.digest,
            feature_level: whole.feature_level,
            timeline: whole.timeline,
            lease_count: whole.lease_count,
            leases,
            auth,
            limits,
            ..Checkpoint::default()
        }
    }

    /// Keeps the users that have access to the prefix, and their roles. Authentication stays on if it was.
    fn narrow_auth(&self, auth: &mut AuthRecord) {
        let reaches = |permission: &authpb::Permission| {
            !KeyRange::new(permission.key.clone(), permission.range_end.clone()).within_prefix(self.prefix).is_empty()
        };
        let with_access = auth.roles.iter().filter(|role| role.key_permission.iter().any(reaches));
        let mut roles: BTreeSet<Vec<u8>> = with_access.map(|role| role.name.to_vec()).chain([ROOT.into()]).collect();

        auth.users.retain(|record| {
            record.user.iter().flat_map(|user| &user.roles).any(|role| roles.contains(role.as_bytes()))
        });
        let users = auth.users.iter().flat_map(|record| &record.user);
        roles.extend(users.flat_map(|user| &user.roles).map(|role| role.clone().into_bytes()));
        auth.roles.retain(|role| roles.contains(&role.name[..]));
    }

    /// Blocks stay behind, because a block is how the tenant is stopped for the cut-over.
    fn has_limit(&self, limit: &Limit, auth: Option<&AuthRecord>) -> bool {
        let mut users = auth.iter().flat_map(|auth| &auth.users).flat_map(|record| &record.user);
        match limit.scope() {
            _ if limit.kind() == limit::Kind::Block => false,
            limit::Scope::Prefix => [&limit.name[..], b"/"].concat().starts_with(self.prefix),
            limit::Scope::User => users.any(|user| user.name == limit.name),
            limit::Scope::Address => false,
        }
    }
}
