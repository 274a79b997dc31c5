//! Finds out, before anything is written, whether Kubernetes would answer a rollback by destroying something.
//!
//! The objects fitted together then, and they do now. A rollback mixes the two states, so the harm comes from objects that have
//! changed and are not rolled back, or from controllers that act on what they remember.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;

use super::comparison::{Comparison, Pair, State};
use super::difference::Difference;
use super::order::Planned;
use super::refusal::{Reason, Refusal};
use crate::action::pages::range_of;
use crate::action::server_error;
use crate::client::Client;
use quorate_cli_common::failure::Failure;
use quorate_go_compat::quote;
use quorate_kubernetes::keys::{
    is_claim, is_namespace, is_root_certificate, is_service, is_transient, is_volume, namespace_of, resource_of,
    segment,
};
use quorate_kubernetes::objects::{
    Identity, Owner, addresses_of, encryption_key_of, is_being_deleted, is_encrypted, is_replaced,
};

/// Adds the reasons against a plan that lie in the objects of Kubernetes.
pub(super) async fn find(
    client: &mut Client,
    difference: &Difference,
    (earlier, present): (&mut State, &mut State),
    refusal: &mut Refusal,
) -> Result<(), Failure> {
    let mut servers: Vec<(Bytes, Vec<&Planned>)> = Vec::new();
    for planned in difference.planned().filter(|planned| planned.then.is_some() || planned.now.is_some()) {
        match servers.iter_mut().find(|(prefix, _)| planned.change.key.starts_with(prefix)) {
            Some((_, plan)) => plan.push(planned),
            None => servers.push((server_prefix(client, difference, &planned.change.key).await?, vec![planned])),
        }
    }

    for (prefix, plan) in &servers {
        check_namespaces(client, prefix, plan, present, refusal).await?;
        let mut survey = Survey::new(prefix, plan, refusal);
        if survey.has_questions() {
            match survey.read(client, earlier, present, refusal).await {
                Ok(()) => {
                    survey.report_missing_owners(refusal);
                    survey.report_unused_keys(refusal);
                }
                Err(failure) => refusal.add(Reason::Unknown, format!("below {}: {}", quote(prefix), failure.message)),
            }
        }
    }
    Ok(())
}

/// Reports the objects that would come back into a namespace that goes on terminating.
async fn check_namespaces(
    client: &mut Client,
    prefix: &[u8],
    plan: &[&Planned],
    present: &mut State,
    refusal: &mut Refusal,
) -> Result<(), Failure> {
    let comes_back =
        |planned: &Planned| planned.then.is_some() && planned.now.as_ref().is_none_or(|now| now.is_being_deleted);
    let mut samples: BTreeMap<Bytes, &Bytes> = BTreeMap::new();
    for Planned { change, .. } in plan.iter().filter(|planned| comes_back(planned)) {
        if let Some(name) = scope(&change.key, prefix) {
            samples.insert([prefix, b"namespaces/", name].concat().into(), &change.key);
        }
    }
    for planned in plan {
        samples.remove(&planned.change.key);
    }

    for (namespace, key) in samples {
        let (reason, state) = match present.values(client, std::slice::from_ref(&namespace)).await {
            Ok(found) => match found.into_iter().flatten().next() {
                Some(kv) if is_being_deleted(&kv.value) => (Reason::Owner, "is terminating"),
                Some(kv) if is_encrypted(&kv.value) => (Reason::Unknown, "is encrypted, and may be terminating"),
                _ => continue,
            },
            Err(error) if server_error::is_access_denied(&error) => (Reason::Unknown, "you may not read"),
            Err(error) => return Err(error.into()),
        };
        refusal.add(reason, format!("{} lies in {}, which {state}", quote(key), quote(&namespace)));
    }
    Ok(())
}

