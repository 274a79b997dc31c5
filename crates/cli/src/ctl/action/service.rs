//! `discover`, `members` and `observe`: they show the keys below a path, and follow them. `live` reads them without a gap.

use quorate_go_compat::word;
use quorate_proto::mvccpb::{KeyValue, event::EventType};

use super::interrupt::Interrupt;
use super::live::{Live, as_events};
use super::watch::event_variables;
use crate::child;
use crate::ctl::failure::Failure;
use crate::ctl::invocation::Invocation;
use crate::ctl::print::{Format, Printable, Printer, write_out};
use crate::ctl::watch_reply::WatchReply;

/// The longest variable that a command gets. Linux starts no program with one of 128 KiB.
const VARIABLE_BYTES_MAX: usize = 100 << 10;

/// `discover`
pub(crate) async fn discover(run: Invocation) -> Result<(), Failure> {
    directory(run, "discover takes a service").await
}

/// `members`
pub(crate) async fn members(run: Invocation) -> Result<(), Failure> {
    directory(run, "members takes a group").await
}

/// Shows what is below a path, and if wanted what comes and goes; `usage` is what is said to other words than one path.
async fn directory(mut run: Invocation, usage: &str) -> Result<(), Failure> {
    let [path] = run.words() else { return Err(Failure::arguments(usage)) };
    let (path, follows) = (path.clone(), run.values.is_set("watch"));
    let (client, printer) = run.client().await?;
    let mut interrupt = Interrupt::listen()?;
    let prefix = format!("{path}/");
    let (mut live, read) = Live::start(client, &prefix).await?;
    if printer.format == Format::Simple {
        for kv in &read.kvs {
            write_out(instance_line("", &prefix, kv).as_bytes())?;
        }
    } else {
        printer.print(Printable::Get(&read))?;
    }
    if !follows {
        return Ok(());
    }
    loop {
        let changes = tokio::select! {
            changes = live.next() => changes?,
            () = interrupt.wait() => return Ok(()),
        };
        show_changes(&changes, &prefix, printer)?;
    }
}

fn show_changes(changes: &WatchReply, prefix: &str, printer: Printer) -> Result<(), Failure> {
    if printer.format != Format::Simple {
        return printer.print(Printable::Watch(changes));
    }
    for event in &changes.events {
        let Some(kv) = &event.kv else { continue };
        let line = match event.r#type() {
            EventType::Put => instance_line("+ ", prefix, kv),
            EventType::Delete => format!("- {}\n", name_of(prefix, kv)),
        };
        write_out(line.as_bytes())?;
    }
    Ok(())
}

fn name_of(prefix: &str, kv: &KeyValue) -> String {
    let prefix = word::bytes(prefix);
    String::from_utf8_lossy(kv.key.strip_prefix(&prefix[..]).unwrap_or(&kv.key)).into_owned()
}

/// `NAME ADDRESS`; the value as it is if it has not the form of an instance.
fn instance_line(sign: &str, prefix: &str, kv: &KeyValue) -> String {
    let instance: Option<serde_json::Value> = serde_json::from_slice(&kv.value).ok();
    let address = instance.as_ref().and_then(|instance| instance.get("Addr")).and_then(serde_json::Value::as_str);
    let shown = address.map_or_else(|| String::from_utf8_lossy(&kv.value).into_owned(), str::to_owned);
    format!("{sign}{} {shown}\n", name_of(prefix, kv))
}

/// `observe`
pub(crate) async fn observe(mut run: Invocation) -> Result<(), Failure> {
    let (prefix, command) = match run.words() {
        [prefix] if !prefix.is_empty() => (prefix.clone(), Vec::new()),
        [prefix, command @ ..] if !prefix.is_empty() && run.values.words_before_dashes == Some(1) => {
            (prefix.clone(), command.to_vec())
        }
        _ => return Err(Failure::arguments("observe takes a prefix of keys, and an optional command after --")),
    };
    let only_changes = run.values.is_set("changes-only");
    let (client, printer) = run.client().await?;
    let mut interrupt = Interrupt::listen_for_all()?;

    let (mut live, read) = Live::start(client, &prefix).await?;
    let mut changes = if only_changes { WatchReply::default() } else { as_events(&read) };
    loop {
        if !changes.events.is_empty() {
            printer.print(Printable::Watch(&changes))?;
        }
        if !run_for_changes(&command, &changes, &mut interrupt).await {
            return Ok(());
        }

        changes = tokio::select! {
            changes = live.next() => changes?,
            () = interrupt.wait() => return Ok(()),
        };
    }
}

/// Runs a command once for each change, also after it has failed. Returns false if the process was asked to end meanwhile.
async fn run_for_changes(command: &[String], changes: &WatchReply, interrupt: &mut Interrupt) -> bool {
    for event in changes.events.iter().filter(|_| !command.is_empty()) {
        let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        let mut variables = event_variables(revision, event);
        variables.retain(|(_, value)| value.len() <= VARIABLE_BYTES_MAX);

        match child::run_until(command, &variables, interrupt.wait()).await {
            Ok(true) => {}
            Ok(false) => return false,
            Err(fault) => eprintln!("the command for revision {revision} failed: {}", fault.message),
        }
    }
    true
}
