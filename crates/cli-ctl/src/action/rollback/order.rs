//! Orders the writes of a rollback, and divides them into steps that Kubernetes' controllers must see one after the other.
//!
//! One transaction is not enough for them, because they watch each resource separately. Other keys need only one step.

use std::collections::HashMap;
use std::mem;

use crate::action::change::Change;
use quorate_kubernetes::keys::{is_claim, is_namespace, is_volume, segment};
use quorate_kubernetes::objects::{Identity, Metadata, Owner, is_encrypted, may_have_owner};

/// The owners of an encrypted object are unknown, so its level is above that of any chain of readable objects.
const ENCRYPTED_LEVEL: u64 = 1 << 32;

pub(super) struct Planned {
    pub(super) change: Change,
    /// The revision that created the key.
    pub(super) created: i64,
    /// The size of the key with its present value, or 0 if it does not exist.
    pub(super) present_bytes: usize,
    /// The Kubernetes objects that the key held then, and holds now.
    pub(super) then: Option<Identity>,
    pub(super) now: Option<Identity>,
    /// Whether the key now holds another Kubernetes object of the same name.
    pub(super) replaces: bool,
}

/// Changes that may share a transaction.
pub(super) type Step = Vec<Change>;

/// Returns the steps in an order that is safe if readers see only a first part of the changes.
///
/// Keys come back in the order of their creation, since a key rarely refers to a later one. An object that exists is overwritten
/// in place even if it has another UID, because the garbage collector would answer its deletion by deleting its dependents.
pub(super) fn steps(mut planned: Vec<&Planned>) -> Vec<Step> {
    planned.sort_by_key(|planned| (is_volume(&planned.change.key), planned.created));
    let (mut existing_namespaces, mut missing_namespaces) = (Vec::new(), Vec::new());
    let (mut objects, mut deleted) = (Vec::new(), Vec::new());
    for change in planned.into_iter().map(|planned| planned.change.clone()) {
        match (&change.wanted, is_namespace(&change.key)) {
            (None, _) => deleted.push(change),
            (Some(_), false) => objects.push(change),
            (Some(_), true) if is_absent(&change) => missing_namespaces.push(change),
            (Some(_), true) => existing_namespaces.push(change),
        }
    }

    let has_dependents = objects.iter().filter_map(|change| change.wanted.as_deref()).any(may_have_owner);
    // Kubernetes deletes whatever appears in a namespace that is still terminating.
    let (mut steps, mut last) = (Vec::new(), existing_namespaces);
    for level in by_level(&objects) {
        if last.iter().any(is_absent) {
            steps.push(mem::take(&mut last));
        }
        let overwrites = !level.iter().all(is_absent);
        last.extend(level);
        if overwrites {
            // The keys to delete may be dependents of the overwritten objects.
            last.append(&mut deleted);
        }
    }
    last.append(&mut deleted);

    // An API server creates nothing in a missing namespace, so controllers cannot replace objects that they have not seen yet.
    if has_dependents {
        steps.push(mem::take(&mut last));
    }
    last.append(&mut missing_namespaces);
    steps.push(last);
    steps.retain(|step| !step.is_empty());
    steps
}

fn is_absent(change: &Change) -> bool {
    change.revision == 0
}

/// Divides objects into levels, and puts each owner before its dependents, which may be older if it has adopted them.
///
/// The garbage collector remembers the UIDs of deleted owners. If it sees a dependent before its owner, it examines that owner,
/// and deletes it if it remembers the owner's own owner. So the dependents of an absent object that has an owner belong to a
/// later level. All objects that exist share one level, so that none of them names an owner that has been overwritten.
///
/// Kubernetes erases a volume whose claim is missing. Encryption may hide which claim that is, so volumes follow all claims.
fn by_level(objects: &[Change]) -> Vec<Vec<Change>> {
    let value = |position: usize| objects[position].wanted.as_deref().unwrap_or_default();
    let metadata: Vec<Option<Metadata>> = (0..objects.len()).map(|position| Metadata::of(value(position))).collect();
    let (mut by_uid, mut encrypted_by_name) = (HashMap::<&str, usize>::new(), HashMap::<&[u8], Vec<usize>>::new());
    let mut levels = vec![0; objects.len()];
    for (position, Change { key, .. }) in objects.iter().enumerate() {
        by_uid.extend(metadata[position].as_ref().map(|metadata| (&*metadata.uid, position)));
        if is_encrypted(value(position)) {
            encrypted_by_name.entry(segment(key, 0)).or_default().push(position);
            // Among the built-in resources, only pods have owners that have owners.
            levels[position] = if segment(key, 2) == b"pods" { 2 * ENCRYPTED_LEVEL } else { ENCRYPTED_LEVEL };
        }
    }
    let find = |owner: &Owner| {
        let mut named = encrypted_by_name.get(owner.name.as_bytes()).into_iter().flatten();
        by_uid.get(&*owner.uid).or_else(|| named.find(|&&other| owner.has_kind_of(&objects[other].key))).copied()
    };

    // This is a depth-first search. An owner that has been entered but not placed is part of a cycle.
    let (mut ordered, mut is_entered, mut is_placed) =
        (Vec::new(), vec![false; objects.len()], vec![false; objects.len()]);
    let mut references: Vec<(usize, usize)> = Vec::new();
    let mut pending: Vec<usize> = (0..objects.len()).rev().collect();
    while let Some(&position) = pending.last() {
        is_entered[position] = true;
        let owners = metadata[position].iter().flat_map(|metadata| &metadata.owner_references).filter_map(find);
        if let Some(owner) = owners.clone().find(|&owner| !is_entered[owner]) {
            pending.push(owner);
            continue;
        }
        if !is_placed[position] {
            is_placed[position] = true;
            ordered.push(position);
            references.extend(owners.filter(|&owner| is_placed[owner]).map(|owner| (owner, position)));
        }
        pending.pop();
    }

    let follow_references = |levels: &mut [u64]| {
        for &(owner, dependent) in &references {
            let needs_pause = is_absent(&objects[owner]) && may_have_owner(value(owner));
            levels[dependent] = levels[dependent].max(levels[owner] + u64::from(needs_pause));
        }
    };
    let positions = |is_kind: fn(&[u8]) -> bool| (0..objects.len()).filter(move |&one| is_kind(&objects[one].key));
    let follow_owners = |levels: &mut [u64]| {
        follow_references(levels);
        let last_claim = positions(is_claim).map(|claim| levels[claim]).max().unwrap_or_default();
        positions(is_volume).for_each(|volume| levels[volume] = levels[volume].max(last_claim));
        follow_references(levels);
    };
    let existing = || (0..objects.len()).filter(|&position| !is_absent(&objects[position]));
    let last_existing = |levels: &[u64]| existing().map(|position| levels[position]).max().unwrap_or_default();
    follow_owners(&mut levels);
    let shared = last_existing(&levels);
    existing().for_each(|position| levels[position] = shared);
    follow_owners(&mut levels);
    // An absent object between two that exist has separated them again, so it gets no pause.
    let merged = shared..=last_existing(&levels);
    levels.iter_mut().filter(|level| merged.contains(&**level)).for_each(|level| *level = shared);

    ordered.sort_by_key(|&position| levels[position]);
    let changes = |level: &[usize]| level.iter().map(|&position| objects[position].clone()).collect();
    ordered.chunk_by(|&one, &other| levels[one] == levels[other]).map(changes).collect()
}