/// Returns the `--etcd-prefix` of an object. It is two to four segments shorter than the key, and has the namespaces below it.
async fn server_prefix(client: &mut Client, difference: &Difference, key: &Bytes) -> Result<Bytes, Failure> {
    let ends = (1..=key.len()).rev().filter(|&end| key[end - 1] == b'/').chain([0]);
    let candidates: Vec<Bytes> = ends.skip(1).take(3).map(|end| key.slice(..end)).collect();
    for prefix in candidates.iter().rev() {
        let (key, range_end) = range_of(&[prefix, &b"namespaces/"[..]].concat());
        if difference.changes().any(|change| change.key.starts_with(&key)) {
            return Ok(prefix.clone());
        }
        let count = pb::RangeRequest { key, range_end, count_only: true, ..Default::default() };
        match client.call_without_deadline(count).await {
            Ok(reply) if reply.count > 0 => return Ok(prefix.clone()),
            Err(error) if !server_error::is_access_denied(&error) => return Err(error.into()),
            _ => {}
        }
    }
    Ok(candidates.last().cloned().unwrap_or_default())
}

/// Objects that an owner reference can find.
#[derive(Default)]
struct Owners {
    by_uid: HashMap<String, Bytes>,
    /// The UID of an encrypted object is hidden, so its name and kind must do.
    encrypted_by_name: HashMap<Vec<u8>, Vec<Bytes>>,
}

impl Owners {
    fn insert(&mut self, key: &Bytes, identity: &Identity) {
        match &identity.uid {
            Some(uid) => drop(self.by_uid.insert(uid.clone(), key.clone())),
            None => self.encrypted_by_name.entry(segment(key, 0).to_vec()).or_default().push(key.clone()),
        }
    }

    fn find(&self, owner: &Owner, dependent: &[u8], prefix: &[u8]) -> Option<&Bytes> {
        let mut named = self.encrypted_by_name.get(owner.name.as_bytes()).into_iter().flatten();
        let is_meant = |key: &&Bytes| owner.has_kind_of(key) && may_own(key, dependent, prefix);
        self.by_uid.get(&owner.uid).or_else(|| named.find(is_meant))
    }
}

/// Returns the namespace that an object lies in. A namespace itself lies in none.
fn scope<'a>(key: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    namespace_of(&key[prefix.len()..]).filter(|_| !is_namespace(key))
}

fn may_own(owner: &[u8], dependent: &[u8], prefix: &[u8]) -> bool {
    scope(owner, prefix).is_none_or(|namespace| scope(dependent, prefix) == Some(namespace))
        || is_volume(dependent) && is_claim(owner)
}

/// Returns a key without the object's name. Objects that share the rest can own, and be owned by, the same objects.
fn directory(key: &[u8]) -> &[u8] {
    &key[..key.len() - segment(key, 0).len()]
}

/// Reports a write that would start a deletion again, or that cannot stop one.
fn check_deletion(planned: &Planned, then: &Identity, refusal: &mut Refusal) {
    let (key, now) = (&planned.change.key[..], planned.now.as_ref());
    let is_alive = now.is_some_and(|now| !now.is_being_deleted);
    if then.is_being_deleted {
        // A replaced object counts as removed already. A namespace takes all restored objects with it, which --force accepts
        // only if it is lost anyway.
        let is_refused = if is_namespace(key) { is_alive || !refusal.is_forced } else { is_alive && !planned.replaces };
        if is_refused {
            refusal.add_about(key, Reason::Deletion, format!("{} had a deletionTimestamp", quote(key)));
        }
    } else if let Some(now) = now.filter(|_| is_namespace(key) && !planned.replaces) {
        // The controller that empties a namespace finishes its pass even if the namespace is active again.
        if now.is_being_deleted {
            refusal.add(Reason::Controllers, format!("{} is terminating, and is being emptied", quote(key)));
        } else if now.uid.is_none() && !refusal.are_controllers_stopped {
            let text = format!(
                "{} is encrypted. If it is terminating, stop the controllers and add --controllers-stopped instead",
                quote(key)
            );
            refusal.add(Reason::Unknown, text);
        }
    }
}

