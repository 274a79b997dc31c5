//! `make-mirror`: copies a cluster's keys to another cluster, and then forwards every change.
//!
//! Invariants: revisions reach the destination in order. The changes of one revision arrive together, unless the user
//! asks for a split or the destination leaves no other way. The mirror never writes into the range that it copies, and deletes
//! only keys that the source has deleted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::mvccpb::{Event, event::EventType};

use super::pages::{Pages, range_of};
use super::same_cluster::is_same_cluster;
use super::server_error;
use crate::client::{Call, Client, Watch};
use crate::invocation::Invocation;
use crate::settings::{identity, tls};
use quorate_cli_common::failure::{self, CallError, Failure};
use quorate_cli_common::password;
use quorate_cli_common::print::write_out;
use quorate_go_compat::flags::Values;
use quorate_go_compat::{quote, word};
use quorate_net::client::tls::TlsFiles;

/// How often the number of copied changes is shown.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// The key that is read to get the current revision if the prefix is empty.
const PROBE_KEY: &[u8] = b"foo";
/// The default of the servers' `--max-txn-ops`.
const OPERATIONS_MAX: usize = 128;
/// The length of each list in a nested transaction. Servers add up the longest list of each level, so this allows four levels.
const NESTED_OPERATIONS_MAX: usize = OPERATIONS_MAX / 4;

/// When the changes of one revision may be written in several transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Splitting {
    /// Only if the destination cannot take them at once, and with a warning. To exit instead would leave a wrong mirror, because
    /// the full copy of the next run deletes nothing.
    LastResort,
    /// `--max-txn-ops` was given: at this many operations unless it is 0, and whenever the destination refuses the size.
    Permitted(usize),
}

/// `make-mirror`
pub(crate) async fn make_mirror(mut invocation: Invocation) -> Result<(), Failure> {
    let [destination] = invocation.exact_arguments("make-mirror takes one destination argument")?;
    let values = &invocation.values;
    let prompt = || password::prompt("Destination Password: ");
    let identity = identity(values.text("dest-user"), values.text("dest-password"), prompt)?;
    let tls = tls(&destination_files(values), values.is_set("dest-insecure-transport"))?;
    let mut mapping = PrefixMapping {
        prefix: word::bytes(values.text("prefix")),
        destination: word::bytes(values.text("dest-prefix")),
    };
    let keeps_no_prefix = values.is_set("no-dest-prefix");
    let splitting = match values.is_given("max-txn-ops") {
        true => Splitting::Permitted(usize::try_from(values.uint("max-txn-ops")).unwrap_or(usize::MAX)),
        false => Splitting::LastResort,
    };
    let start_revision = (values.int("rev") - 1).max(0);
    invocation.is_long_running = true;
    let settings = invocation.settings()?;
    let destination = Client::new(&Arc::new(settings.of_cluster(vec![destination], tls, identity))).await?;
    let source = Client::new(&settings).await?;
    if keeps_no_prefix && !mapping.destination.is_empty() {
        let message = "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
        return Err(Failure::arguments(message));
    }
    // As in etcdctl, the destination prefix defaults to the source prefix only for a full copy. With `--rev`, it
    // defaults to none.
    if start_revision == 0 && !keeps_no_prefix && mapping.destination.is_empty() {
        mapping.destination.clone_from(&mapping.prefix);
    }
    let copied = AtomicI64::new(0);
    let mut mirror = Mirror { source, destination, mapping, splitting, copied: &copied, is_one_cluster: false };
    tokio::select! {
        result = mirror.run(start_revision) => result,
        result = report(&copied) => result,
    }
}

fn destination_files(values: &Values) -> TlsFiles {
    let text = |name: &str| values.text(name).to_owned();
    TlsFiles { cert: text("dest-cert"), key: text("dest-key"), cacert: text("dest-cacert"), ..TlsFiles::default() }
}

async fn report(copied: &AtomicI64) -> Result<(), Failure> {
    loop {
        tokio::time::sleep(REPORT_INTERVAL).await;
        write_out(format!("{}\n", copied.load(Ordering::Relaxed)).as_bytes())?;
    }
}

/// Maps a source key to its key at the destination.
#[derive(Debug)]
struct PrefixMapping {
    prefix: Vec<u8>,
    destination: Vec<u8>,
}

impl PrefixMapping {
    fn rename(&self, key: &[u8]) -> Bytes {
        let rest = key.strip_prefix(self.prefix.as_slice()).unwrap_or(key);
        [self.destination.as_slice(), rest].concat().into()
    }

    /// Whether a copy's key would be copied itself, if source and destination are one cluster.
    fn is_in_source(&self, copy: &[u8]) -> bool {
        copy.starts_with(&self.prefix)
    }

    /// Returns whether any destination key can lie in the source range.
    fn overlaps(&self) -> bool {
        self.is_in_source(&self.destination) || self.prefix.starts_with(&self.destination)
    }
}

