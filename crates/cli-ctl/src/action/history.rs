//! `history`: the changes of one key or of a prefix since the last compaction, or in a backup, with their authors.
//!
//! A server without the method `History` is asked with a watch, which gives the same changes without authors.

mod backup;
mod prefix;
mod since;
mod summary;
mod value;

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use quorate_backup::target::Target;
use quorate_datadir::from_backup::RestorePoint;
use quorate_go_compat::flags::Values;
use quorate_go_compat::{Timestamp, escape, lease_text, quote, word};
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::{Event, KeyValue, event::EventType};
use quorate_proto::quoratepb::{HistoryRequest, HistoryResponse, KeyVersion};
use serde_json::{Value, json};
use tokio::sync::{broadcast, mpsc};
use tokio::time::{Instant, timeout};

use self::value::{Differences, decode};
use super::revision::point;
use super::server_error;
use crate::client::{Client, Watch};
use crate::invocation::{Invocation, printer};
use quorate_cli_common::failure::{self, CallError, Failure};
use quorate_cli_common::print::{Format, Printable, Printer, write_out};
use quorate_cli_common::restored::find_by_flags;
use quorate_cli_common::watch_reply::WatchReply;

/// The interval between progress requests. The server does not answer them while the watch is still catching up.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);
/// How long a watch may stay silent. It takes seconds to pass over a large history of other keys.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const NO_SUCH_KEY: &str = "No change of this key. For the keys that begin with it, add --prefix.";
const SILENT: &str =
    "the watch has not told its progress for a minute. etcd's gRPC proxy never does, so name a member in --endpoints";

/// `history`
pub(crate) async fn history(mut invocation: Invocation) -> Result<(), Failure> {
    let [key] = invocation.words() else {
        return Err(Failure::arguments("history takes one key, or one prefix with --prefix"));
    };
    let key = Bytes::from(word::bytes(key));
    let is_prefix = invocation.values.is_set("prefix");
    if is_prefix && ["decode", "whole"].iter().any(|flag| invocation.values.is_given(flag)) {
        return Err(Failure::arguments("--prefix shows no values, so --decode and --whole do not apply"));
    }
    if let Some(since) = invocation.values.given("since").map(point).transpose()? {
        if !is_prefix || invocation.values.is_given("at") {
            return Err(Failure::arguments(
                "--since needs --prefix, and lists up to the present, so --at does not apply",
            ));
        }
        let (mut client, printer) = invocation.client().await?;
        return since::print(&mut client, &key, printer.format, since, &invocation.values).await;
    }
    if !invocation.values.text("backup").is_empty() {
        let printer = printer(&*invocation.settings()?);
        let found = find_backup(&invocation.values).await?;
        return match is_prefix {
            true => prefix::from_backup(found, &key, printer.format).await,
            false => from_backup(found, key, Output::new(printer, &invocation.values)).await,
        };
    }
    if invocation.values.is_given("at") {
        return Err(Failure::arguments("--at needs --backup"));
    }

    let (mut client, printer) = invocation.client().await?;
    if is_prefix {
        return prefix::from_cluster(&mut client, &key, printer.format).await;
    }
    let history = match read_pages(&mut client, &key).await {
        Err(CallError { code: Code::Unimplemented, .. }) => by_watch(client, &key).await?,
        history => history?,
    };
    let needs_advice = printer.format == Format::Simple && history.versions.is_empty();
    if needs_advice && key.ends_with(b"/") {
        eprintln!("{NO_SUCH_KEY}");
    } else if needs_advice && history.compact_revision > 0 {
        let revision = history.compact_revision;
        eprintln!(
            "No change since the compaction at revision {revision}. For earlier ones, see the audit log or --backup."
        );
    }

    let mut output = Output::new(printer, &invocation.values);
    for version in history.versions {
        output.add(version).await?;
    }
    output.finish(&key, history.header)
}

async fn find_backup(values: &Values) -> Result<RestorePoint, Failure> {
    let at = values.given("at").map(point).transpose()?;
    Ok(find_by_flags(at.map_or(Target::End, Target::from), values).await?)
}

async fn from_backup(found: RestorePoint, key: Bytes, mut output: Output<'_>) -> Result<(), Failure> {
    // The versions are printed as they are found, because a backup may hold more of them than fit into memory.
    let (sender, mut versions) = mpsc::channel(1);
    let (wanted, series) = (key.clone(), found.plan.series.directory.clone());
    let reading = std::thread::spawn(move || {
        backup::read(&found, None, |reader, seen| {
            // The versions after an unreadable one are still sent.
            let sent = reader
                .stored_versions(&wanted, seen)
                .map(|version| version.map(|version| drop(sender.blocking_send(version))));
            Ok(sent.fold(Ok(()), Result::and)?)
        })
    });
    let mut needs_advice = output.printer.format == Format::Simple;
    while let Some(version) = versions.recv().await {
        needs_advice = false;
        output.add(version).await?;
    }

    let revision = reading.join().map_err(|_| Failure::failed("the backup was not read to its end"))??;
    if needs_advice && key.ends_with(b"/") {
        eprintln!("{NO_SUCH_KEY}");
    } else if needs_advice {
        eprintln!(
            "No change of this key up to revision {revision} of series {series}. Each recovery or restore begins a new series. \
             To read an earlier one, add --at=TIME or --backup-order=NAME."
        );
    }
    output.finish(&key, Some(pb::ResponseHeader { revision, ..Default::default() }))
}