/// The owners, addresses and revisions that a rollback must check against the other objects of one API server. Its size depends
/// only on the number of planned changes.
#[derive(Default)]
struct Survey<'a> {
    prefix: &'a [u8],
    /// The revision that each key must have to be written.
    revisions: HashMap<&'a [u8], i64>,
    /// The namespaces that the plan touches.
    namespaces: HashSet<&'a [u8]>,
    /// Whether the plan removes an object outside all namespaces, or writes one that has owners.
    concerns_all_namespaces: bool,
    /// The objects whose UIDs the plan removes, and one of them for each directory.
    removed: Owners,
    removed_samples: BTreeMap<&'a [u8], &'a [u8]>,
    /// One encrypted object for each directory in which the plan overwrites some.
    encrypted_samples: BTreeMap<&'a [u8], &'a [u8]>,
    /// The encrypted volumes that the plan writes.
    encrypted_volumes: Vec<&'a [u8]>,
    /// The encryption keys of the plan that no present object has been seen to use, each with one of its objects.
    unused_keys: BTreeMap<&'a [u8], &'a [u8]>,
    /// The resources whose present objects show which keys are in use, and whether there is any such object.
    encrypted_resources: HashSet<&'a [u8]>,
    has_witness: bool,
    /// The owner references that the plan adds, with the keys of their dependents, and the names of those owners.
    references: Vec<(&'a [u8], &'a Owner)>,
    owner_names: HashSet<&'a [u8]>,
    /// The objects with such names that exist after the rollback, and those that existed only then.
    staying: Owners,
    lost: Owners,
    /// The node ports and cluster IPs of the Services that the plan writes.
    addresses: HashMap<String, &'a [u8]>,
    encrypted_service: Option<&'a [u8]>,
}

