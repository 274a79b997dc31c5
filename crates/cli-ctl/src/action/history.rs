//! `history`: the changes of one key since the last compaction, with their authors.
//!
//! A server without the method `History` is asked with a watch, which gives the same changes without authors.

use std::time::Duration;

use bytes::Bytes;
use quorate_backup::target::Target;
use quorate_go_compat::{Timestamp, escape, lease_text, quote, word};
use quorate_proto::code::Code;
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::{Event, KeyValue, event::EventType};
use quorate_proto::quoratepb::{HistoryRequest, HistoryResponse, KeyVersion};
use serde_json::{Value, json};
use tokio::sync::broadcast;
use tokio::time::sleep;

use crate::client::{Client, Watch};
use crate::invocation::{Invocation, printer};
use quorate_cli_common::failure::{self, CallError, Failure};
use quorate_cli_common::point::Point;
use quorate_cli_common::print::{Format, Printable, Printer, write_out};
use quorate_cli_common::restored::Restored;
use quorate_cli_common::watch_reply::WatchReply;

/// The interval between progress requests. The server does not answer them while the watch is still catching up.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// `history`
pub(crate) async fn history(mut invocation: Invocation) -> Result<(), Failure> {
    let [key] = invocation.words() else { return Err(Failure::arguments("history takes one key")) };
    let key = Bytes::from(word::bytes(key));
    if !invocation.values.text("backup").is_empty() {
        return from_backup(invocation, key).await;
    }
    if invocation.values.is_given("at") {
        return Err(Failure::arguments("--at needs --backup"));
    }

    let (mut client, printer) = invocation.client().await?;
    match read_pages(&key, async |request| client.call_with_timeout(request).await).await {
        Err(CallError { code: Code::Unimplemented, .. }) => print(printer, &key, &by_watch(client, &key).await?),
        history => print(printer, &key, &history?),
    }
}

async fn from_backup(mut invocation: Invocation, key: Bytes) -> Result<(), Failure> {
    let at = invocation
        .values
        .given("at")
        .map(Point::read)
        .transpose()
        .map_err(|error| Failure::arguments(error.to_string()))?;
    let printer = printer(&*invocation.settings()?);
    let (restored, outcome) = Restored::at(at.map_or(Target::End, Target::from), &invocation.values).await?;
    quorate_cli_common::restored::print_notes(&outcome);

    let reader = restored.store().reader();
    let history = read_pages(&key, async |request| reader.history(&request)).await.map_err(anyhow::Error::from)?;
    print(printer, &key, &history)
}

/// Reads all pages, and returns the versions in the order of their revisions.
async fn read_pages<E>(
    key: &Bytes,
    mut fetch: impl AsyncFnMut(HistoryRequest) -> Result<HistoryResponse, E>,
) -> Result<HistoryResponse, E> {
    let request = HistoryRequest { key: key.clone(), ..HistoryRequest::default() };
    let mut history = fetch(request.clone()).await?;
    while let Some(before) = history.versions.last().map(|oldest| oldest.revision).filter(|_| history.more) {
        let page = fetch(HistoryRequest { before, ..request.clone() }).await?;
        history.versions.extend(page.versions);
        history.more = page.more;
    }

    history.versions.reverse();
    Ok(history)
}

async fn by_watch(mut client: Client, key: &Bytes) -> Result<HistoryResponse, Failure> {
    let deadline = client.command_deadline();
    let range = pb::RangeRequest { key: key.clone(), ..Default::default() };
    let newest = client.call(range.clone(), deadline).await?.header.unwrap_or_default();
    let mut events = Vec::new();
    let mut start_revision = 1;
    while let Err(compact_revision) = read(&client, &range, start_revision, newest.revision, &mut events).await? {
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

/// Reads the events of a key between two revisions. The inner error is the compaction revision, if the start is
/// compacted.
async fn read(
    client: &Client,
    range: &pb::RangeRequest,
    start_revision: i64,
    end_revision: i64,
    events: &mut Vec<Event>,
) -> Result<Result<(), i64>, Failure> {
    let (request_progress, progress_requests) = broadcast::channel(1);
    let create = pb::WatchCreateRequest { key: range.key.clone(), start_revision, ..Default::default() };
    let mut watch = Watch::new(client.clone(), create).with_progress_requests(progress_requests);
    loop {
        let reply = tokio::select! {
            reply = watch.next() => reply,
            () = sleep(PROGRESS_INTERVAL) => {
                // A pending request is as good as a new one.
                let _ = request_progress.send(());
                continue;
            }
        };
        if reply.compact_revision > 0 {
            return Ok(Err(reply.compact_revision));
        }
        if let Some(reason) = reply.ended {
            return Err(Failure::new(failure::INTERRUPTED, reason));
        }
        let is_complete = reply.header.unwrap_or_default().revision >= end_revision;
        if reply.events.is_empty() && is_complete {
            return Ok(Ok(()));
        }
        let is_in_range = |event: &Event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision <= end_revision);
        events.extend(reply.events.into_iter().filter(is_in_range));
    }
}

fn print(printer: Printer, key: &Bytes, history: &HistoryResponse) -> Result<(), Failure> {
    if printer.format == Format::Simple {
        if history.versions.is_empty() && history.compact_revision > 0 {
            let revision = history.compact_revision;
            eprintln!(
                "No change since the compaction at revision {revision}. For earlier ones, see the audit log or --backup."
            );
        }
        return write_out(history.versions.iter().map(line).collect::<String>().as_bytes());
    }

    let events = history.versions.iter().map(|version| event(key, version)).collect();
    let mut text =
        printer.render(Printable::Watch(&WatchReply { header: history.header, events, ..Default::default() }))?;

    // The JSON is that of a watch, with one more field.
    if let Some(end) = text.iter().rposition(|&byte| byte == b'}').filter(|_| printer.format == Format::Json) {
        let authors: Value = history.versions.iter().filter(|version| has_author(version)).map(author_json).collect();
        text.splice(end..end, format!(",\"Authors\":{authors}").into_bytes());
    }
    write_out(&text)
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

fn line(version: &KeyVersion) -> String {
    let change = if version.deleted { "deleted".to_owned() } else { quote(&version.value) };
    let end = if version.expired { "expired" } else { "was revoked" };
    let author = [
        time_of(version),
        (version.ended_lease != 0).then(|| format!("lease {} {end}", lease_text(version.ended_lease))),
        (!version.user.is_empty()).then(|| format!("by {}", escape(version.user.as_bytes()))),
        (!version.address.is_empty()).then(|| format!("from {}", escape(version.address.as_bytes()))),
    ];

    let author = author.into_iter().flatten().collect::<Vec<_>>().join(", ");
    let author = if author.is_empty() { author } else { format!(" ({author})") };
    format!("revision {}: {change}{author}\n", version.revision)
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