/// Reads all pages, and returns the versions in the order of their revisions.
async fn read_pages(client: &mut Client, key: &Bytes) -> Result<HistoryResponse, CallError> {
    let request = HistoryRequest { key: key.clone(), ..HistoryRequest::default() };
    let mut history = client.call_with_timeout(request.clone()).await?;
    while let Some(before) = history.versions.last().map(|oldest| oldest.revision).filter(|_| history.more) {
        let page = client.call_with_timeout(HistoryRequest { before, ..request.clone() }).await?;
        history.versions.extend(page.versions);
        history.more = page.more;
    }

    history.versions.reverse();
    Ok(history)
}

async fn by_watch(mut client: Client, key: &Bytes) -> Result<HistoryResponse, Failure> {
    ensure_exact_progress(&mut client, "Use `watch KEY --rev=N`").await?;
    let deadline = client.command_deadline();
    let range = pb::RangeRequest { key: key.clone(), ..Default::default() };
    let newest = client.call(range.clone(), deadline).await?.header.unwrap_or_default();
    let mut events = Vec::new();
    let mut start_revision = 1;
    while let Err(compact_revision) =
        read(&client, &range, start_revision, newest.revision, |event| events.push(event)).await?
    {
        // The server still has the value of that revision, if the key existed.
        events.clear();
        let then = pb::RangeRequest { revision: compact_revision, ..range.clone() };
        let kept = client.call(then, deadline).await?.kvs.into_iter().next();
        events.extend(kept.map(|kv| Event { kv: Some(kv), ..Default::default() }));
        start_revision = compact_revision + 1;
    }

    let version = |event: Event| {
        let deleted = event.r#type() == EventType::Delete;
        let KeyValue { mod_revision: revision, value, create_revision, version, lease, .. } =
            event.kv.unwrap_or_default();
        KeyVersion { revision, deleted, value, create_revision, version, lease, ..KeyVersion::default() }
    };
    Ok(HistoryResponse {
        header: Some(newest),
        versions: events.into_iter().map(version).collect(),
        ..HistoryResponse::default()
    })
}

/// Refuses a release of etcd that answers a progress request before the watch has caught up, because [`read`] would miss events.
/// `instead` says what the user can do.
pub(super) async fn ensure_exact_progress(client: &mut Client, instead: &str) -> Result<(), Failure> {
    let version = match client.call_with_timeout(pb::StatusRequest {}).await {
        Ok(status) => status.version,
        // Only later releases keep their status from a user.
        Err(error) if server_error::is_access_denied(&error) => return Ok(()),
        Err(error) => return Err(error.into()),
    };

    let numbers: Vec<u32> = version.split(['.', '-']).map_while(|number| number.parse().ok()).collect();
    match numbers[..] {
        [3, ..=3, ..] | [3, 4, ..=30, ..] | [3, 5, ..=12, ..] => Err(Failure::failed(format!(
            "etcd {version} does not tell when a watch has all events, so this command needs 3.4.31, 3.5.13 or later. {instead}"
        ))),
        _ => Ok(()),
    }
}

/// Reads the events of a range between two revisions. The inner error is the compaction revision, if the start is
/// compacted.
pub(super) async fn read(
    client: &Client,
    range: &pb::RangeRequest,
    start_revision: i64,
    end_revision: i64,
    mut take: impl FnMut(Event),
) -> Result<Result<(), i64>, Failure> {
    let (request_progress, progress_requests) = broadcast::channel(1);
    let create = pb::WatchCreateRequest {
        key: range.key.clone(),
        range_end: range.range_end.clone(),
        start_revision,
        ..Default::default()
    };
    let mut watch = Watch::new(client.clone(), create).with_progress_requests(progress_requests);
    loop {
        // The future must outlive the requests, because the opening of its stream would begin again each time.
        let (mut next, deadline) = (pin!(watch.next()), Instant::now() + SILENCE_MAX);
        let reply = loop {
            match timeout(PROGRESS_INTERVAL, &mut next).await {
                Ok(reply) => break reply,
                Err(_) if Instant::now() > deadline => return Err(Failure::failed(SILENT)),
                // A pending request is as good as a new one.
                Err(_) => _ = request_progress.send(()),
            }
        };
        if reply.compact_revision > 0 {
            return Ok(Err(reply.compact_revision));
        }
        if let Some(reason) = reply.ended {
            return Err(Failure::new(failure::INTERRUPTED, reason));
        }

        // Only the header of a progress notification tells that no earlier event follows. A busy watch gets none, but its events
        // pass the end.
        let revision_of = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        let reached = reply.events.last().map_or(reply.header.unwrap_or_default().revision, revision_of);
        reply.events.into_iter().filter(|event| revision_of(event) <= end_revision).for_each(&mut take);
        if reached >= end_revision {
            return Ok(Ok(()));
        }
    }
}