impl<'a> Survey<'a> {
    /// Also reports the changes that are safe only while the controllers are stopped.
    fn new(prefix: &'a [u8], plan: &[&'a Planned], refusal: &mut Refusal) -> Self {
        let mut survey = Self { prefix, ..Self::default() };
        for Planned { change, now, then, replaces, .. } in plan {
            survey.revisions.insert(&change.key, change.revision);
            survey.namespaces.extend(scope(&change.key, prefix));
            if let Some(now) = now.as_ref().filter(|_| *replaces || then.is_none()) {
                survey.removed.insert(&change.key, now);
                survey.removed_samples.insert(directory(&change.key), &change.key);
                survey.concerns_all_namespaces |= scope(&change.key, prefix).is_none();
            }
        }
        for planned in plan {
            survey.add_write(planned, refusal);
        }
        survey
    }

    fn add_write(&mut self, planned: &'a Planned, refusal: &mut Refusal) {
        let key = &planned.change.key[..];
        let (Some(then), Some(value)) = (&planned.then, &planned.change.wanted) else { return };
        let present_owners = planned.now.as_ref().map_or(&[][..], |now| &now.owners);
        let is_new = |owner: &&Owner| present_owners.iter().all(|present| present.uid != owner.uid);
        let added: Vec<&Owner> = then.owners.iter().filter(is_new).collect();

        check_deletion(planned, then, refusal);

        // The garbage collector examines an object when one of its owners goes. It then takes each owner that it has once seen
        // deleted for absent, even if that is back. It also acts if an owner is written and its dependent has a conflict.
        if planned.replaces && !is_root_certificate(key) {
            refusal.add(Reason::Controllers, format!("{} was created again, and would get its old UID", quote(key)));
        } else if planned.now.is_some() && (!added.is_empty() || then.owners.len() != present_owners.len()) {
            refusal.add(Reason::Controllers, format!("{} would get other owners", quote(key)));
        } else if added.len() > 1 {
            refusal.add(Reason::Controllers, format!("{} would come back with several owners", quote(key)));
        }

        // The deletion of a volume's object is harmless, but the loss of its claim erases the disk.
        if !then.is_being_deleted || is_volume(key) {
            self.owner_names.extend(added.iter().map(|owner| owner.name.as_bytes()));
            self.concerns_all_namespaces |= is_volume(key);
            self.references.extend(added.into_iter().map(|owner| (key, owner)));
        }
        if let Some(name) = encryption_key_of(value) {
            self.unused_keys.insert(name, key);
            // The plan's own resources may have no objects left, and whoever encrypts anything encrypts Secrets.
            self.encrypted_resources.extend([resource_of(&key[self.prefix.len()..]), b"secrets"]);
        }
        if is_encrypted(value) && is_volume(key) {
            self.encrypted_volumes.push(key);
            self.concerns_all_namespaces = true;
        }
        // If another encrypted object is missing now, its collection would destroy nothing, and the command would notice it.
        if is_encrypted(value) && planned.now.is_some() {
            self.encrypted_samples.insert(directory(key), key);
        }
        if is_service(key) {
            match addresses_of(value) {
                Some(addresses) => self.addresses.extend(addresses.into_iter().map(|address| (address, key))),
                None => self.encrypted_service = Some(key),
            }
        }
    }

    fn has_questions(&self) -> bool {
        let has_samples = !self.removed_samples.is_empty() || !self.encrypted_samples.is_empty();
        let has_encrypted = !self.encrypted_volumes.is_empty() || !self.unused_keys.is_empty();
        has_samples || has_encrypted || !self.references.is_empty() || self.some_service().is_some()
    }

    fn some_service(&self) -> Option<&'a [u8]> {
        self.encrypted_service.or_else(|| self.addresses.values().next().copied())
    }

    async fn read(
        &mut self,
        client: &mut Client,
        earlier: &mut State,
        present: &mut State,
        refusal: &mut Refusal,
    ) -> Result<(), Failure> {
        let mut comparison = Comparison::start(client, range_of(self.prefix), earlier, present).await?;
        while let Some(pairs) = comparison.next(client, |key, may_differ| self.needs(key, may_differ)).await? {
            for pair in &pairs {
                self.examine(pair, refusal);
            }
        }
        Ok(())
    }

    fn needs(&self, key: &[u8], may_differ: bool) -> bool {
        let is_near = self.concerns_all_namespaces
            || is_service(key)
            || scope(key, self.prefix).is_none_or(|namespace| self.namespaces.contains(namespace));
        is_near && (may_differ || self.owner_names.contains(segment(key, 0))) || self.is_witness(key)
    }

    fn is_witness(&self, key: &[u8]) -> bool {
        !self.unused_keys.is_empty() && self.encrypted_resources.contains(resource_of(&key[self.prefix.len()..]))
    }

    fn examine(&mut self, Pair { key, then, now }: &Pair, refusal: &mut Refusal) {
        let is_written = self.revisions.get(&key[..]) == Some(&now.as_ref().map_or(0, |kv| kv.mod_revision));
        let is_as_then = is_written || then.as_ref().map(|kv| &kv.value) == now.as_ref().map(|kv| &kv.value);
        // Only events and the like have leases.
        let has_lease = then.iter().chain(now).any(|kv| kv.lease != 0);

        if let Some(now) = now.as_ref().filter(|_| self.is_witness(key)) {
            self.has_witness = true;
            let used = encryption_key_of(&now.value);
            self.unused_keys.retain(|&name, _| Some(name) != used);
        }
        if let Some((then, identity)) = then.as_ref().and_then(|kv| Some((kv, Identity::of(key, &kv.value)?))) {
            let stays = is_as_then || now.as_ref().is_some_and(|now| !is_replaced(then, now));
            // A claim that is being deleted protects its volume only until its last pod has gone.
            let after = now.as_ref().filter(|_| !is_as_then).unwrap_or(then);
            let stays = stays && !(is_claim(key) && is_being_deleted(&after.value));
            if self.owner_names.contains(segment(key, 0)) || is_written {
                (if stays { &mut self.staying } else { &mut self.lost }).insert(key, &identity);
            }
            if !stays && !has_lease {
                self.examine_lost(key, refusal);
            }
        }
        if let Some(now) = now.as_ref().filter(|_| !is_as_then && !has_lease) {
            self.examine_kept(key, &now.value, refusal);
        }
    }

    /// Examines an object that existed then, and that an encrypted object of the plan may name.
    fn examine_lost(&self, key: &[u8], refusal: &mut Refusal) {
        let text =
            |other: &[u8]| format!("{} is encrypted, and may name the lost {} as its owner", quote(other), quote(key));
        for volume in self.encrypted_volumes.iter().filter(|_| is_claim(key)) {
            refusal.add(Reason::MissingClaim, text(volume));
        }
        let is_in_doubt = |other: &&&[u8]| {
            let is_reported = is_claim(key) && is_volume(other);
            may_own(key, other, self.prefix) && !is_reported && (is_claim(other) || !is_transient(key))
        };
        if let Some(other) = self.encrypted_samples.values().filter(is_in_doubt).min_by_key(|other| !is_claim(other)) {
            refusal.add_about(other, Reason::Unknown, text(other));
        }
    }

    /// Examines an object that has changed since, and keeps its present value.
    fn examine_kept(&self, key: &[u8], value: &[u8], refusal: &mut Refusal) {
        let Some(Identity { uid, owners, .. }) = Identity::of(key, value) else { return };
        if let Some(owner) = owners.iter().find_map(|owner| self.removed.find(owner, key, self.prefix)) {
            refusal.add_about(
                key,
                Reason::Dependent,
                format!("{} belongs to the present {}", quote(key), quote(owner)),
            );
        }
        let possible_owners = self.removed_samples.values().filter(|owner| may_own(owner, key, self.prefix));
        let is_its_claim = |owner: &[u8]| is_volume(key) && is_claim(owner);
        if uid.is_none()
            && let Some(owner) = possible_owners.min_by_key(|owner| !is_its_claim(owner))
        {
            let text = format!("{} is encrypted, and may belong to the present {}", quote(key), quote(owner));
            refusal.add_about(key, if is_its_claim(owner) { Reason::RemovedClaim } else { Reason::Unknown }, text);
        }

        if is_service(key) {
            let addresses = addresses_of(value);
            if let Some(other) = if addresses.is_some() { self.encrypted_service } else { self.some_service() } {
                refusal.add(Reason::Unknown, format!("{} may have an address of {}", quote(key), quote(other)));
            }
            for (address, other) in addresses.iter().flatten().filter_map(|one| self.addresses.get_key_value(one)) {
                refusal.add(Reason::Address, format!("{} has {address} of {}", quote(key), quote(other)));
            }
        }
    }

    fn report_missing_owners(&self, refusal: &mut Refusal) {
        for &(key, owner) in &self.references {
            if self.staying.find(owner, key, self.prefix).is_none() {
                let text = match self.lost.find(owner, key, self.prefix) {
                    Some(lost) => format!("{} belongs to the earlier {}", quote(key), quote(lost)),
                    None => format!("{} had already lost its owner {}", quote(key), quote(owner.name.as_bytes())),
                };
                refusal.add_about(key, if is_volume(key) { Reason::MissingClaim } else { Reason::Owner }, text);
            }
        }
    }

    /// A rotation rewrites all objects before it drops the old key, so a key that none of them uses may be gone.
    fn report_unused_keys(&self, refusal: &mut Refusal) {
        for (name, key) in self.unused_keys.iter().filter(|_| self.has_witness) {
            refusal
                .add(Reason::EncryptionKey, format!("{} needs {}, which is no longer in use", quote(key), quote(name)));
        }
    }
}
