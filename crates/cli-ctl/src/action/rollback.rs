//! `rollback`: does a point-in-time restore of one key or of the keys with a prefix, by writing their earlier values.
//!
//! A key that another client changes after the comparison is not written. A key that is or was on a lease is left
//! alone, because it reflects the life of a running program. Nothing is written if the name leaves open which keys are meant.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::mem;

use bytes::Bytes;
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::KeyValue;

use super::change::{Change, shows_values, transaction};
use super::only_cluster::ensure_cluster;
use super::pages::{Pages, range_of};
use super::revision::{point, revision_of, time_of};
use super::server_error;
use crate::client::Client;
use crate::invocation::Invocation;
use quorate_backup::restore_plan::format_time;
use quorate_cli_common::failure::{CallError, Failure};
use quorate_cli_common::point::{Point, now_s};
use quorate_cli_common::print::write_out;
use quorate_cli_common::restored::Restored;
use quorate_go_compat::{counted, quote, word};

/// The most bytes of keys and values in one transaction, unless a single change is larger. The servers' default limit
/// is a little higher.
const TRANSACTION_BYTES: usize = 1 << 20;

/// `rollback`
pub(crate) async fn rollback(mut invocation: Invocation) -> Result<(), Failure> {
    let [name] = invocation.words() else { return Err(Failure::arguments("rollback takes one key or prefix")) };
    let name = word::bytes(name);
    let (is_prefix, is_exact) = (invocation.values.is_set("prefix"), invocation.values.is_set("exact"));
    if is_prefix && is_exact {
        return Err(Failure::arguments("--prefix and --exact cannot be set at the same time, choose one"));
    }
    if name.is_empty() && !is_prefix {
        return Err(Failure::arguments("the name is empty: to roll back all keys of the cluster, add --prefix"));
    }
    let keys = if is_exact { (name.clone().into(), [&name[..], b"\0"].concat().into()) } else { range_of(&name) };
    let until = invocation.values.int("until");
    if invocation.values.is_given("until") && until <= 0 {
        return Err(Failure::arguments("--until must be a revision above zero"));
    }
    let (point, is_dry_run) = (point(invocation.values.text("to"))?, invocation.values.is_set("dry-run"));
    let (mut client, _) = invocation.client().await?;
    ensure_cluster(&mut client, &invocation.values).await?;

    let (revision, mut earlier) = match invocation.values.text("backup") {
        "" => from_cluster(&mut client, keys.clone(), point).await?,
        _ => from_backup(&invocation, &mut client, keys.clone(), point).await?,
    };
    if until != 0 && until < revision {
        return Err(Failure::arguments(format!("--until is before the revision to restore, which is {revision}")));
    }

    // Each write is guarded by the key's revision at `until`, so a key that has changed since is a conflict.
    let difference = Difference::read(&mut client, &name, &mut earlier, Pages::of_range(keys, until)).await?;
    if !is_prefix && let Some(other) = difference.unnamed_key(&name) {
        return Err(Failure::arguments(format!(
            "{} could mean one key or a prefix, which would also change {}. Nothing was written: add --exact for the one key, or \
             --prefix for all keys that begin with it",
            quote(&name),
            quote(other)
        )));
    }
    let shows_values = shows_values(&invocation.values);
    let lines: String = difference.changes.iter().map(|change| change.line("restore", shows_values)).collect();
    write_out(lines.as_bytes())?;
    let left = match difference.on_leases {
        0 => String::new(),
        count => format!("Left as they are, because on leases: {}.\n", counted(count as u64, "key")),
    };
    let total = difference.changes.len() as u64;
    let end = if is_dry_run { "; nothing was written" } else { "" };
    write_out(format!("{} to write for revision {revision}{end}.\n{left}", counted(total, "key")).as_bytes())?;
    if is_dry_run || total == 0 {
        return Ok(());
    }
    let (mut progress, mut written) =
        WriteProgress::default().write(&difference.changes, async |request| client.call(request, None).await).await;
    if written.is_ok() {
        written = progress.write_large(&mut client).await;
    }

    let (keys, transactions) =
        (counted(progress.count as u64, "key"), counted(progress.revisions.len() as u64, "transaction"));
    write_out(format!("Rolled back {keys} in {transactions}.\n").as_bytes())?;
    if let Err(error) = written {
        let message = format!("{error}; the rest was not written: check it with --dry-run, and try again");
        return Err(Failure::failed(message));
    }
    let reasons = [
        ("another client changed in the meantime", &progress.conflicts),
        ("above the members' --max-request-bytes", &progress.refused),
    ];
    let named = |(reason, keys): (&str, &Vec<Bytes>)| {
        let names: Vec<String> = keys.iter().map(|key| quote(key)).collect();
        (!names.is_empty()).then(|| format!("{reason}, so not written: {}", names.join(", ")))
    };
    let failures: Vec<String> = reasons.into_iter().filter_map(named).collect();
    if failures.is_empty() { Ok(()) } else { Err(Failure::failed(failures.join("; "))) }
}