struct Mirror<'run> {
    source: Client,
    destination: Client,
    mapping: PrefixMapping,
    splitting: Splitting,
    copied: &'run AtomicI64,
    /// Source and destination are one cluster, and a key may be copied into the range that is being copied.
    is_one_cluster: bool,
}

impl Mirror<'_> {
    /// Copies all keys if `start_revision` is 0, and then forwards every later change.
    async fn run(&mut self, start_revision: i64) -> Result<(), Failure> {
        if self.mapping.overlaps() && is_same_cluster(&mut self.destination, &mut self.source).await? {
            self.is_one_cluster = true;
            self.ensure_outside(&self.mapping.destination)?;
        }
        let revision = if start_revision == 0 { self.copy_all().await? } else { start_revision };
        let (key, range_end) = range_of(&self.mapping.prefix);
        let create = pb::WatchCreateRequest { key, range_end, start_revision: revision + 1, ..Default::default() };
        let mut watch = Watch::new(self.source.clone(), create).tracking_progress();
        let operations_max = if let Splitting::Permitted(operations_max) = self.splitting { operations_max } else { 0 };
        loop {
            let reply = watch.next().await;
            if let Some(reason) = reply.ended {
                return Err(Failure::failed(reason));
            }
            for batch in batches(&reply.events, operations_max) {
                self.apply(batch).await?;
            }
        }
    }

    /// Refuses to write into the source range, where the copy would be copied again endlessly, or overwrite another key.
    fn ensure_outside(&self, copy: &[u8]) -> Result<(), Failure> {
        if !self.is_one_cluster || !self.mapping.is_in_source(copy) {
            return Ok(());
        }
        let message = format!(
            "both are the same cluster, and \"{}\" is among the keys to copy: choose a destination prefix beside --prefix",
            copy.escape_ascii()
        );
        Err(Failure::new(failure::FEATURE, message))
    }

    /// Copies all keys at one revision, and returns that revision.
    async fn copy_all(&mut self) -> Result<i64, Failure> {
        let probe = match self.mapping.prefix.as_slice() {
            b"" => PROBE_KEY,
            prefix => prefix,
        };
        let request = pb::RangeRequest { key: Bytes::copy_from_slice(probe), ..Default::default() };
        let revision = self.source.call(request, None).await?.header.unwrap_or_default().revision;
        let mut pages = Pages::new(&self.mapping.prefix, revision);
        while let Some(kv) = pages.next(&mut self.source).await? {
            let (key, value) = (self.mapping.rename(&kv.key), kv.value);
            self.ensure_outside(&key)?;
            self.write(pb::PutRequest { key, value, ..Default::default() }).await?;
            self.copied.fetch_add(1, Ordering::Relaxed);
        }
        Ok(revision)
    }

    /// Writes to the destination, and retries without a deadline. The writes are idempotent.
    async fn write<R: Call + Clone>(&mut self, request: R) -> Result<(), CallError> {
        self.destination.call_idempotent(request, None).await.map(drop)
    }

    /// Makes changes in one transaction, or in several if the destination refuses that.
    async fn apply(&mut self, batch: &[Event]) -> Result<(), Failure> {
        let mut pending = vec![batch];
        while let Some(events) = pending.pop() {
            let success = events.iter().map(|event| self.operation(event)).collect::<Result<_, _>>()?;
            let request = match self.splitting {
                Splitting::Permitted(_) => pb::TxnRequest { success, ..Default::default() },
                Splitting::LastResort => nested(success),
            };
            match self.write(request).await {
                Err(error) if server_error::is_request_too_large(&error) => {
                    if let [event] = events {
                        return Err(self.too_large(event, &error));
                    }
                    let is_unasked = self.splitting == Splitting::LastResort && events.len() == batch.len();
                    if !is_unasked || !self.delete_as_range(events).await {
                        if is_unasked {
                            warn_of_split(&events[0], &error);
                        }
                        pending.extend(events.chunks(events.len().div_ceil(2)).rev());
                        continue;
                    }
                }
                written => written?,
            }
            self.copied.fetch_add(i64::try_from(events.len()).unwrap_or(i64::MAX), Ordering::Relaxed);
        }
        Ok(())
    }

    /// Sends deletions as one range, if the destination has no other key in that range. Returns whether it did. After an error,
    /// such as a missing permission to read, the caller's single deletions are still right.
    async fn delete_as_range(&mut self, events: &[Event]) -> bool {
        if events.iter().any(|event| event.r#type() != EventType::Delete) {
            return false;
        }
        let deleted: BTreeSet<Bytes> =
            events.iter().flat_map(|event| &event.kv).map(|kv| self.mapping.rename(&kv.key)).collect();
        let (Some(key), Some(last)) = (deleted.first().cloned(), deleted.last()) else { return false };
        let range_end = Bytes::from([last.as_ref(), b"\0"].concat());

        let mut pages = Pages::of_range((key.clone(), range_end.clone()), 0);
        loop {
            let destination = &mut self.destination;
            let fetch = async move |range| destination.call(pb::RangeRequest { keys_only: true, ..range }, None).await;
            match pages.next_with(fetch).await {
                Ok(Some(kv)) if deleted.contains(&kv.key) => {}
                Ok(None) => break,
                _ => return false,
            }
        }

        // Another client may have written into the range since it was read.
        let unchanged = pb::Compare {
            result: pb::compare::CompareResult::Less.into(),
            target: pb::compare::CompareTarget::Mod.into(),
            key: key.clone(),
            range_end: range_end.clone(),
            target_union: Some(pb::compare::TargetUnion::ModRevision(pages.revision() + 1)),
        };
        let delete = Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, ..Default::default() });
        let success = vec![pb::RequestOp { request: Some(delete) }];
        let request = pb::TxnRequest { compare: vec![unchanged], success, ..Default::default() };
        self.destination.call_idempotent(request, None).await.is_ok_and(|reply| reply.succeeded)
    }

    fn too_large(&self, event: &Event, error: &CallError) -> Failure {
        let revision = revision_of(event);
        // With `--rev`, the destination prefix has no default.
        let prefix = match self.mapping.destination.as_slice() {
            b"" => String::new(),
            prefix => format!(" --dest-prefix={}", quote(prefix)),
        };
        Failure::failed(format!(
            "the destination refuses a change of revision {revision} ({error}). Raise its --max-request-bytes. To continue from \
             there, add --rev={revision}{prefix}"
        ))
    }

    fn operation(&self, event: &Event) -> Result<pb::RequestOp, Failure> {
        let kv = event.kv.clone().unwrap_or_default();
        let key = self.mapping.rename(&kv.key);
        self.ensure_outside(&key)?;
        Ok(put_or_delete(key, (event.r#type() == EventType::Put).then_some(kv.value)))
    }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn warn_of_split(event: &Event, error: &CallError) {
    eprintln!(
        "Warning: the destination refuses revision {} as one transaction ({error}), so its readers can see a part of it for a \
         moment. Raise its limits, or accept such splits with --max-txn-ops=0.",
        revision_of(event)
    );
}

/// The operation that gives a key a value, or deletes it for `None`.
pub(super) fn put_or_delete(key: Bytes, value: Option<Bytes>) -> pb::RequestOp {
    let request = match value {
        Some(value) => Request::RequestPut(pb::PutRequest { key, value, ..Default::default() }),
        None => Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() }),
    };
    pb::RequestOp { request: Some(request) }
}

/// Returns one transaction with all operations. It nests them if a list would be longer than servers accept by default.
fn nested(mut success: Vec<pb::RequestOp>) -> pb::TxnRequest {
    let length_max = if success.len() > OPERATIONS_MAX { NESTED_OPERATIONS_MAX } else { OPERATIONS_MAX };
    while success.len() > length_max {
        let inner = |operations: &[pb::RequestOp]| {
            let transaction = pb::TxnRequest { success: operations.to_vec(), ..Default::default() };
            pb::RequestOp { request: Some(Request::RequestTxn(transaction)) }
        };
        success = success.chunks(length_max).map(inner).collect();
    }
    pb::TxnRequest { success, ..Default::default() }
}

/// Splits events into transactions. Each has events of one revision, and at most `operations_max` unless that is 0.
fn batches(events: &[Event], operations_max: usize) -> Vec<&[Event]> {
    let operations_max = if operations_max == 0 { usize::MAX } else { operations_max };
    let of_one_revision = events.chunk_by(|left, right| revision_of(left) == revision_of(right));
    of_one_revision.flat_map(|events| events.chunks(operations_max)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::mvccpb::KeyValue;

    #[test]
    fn keys_change_their_prefix() {
        let renamed = |prefix: &str, destination: &str, key: &str| {
            let mapping = PrefixMapping { prefix: prefix.into(), destination: destination.into() };
            String::from_utf8(mapping.rename(key.as_bytes()).to_vec()).expect("UTF-8")
        };
        assert_eq!(renamed("", "", "a/b"), "a/b");
        assert_eq!(renamed("", "x/", "a/b"), "x/a/b");
        assert_eq!(renamed("a/", "x/", "a/a/b"), "x/a/b");
        assert_eq!(renamed("a/", "", "a/b"), "b");
    }

    #[test]
    fn a_revision_stays_together() {
        let event = |revision| Event {
            kv: Some(KeyValue { mod_revision: revision, ..Default::default() }),
            ..Default::default()
        };
        let events: Vec<Event> = [3, 3, 3, 4, 5, 5].map(event).to_vec();
        let sizes = |max| batches(&events, max).iter().map(|batch| batch.len()).collect::<Vec<_>>();
        assert_eq!(sizes(128), [3, 1, 2]);
        assert_eq!(sizes(2), [2, 1, 1, 2]);
        assert_eq!(sizes(0), [3, 1, 2]);
        assert!(batches(&[], 1).is_empty());
    }
}