/// Prints versions, oldest first.
struct Output<'a> {
    printer: Printer,
    /// The command of `--decode`, or empty.
    decoder: &'a str,
    /// `None` with `--whole`.
    differences: Option<Differences>,
    /// The versions so far, in the formats that are one document.
    versions: Vec<KeyVersion>,
    /// The first failure of the decoder.
    failure: Option<Failure>,
}

impl<'a> Output<'a> {
    fn new(printer: Printer, values: &'a Values) -> Self {
        let differences = (!values.is_set("whole")).then(Differences::default);
        Self { printer, decoder: values.text("decode"), differences, versions: Vec::new(), failure: None }
    }

    async fn add(&mut self, mut version: KeyVersion) -> Result<(), Failure> {
        if !self.decoder.is_empty() && !version.deleted {
            match decode(self.decoder, &version.value).await {
                Ok(value) => version.value = value.into(),
                Err(error) => {
                    let failure =
                        Failure::failed(format!("--decode failed for revision {}: {error}", version.revision));
                    if self.printer.format != Format::Simple {
                        return Err(failure);
                    }
                    // The later versions, and above all a deletion, are still of use.
                    self.failure.get_or_insert(failure);
                    return print_line(&version, "not decoded");
                }
            }
        }
        if self.printer.format != Format::Simple {
            self.versions.push(version);
            return Ok(());
        }

        let change = match &mut self.differences {
            differences if version.deleted => {
                // A key that is created again has no earlier value to differ from.
                differences.iter_mut().for_each(|differences| *differences = Differences::default());
                "deleted".to_owned()
            }
            Some(differences) => differences.describe(&version.value),
            None => quote(&version.value),
        };
        print_line(&version, &change)
    }

    fn finish(self, key: &Bytes, header: Option<pb::ResponseHeader>) -> Result<(), Failure> {
        let Self { printer, versions, failure, .. } = self;
        if printer.format == Format::Simple {
            return failure.map_or(Ok(()), Err);
        }
        let events = versions.iter().map(|version| event(key, version)).collect();
        let mut text = printer.render(Printable::Watch(&WatchReply { header, events, ..Default::default() }))?;

        // The JSON is that of a watch, with one more field.
        if let Some(end) = text.iter().rposition(|&byte| byte == b'}').filter(|_| printer.format == Format::Json) {
            let authors: Value = versions.iter().filter(|version| has_author(version)).map(author_json).collect();
            text.splice(end..end, format!(",\"Authors\":{authors}").into_bytes());
        }
        write_out(&text)
    }
}

fn print_line(version: &KeyVersion, change: &str) -> Result<(), Failure> {
    write_out(format!("{}revision {}: {change}\n", author_text(version), version.revision).as_bytes())
}

fn event(key: &Bytes, it: &KeyVersion) -> Event {
    let KeyVersion { revision: mod_revision, create_revision, version, lease, .. } = *it;
    let kv = KeyValue { key: key.clone(), value: it.value.clone(), mod_revision, create_revision, version, lease };
    Event { r#type: if it.deleted { EventType::Delete } else { EventType::Put } as i32, kv: Some(kv), prev_kv: None }
}

fn has_author(version: &KeyVersion) -> bool {
    version.unix_s != 0 || version.ended_lease != 0
}

fn time_of(version: &KeyVersion) -> Option<String> {
    (version.unix_s != 0).then(|| Timestamp::of_unix_s(version.unix_s).to_seconds())
}

/// Returns the known facts about a version's origin, each followed by a comma.
fn author_text(version: &KeyVersion) -> String {
    let end = if version.expired { "expired" } else { "was revoked" };
    let author = [
        time_of(version),
        (version.ended_lease != 0).then(|| format!("lease {} {end}", lease_text(version.ended_lease))),
        (!version.user.is_empty()).then(|| format!("by {}", escape(version.user.as_bytes()))),
        (!version.address.is_empty()).then(|| format!("from {}", escape(version.address.as_bytes()))),
    ];
    author.into_iter().flatten().map(|fact| fact + ", ").collect()
}

fn author_json(version: &KeyVersion) -> Value {
    let mut object = json!({
        "revision": version.revision, "time": time_of(version), "user": escape(version.user.as_bytes()), "address": version.address,
    });
    if version.ended_lease != 0 {
        object[if version.expired { "expired_lease" } else { "revoked_lease" }] =
            lease_text(version.ended_lease).into();
    }
    object
}