/// Reads the next key. A page may take any time, but a cluster that does not serve is an error.
async fn next_key(pages: &mut Pages, client: &mut Client) -> Result<Option<KeyValue>, CallError> {
    pages.next_with(async |range| client.call_without_deadline(range).await).await
}

/// The revision of a point, and the keys that the cluster had then.
async fn from_cluster(client: &mut Client, keys: (Bytes, Bytes), point: Point) -> Result<(i64, EarlierKeys), Failure> {
    let revision = revision_of(point, client).await?;
    let unix_s = match point {
        Point::Time { unix_s } => Some(unix_s.min(now_s())),
        Point::Revision(_) => time_of(client, revision).await,
    };
    let header = client.call_with_timeout(pb::StatusRequest {}).await.ok().and_then(|status| status.header);

    let when = unix_s.map_or_else(String::new, |unix_s| format!(" as of {}", format_time(unix_s)));
    let whose = header.map_or_else(String::new, |header| format!(", of cluster {:x}", header.cluster_id));
    eprintln!("The values are those of revision {revision}{when}{whose}.");
    Ok((revision, EarlierKeys::Cluster(Pages::of_range(keys, revision))))
}

/// Reads the earlier values from a backup. A rollback deletes the keys that a restore point lacks, so the restore point
/// must be exactly the wanted one.
async fn from_backup(
    invocation: &Invocation,
    client: &mut Client,
    keys: (Bytes, Bytes),
    point: Point,
) -> Result<(i64, EarlierKeys), Failure> {
    let (restored, outcome) = Restored::at(point.into(), &invocation.values).await?;
    if let (Point::Time { .. }, Some(warning)) = (point, &outcome.plan.warning) {
        return Err(Failure::failed(format!(
            "{warning} Specify an earlier time, or --to={}",
            outcome.reached.revision
        )));
    }

    let (series, is_chosen) = (&outcome.plan.series, !invocation.values.text("backup-order").is_empty());
    if let (Some(manifest), false) = (&series.manifest, is_chosen) {
        let others = outcome.plan.other_cluster_note.as_ref().map_or_else(String::new, |note| format!(" {note}"));
        let own_id =
            client.call_with_timeout(pb::MemberListRequest::default()).await?.header.unwrap_or_default().cluster_id;
        if manifest.cluster_id != own_id {
            return Err(Failure::failed(format!(
                "that restore point belongs to cluster {:x}, and this is cluster {own_id:x}.{others} To write \
                 those values here, add \
                 --backup-order={}",
                manifest.cluster_id, series.directory
            )));
        }
    }

    quorate_cli_common::restored::print_notes(&outcome);
    eprintln!("The values are those of {}.", outcome.restore_point());
    Ok((outcome.reached.revision, EarlierKeys::Backup(Pages::of_range(keys, 0), Box::new(restored))))
}

/// The source of the keys at the restore point.
enum EarlierKeys {
    /// The cluster's history.
    Cluster(Pages),
    /// A store that was restored from a backup.
    Backup(Pages, Box<Restored>),
}

impl EarlierKeys {
    async fn next(&mut self, client: &mut Client) -> Result<Option<KeyValue>, Failure> {
        let next = match self {
            Self::Cluster(pages) => next_key(pages, client).await,
            Self::Backup(pages, restored) => pages.next_with(async |range| range_from_backup(restored, &range)).await,
        };
        next.map_err(|error| match error.is_compacted() {
            true => {
                let message = format!("{error}: only a backup still has these keys (--backup=URL)");
                Failure::failed(message)
            }
            false => error.into(),
        })
    }
}

/// Serves a range request from a restored backup.
fn range_from_backup(restored: &Restored, range: &pb::RangeRequest) -> Result<pb::RangeResponse, CallError> {
    restored.range(range).map_err(|error| CallError { code: Code::DataLoss, message: error.to_string() })
}

