//! The watch that forwards etcd's changes to the new data directory, and tracks its progress.
//!
//! Invariant: the directory gets every revision whole, and exactly once.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use quorate_datadir::follow::Change;
use quorate_proto::Message;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};
use quorate_store::kv::revision::Revision;
use tokio::sync::watch;
use tokio::time::timeout;

use super::builder::Builder;
use super::source::{AttemptError, Source, catch_up};
use crate::action::pages::range_of;
use crate::client::{Client, Watch};
use quorate_cli_common::failure::Failure;

/// How long a lagging watch may deliver nothing before the import tries another member. The timeout doubles after each
/// watch without progress, since a response may be large.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The name of the watch's data in messages about a wait.
const CHANGES: &str = "its changes";

/// The revisions that the new directory and etcd have reached.
pub(super) struct Progress {
    cluster_id: u64,
    /// The prefix of the keys that are imported. The watch covers all keys, since only then a lost event leaves a gap.
    prefix: Vec<u8>,
    /// The newest revision that was passed on.
    copied: watch::Sender<i64>,
    /// The newest revision that etcd has reported.
    newest: Cell<i64>,
    /// The newest revision that was passed on with a change of an imported key.
    last_change: Cell<i64>,
    /// The same for a put.
    last_put: Cell<i64>,
    /// The last revision that was received, and the hashes of its events at their first delivery.
    last_events: RefCell<(i64, BTreeSet<u64>)>,
}

impl Progress {
    pub(super) fn new(cluster_id: u64, revision: i64, prefix: &[u8]) -> Self {
        Self {
            cluster_id,
            prefix: prefix.to_vec(),
            last_change: Cell::new(0),
            copied: watch::Sender::new(revision),
            newest: Cell::new(revision),
            last_put: Cell::new(0),
            last_events: RefCell::default(),
        }
    }

    /// The newest revision of the directory.
    pub(super) fn copied(&self) -> i64 {
        *self.copied.borrow()
    }

    pub(super) fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// Returns the revision of the last change of an imported key.
    pub(super) fn last_change(&self) -> i64 {
        self.last_change.get()
    }

    fn note_changes(&self, events: &[Event]) {
        for event in events.iter().filter(|event| event.kv.as_ref().is_some_and(|kv| kv.key.starts_with(&self.prefix)))
        {
            self.last_change.set(self.last_change().max(revision_of(event)));
            if event.r#type() == EventType::Put {
                self.last_put.set(self.last_put().max(revision_of(event)));
            }
        }
    }

    /// Returns the revision of the last put. It advances while clients write, but not when leases expire.
    pub(super) fn last_put(&self) -> i64 {
        self.last_put.get()
    }

    /// Waits until the directory has this revision.
    pub(super) async fn wait_for_revision(&self, revision: i64) {
        self.copied.subscribe().wait_for(|copied| *copied >= revision).await.expect("the sender is held here");
    }

    /// Fails if a resumed watch replays the last revision with different events. That means that etcd was restored from
    /// a backup, and has reused the revision.
    fn check_replayed_events(&self, events: &[Event]) -> Result<(), Failure> {
        let of = |revision: i64| -> BTreeSet<u64> {
            let events = events.iter().filter(|event| revision_of(event) == revision);
            events.map(|event| BuildHasherDefault::<DefaultHasher>::default().hash_one(event.encode_to_vec())).collect()
        };
        let (revision, known) = &mut *self.last_events.borrow_mut();
        if !of(*revision).is_subset(known) {
            return Err(restart_required(&format!("etcd has other changes at revision {revision} than it had before")));
        }

        if let Some(newest) = events.last().map(revision_of).filter(|newest| newest > revision) {
            (*revision, *known) = (newest, of(newest));
        }
        Ok(())
    }

    /// Asks a quorum for the newest revision. Refuses an etcd whose timeline differs from that of the data directory.
    pub(super) async fn poll(&self, client: &mut Client) -> Result<pb::ResponseHeader, AttemptError> {
        let copied = self.copied();
        let header = catch_up(client).await?;

        if header.cluster_id != self.cluster_id {
            let (found, wanted) = (header.cluster_id, self.cluster_id);
            let reason = format!("the cluster {found:x} answers instead of {wanted:x}");
            return Err(restart_required(&format!("{reason}; --endpoints must name members of one cluster")).into());
        }
        if header.revision < copied {
            return Err(
                restart_required(&format!("etcd went back from revision {copied} to {}", header.revision)).into()
            );
        }

        self.newest.set(header.revision);
        Ok(header)
    }
}

