//! `history`: what became of one key, up to now.
//!
//! Not here: rolling back. The invariant: the changes are complete from the last compaction to the moment of the question.

use std::time::Duration;

use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::{Event, event::EventType};
use tokio::sync::broadcast;
use tokio::time::sleep;

use crate::ctl::client::{Client, Watch};
use crate::ctl::failure::{self, Failure};
use crate::ctl::invocation::Invocation;
use crate::ctl::print::{Format, Printable, write_out};
use crate::ctl::watch_reply::WatchReply;
use quorate_go_compat::{quote, word};

/// How often the server is asked whether that was all: it says nothing while it still reads.
const QUESTION_INTERVAL: Duration = Duration::from_millis(50);

/// `history`
pub(crate) async fn history(mut run: Invocation) -> Result<(), Failure> {
    let [key] = run.words() else { return Err(Failure::arguments("history takes one key")) };
    let key = word::bytes(key);
    let (mut client, printer) = run.client().await?;
    let deadline = client.command_deadline();
    let range = pb::RangeRequest { key: key.into(), ..Default::default() };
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
    if printer.format != Format::Simple {
        return printer.print(Printable::Watch(&WatchReply { header: Some(newest), events, ..Default::default() }));
    }
    write_out(events.iter().map(line).collect::<String>().as_bytes())
}

/// Reads the events of a key between two revisions, or says up to which revision they are compacted.
async fn read(
    client: &Client,
    range: &pb::RangeRequest,
    start_revision: i64,
    end_revision: i64,
    events: &mut Vec<Event>,
) -> Result<Result<(), i64>, Failure> {
    let (ask, questions) = broadcast::channel(1);
    let create = pb::WatchCreateRequest { key: range.key.clone(), start_revision, ..Default::default() };
    let mut watch = Watch::new(client.clone(), create).asked_by(questions);
    loop {
        let reply = tokio::select! {
            reply = watch.next() => reply,
            () = sleep(QUESTION_INTERVAL) => {
                // A question that still waits is as good as a new one.
                let _ = ask.send(());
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
        let is_asked_for = |event: &Event| event.kv.as_ref().is_some_and(|kv| kv.mod_revision <= end_revision);
        events.extend(reply.events.into_iter().filter(is_asked_for));
    }
}

fn line(event: &Event) -> String {
    let kv = event.kv.clone().unwrap_or_default();
    match event.r#type() {
        EventType::Put => format!("revision {}: {}\n", kv.mod_revision, quote(&kv.value)),
        EventType::Delete => format!("revision {}: deleted\n", kv.mod_revision),
    }
}