/// The changes under a prefix since a revision.
#[derive(Debug, Default, PartialEq)]
struct Difference {
    changes: Vec<Change>,
    /// Keys that differ, too, but are or were on a lease.
    on_leases: usize,
    /// Whether the name that the user gave is or was that of a key.
    is_name_a_key: bool,
}

impl Difference {
    async fn read(
        client: &mut Client,
        name: &[u8],
        earlier: &mut EarlierKeys,
        mut newest: Pages,
    ) -> Result<Self, Failure> {
        let mut difference = Self::default();
        let mut then = earlier.next(client).await?;
        let mut now = next_key(&mut newest, client).await?;
        // Such a key sorts before all others that begin with the name.
        difference.is_name_a_key = then.iter().chain(&now).any(|kv| kv.key == name);
        loop {
            let order = match (&then, &now) {
                (None, None) => return Ok(difference),
                (Some(then), Some(now)) => then.key.cmp(&now.key),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
            };
            let (mut before, mut after) = (None, None);
            if order.is_le() {
                before = mem::replace(&mut then, earlier.next(client).await?);
            }
            if order.is_ge() {
                after = mem::replace(&mut now, next_key(&mut newest, client).await?);
            }
            difference.add(before, after);
        }
    }

    /// Returns a key that would be written although `name` does not clearly include it. The name of a key stands for that key
    /// alone, and any other name for a directory: `app` includes `app/db`, but not `apple`.
    fn unnamed_key(&self, name: &[u8]) -> Option<&Bytes> {
        let is_named = |key: &[u8]| match self.is_name_a_key {
            true => key == name,
            false => name.ends_with(b"/") || key.get(name.len()) == Some(&b'/'),
        };
        self.changes.iter().map(|change| &change.key).find(|key| !is_named(key))
    }

    fn add(&mut self, then: Option<KeyValue>, now: Option<KeyValue>) {
        if then.as_ref().map(|kv| &kv.value) == now.as_ref().map(|kv| &kv.value) {
            return;
        }
        if then.iter().chain(&now).any(|kv| kv.lease != 0) {
            self.on_leases += 1;
        } else if let Some(key) = then.iter().chain(&now).next().map(|kv| kv.key.clone()) {
            self.changes.push(Change::new(key, then.map(|kv| kv.value), now.as_ref()));
        }
    }
}

#[derive(Default)]
struct WriteProgress {
    count: usize,
    revisions: BTreeSet<i64>,
    /// Keys that another client has changed since they were compared.
    conflicts: Vec<Bytes>,
    /// Changes that are too large for a transaction.
    large: Vec<Change>,
    /// Keys that are too large even for a put.
    refused: Vec<Bytes>,
}

impl WriteProgress {
    /// Writes the changes in as few transactions as the server accepts. A transaction with a conflict is halved until
    /// the conflicting key is alone.
    async fn write(
        mut self,
        changes: &[Change],
        mut commit: impl AsyncFnMut(pb::TxnRequest) -> Result<pb::TxnResponse, CallError>,
    ) -> (Self, Result<(), CallError>) {
        let mut pending: Vec<&[Change]> = batches(changes);
        pending.reverse();
        while let Some(batch) = pending.pop() {
            match commit(transaction(batch)).await {
                Ok(reply) if reply.succeeded => {
                    self.count += batch.len();
                    self.revisions.insert(reply.header.unwrap_or_default().revision);
                    continue;
                }
                Ok(_) if batch.len() == 1 => {
                    self.conflicts.push(batch[0].key.clone());
                    continue;
                }
                Err(error) if !server_error::is_request_too_large(&error) => return (self, Err(error)),
                Err(_) if batch.len() == 1 => {
                    self.large.push(batch[0].clone());
                    continue;
                }
                _ => {}
            }
            let (first, rest) = batch.split_at(batch.len() / 2);
            pending.extend([rest, first]);
        }
        (self, Ok(()))
    }