/// Passes changes on, and returns only if that is no longer possible.
pub(super) async fn follow(mut source: Source, progress: &Progress, builder: &Builder) -> Result<Infallible, Failure> {
    let mut stall_timeout = STALL_TIMEOUT;
    loop {
        let before = progress.copied();
        let reason = watch_once(source.client().clone(), progress, builder, stall_timeout).await?;
        stall_timeout = if progress.copied() == before { stall_timeout.saturating_mul(2) } else { STALL_TIMEOUT };

        source.back_off(CHANGES, &reason).await;
        source.retry(CHANGES, async |client| progress.poll(client).await).await?;
    }
}

/// Runs one watch, and returns why another one is needed.
async fn watch_once(
    client: Client,
    progress: &Progress,
    builder: &Builder,
    stall_timeout: Duration,
) -> Result<String, Failure> {
    // The watch repeats the newest revision of the directory. Older releases of etcd leave out the deletions of the first revision if
    // that one is compacted.
    let (key, range_end) = range_of(b"");
    let create = pb::WatchCreateRequest { key, range_end, start_revision: progress.copied(), ..Default::default() };
    let mut watch = Watch::new(client, create).repeating_last();

    loop {
        let is_behind = progress.newest.get() > progress.copied();
        let reply = match timeout(stall_timeout, watch.next()).await {
            Ok(reply) => reply,
            Err(_) if is_behind => return Ok("the member sends none".to_owned()),
            Err(_) => continue,
        };

        let copied = progress.copied();
        if reply.compact_revision != 0 {
            let compacted = reply.compact_revision;
            return Err(restart_required(&format!(
                "etcd has compacted at revision {compacted}, and the copy is at {copied}"
            )));
        }
        if let Some(reason) = reply.ended {
            return Ok(reason);
        }

        progress.check_replayed_events(&reply.events)?;
        progress.note_changes(&reply.events);
        let changes = changes_after(copied, reply.events)?;
        if let Some(last) = changes.last().map(|change| change.revision.main) {
            builder.apply(changes).await?;
            progress.copied.send_replace(last);
        }
    }
}

/// Converts the events after a revision into the records that etcd stores. Each revision has at least one event, so a
/// gap means that events were lost.
fn changes_after(copied: i64, events: Vec<Event>) -> Result<Vec<Change>, Failure> {
    let mut last = Revision { main: copied, sub: 0 };
    let mut changes = Vec::with_capacity(events.len());
    for event in events {
        let deletion = event.r#type() == EventType::Delete;
        let Some(kv) = event.kv.filter(|kv| kv.mod_revision > copied) else { continue };
        last = match kv.mod_revision - last.main {
            0 => Revision { sub: last.sub + 1, ..last },
            1 => Revision { main: kv.mod_revision, sub: 0 },
            _ => return Err(restart_required(&format!("etcd sent revision {} after {}", kv.mod_revision, last.main))),
        };

        let kv = if deletion { KeyValue { key: kv.key, ..KeyValue::default() } } else { kv };
        changes.push(Change { revision: last, deletion, key_value: kv.encode_to_vec().into() });
    }
    Ok(changes)
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn restart_required(reason: &str) -> Failure {
    Failure::failed(format!("cannot follow any more: {reason}; begin again"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revision_pairs(copied: i64, revisions: &[i64]) -> Result<Vec<(i64, i64)>, Failure> {
        let event =
            |&mod_revision| Event { kv: Some(KeyValue { mod_revision, ..Default::default() }), ..Default::default() };
        let changes = changes_after(copied, revisions.iter().map(event).collect())?;
        Ok(changes.iter().map(|change| (change.revision.main, change.revision.sub)).collect())
    }

    #[test]
    fn each_revision_is_taken_once_and_none_is_left_out() {
        assert_eq!(revision_pairs(5, &[5, 5, 6, 6, 7]), Ok(vec![(6, 0), (6, 1), (7, 0)]));
        assert_eq!(revision_pairs(5, &[5]), Ok(vec![]));
        assert!(
            revision_pairs(5, &[7]).is_err()
                && revision_pairs(5, &[6, 8]).is_err()
                && revision_pairs(5, &[6, 7, 6]).is_err()
        );
    }
}