    /// Writes values of the largest size, beside which no comparison fits. Each key is compared just before its put.
    async fn write_large(&mut self, client: &mut Client) -> Result<(), CallError> {
        for change in mem::take(&mut self.large) {
            let read = pb::RangeRequest { key: change.key.clone(), keys_only: true, ..Default::default() };
            if client.call_with_timeout(read).await?.kvs.first().map_or(0, |kv| kv.mod_revision) != change.revision {
                self.conflicts.push(change.key);
                continue;
            }

            let key = change.key.clone();
            let header = match change.wanted {
                Some(value) => client
                    .call(pb::PutRequest { key, value, ..Default::default() }, None)
                    .await
                    .map(|reply| reply.header),
                None => client
                    .call(pb::DeleteRangeRequest { key, ..Default::default() }, None)
                    .await
                    .map(|reply| reply.header),
            };
            match header {
                Ok(header) => {
                    self.count += 1;
                    self.revisions.insert(header.unwrap_or_default().revision);
                }
                Err(error) if server_error::is_request_too_large(&error) => self.refused.push(change.key),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Splits changes into batches that fit into one request.
fn batches(changes: &[Change]) -> Vec<&[Change]> {
    let (mut batches, mut start, mut bytes) = (Vec::new(), 0, 0);
    for (position, change) in changes.iter().enumerate() {
        bytes += change.bytes();
        if bytes > TRANSACTION_BYTES && position > start {
            batches.push(&changes[start..position]);
            (start, bytes) = (position, change.bytes());
        }
    }
    batches.push(&changes[start..]);
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(key: &'static str, value: &'static str, lease: i64) -> Option<KeyValue> {
        let (key, value) = (Bytes::from(key), Bytes::from(value));
        Some(KeyValue { key, value, lease, mod_revision: 7, ..Default::default() })
    }

    #[test]
    fn only_what_differs_is_changed_and_nothing_on_a_lease() {
        let mut difference = Difference::default();
        difference.add(kv("same", "1", 0), kv("same", "1", 0));
        difference.add(kv("gone", "1", 0), None);
        difference.add(None, kv("new", "a\n\x1b[2J", 0));
        difference.add(kv("other", "1", 0), kv("other", "2", 0));
        difference.add(None, kv("worker", "", 5));
        difference.add(kv("worker-2", "x", 5), None);
        let lines: Vec<String> = difference.changes.iter().map(|change| change.line("restore", true)).collect();
        assert_eq!(
            lines,
            ["restore \"gone\": \"1\"\n", "delete  \"new\": \"a\\n\\x1b[2J\"\n", "change  \"other\": \"2\" -> \"1\"\n"]
        );
        assert_eq!(difference.on_leases, 2);
        assert_eq!(difference.changes.iter().map(|change| change.revision).collect::<Vec<_>>(), [0, 7, 7]);
    }

    #[tokio::test]
    async fn conflicting_keys_are_skipped_and_the_rest_is_written() {
        let changes: Vec<Change> = (0..20_u8)
            .map(|number| Change {
                key: vec![number].into(),
                wanted: Some(Bytes::new()),
                current_preview: None,
                revision: number.into(),
            })
            .collect();
        let mut revision = 100;
        let mut written = Vec::new();
        // A server that takes eight operations at once, and on which others have changed two of the keys.
        let commit = async |request: pb::TxnRequest| {
            if request.success.len() > 8 {
                let message = "etcdserver: too many operations in txn request".to_owned();
                return Err(CallError { code: Code::InvalidArgument, message });
            }
            let succeeded = !request.compare.iter().any(|compare| [5, 17].contains(&compare.key[0]));
            if succeeded {
                revision += 1;
                written.extend(request.compare.iter().map(|compare| compare.key[0]));
            }
            let header = Some(pb::ResponseHeader { revision, ..Default::default() });
            Ok(pb::TxnResponse { header, succeeded, ..Default::default() })
        };
        let (progress, result) = WriteProgress::default().write(&changes, commit).await;
        assert_eq!((result, progress.count), (Ok(()), 18));
        assert_eq!(progress.conflicts, [vec![5], vec![17]]);
        assert_eq!(progress.revisions.len(), revision as usize - 100);
        assert_eq!(written, (0..20).filter(|key| ![5, 17].contains(key)).collect::<Vec<u8>>());
    }

    #[test]
    fn transactions_stay_below_the_limit() {
        let change = |bytes: usize| Change {
            key: Bytes::from_static(b"k"),
            wanted: Some(vec![0; bytes].into()),
            current_preview: None,
            revision: 0,
        };
        let sizes = |changes: &[Change]| batches(changes).iter().map(|batch| batch.len()).collect::<Vec<_>>();
        assert_eq!(sizes(&[change(10), change(10), change(TRANSACTION_BYTES), change(10)]), [2, 1, 1]);
        assert_eq!(sizes(&vec![change(10); 5_000]), [5_000]);
    }
}
