//! `discover`, `members` and `observe`: they show the keys below a path, and follow them. `watch_cache` reads them without a
//! gap.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_dns::instance::{is_tag, tags_of};
use quorate_go_compat::{quote, word};
use quorate_proto::mvccpb::{KeyValue, event::EventType};
use serde_json::Value;

use super::register::{self, FAILING_PREFIX};
use super::watch::event_variables;
use super::watch_cache::{WatchCache, as_events};
use crate::invocation::Invocation;
use quorate_cli_common::child::{self, VARIABLE_BYTES_MAX};
use quorate_cli_common::failure::Failure;
use quorate_cli_common::interrupt::Interrupt;
use quorate_cli_common::print::{Format, Printable, Printer, write_out};
use quorate_cli_common::watch_reply::WatchReply;

/// The keys below a path that are shown.
struct Listing {
    prefix: String,
    /// Whether the keys are reports of instances that fail their checks.
    is_of_reports: bool,
    /// The tags that an instance must all have.
    tags: Vec<String>,
    shown: BTreeSet<Bytes>,
}

/// `discover`
pub(crate) async fn discover(invocation: Invocation) -> Result<(), Failure> {
    let [service] = invocation.exact_arguments("discover takes a service")?;
    Listing::new(&service, invocation.values.is_set("failing"), register::tags(&invocation.values)?)
        .show(invocation)
        .await
}

/// `members`
pub(crate) async fn members(invocation: Invocation) -> Result<(), Failure> {
    let [group] = invocation
        .exact_arguments("members takes a group. For the members of the cluster, run `quorate ctl member list`")?;
    Listing::new(&group, false, Vec::new()).show(invocation).await
}

impl Listing {
    fn new(path: &str, is_of_reports: bool, tags: Vec<String>) -> Self {
        let prefix = format!("{}{}/", if is_of_reports { FAILING_PREFIX } else { "" }, path.trim_end_matches('/'));
        Self { prefix, is_of_reports, tags, shown: BTreeSet::new() }
    }

    /// Shows the keys, and with `--watch` those that come and go.
    async fn show(mut self, mut invocation: Invocation) -> Result<(), Failure> {
        invocation.is_long_running = invocation.values.is_set("watch");
        let (client, printer) = invocation.client().await?;
        let mut interrupt = Interrupt::listen()?;
        let (mut cache, mut read) = WatchCache::start(client, &self.prefix).await?;

        read.kvs.retain(|kv| self.admit(kv));
        read.count = read.kvs.len() as i64;
        if printer.format == Format::Simple {
            read.kvs.iter().try_for_each(|kv| write_out(self.line(kv).as_bytes()))?;
        } else {
            printer.print(Printable::Get(&read))?;
        }

        while invocation.values.is_set("watch") {
            tokio::select! {
                changes = cache.next() => self.show_changes(changes?, printer)?,
                () = interrupt.wait() => break,
            }
        }
        Ok(())
    }

    fn show_changes(&mut self, mut changes: WatchReply, printer: Printer) -> Result<(), Failure> {
        // An instance that loses a tag leaves the list like one that is deleted.
        changes.events.retain_mut(|event| {
            let Some(kv) = &event.kv else { return false };
            if event.r#type() == EventType::Put && self.admit(kv) {
                return true;
            }
            event.r#type = EventType::Delete.into();
            self.shown.remove(&kv.key)
        });

        if printer.format != Format::Simple && !changes.events.is_empty() {
            return printer.print(Printable::Watch(&changes));
        }
        for event in &changes.events {
            let Some(kv) = &event.kv else { continue };
            let line = match event.r#type() {
                EventType::Put => format!("+ {}", self.line(kv)),
                EventType::Delete => format!("- {}\n", self.name_of(kv)),
            };
            write_out(line.as_bytes())?;
        }
        Ok(())
    }

    /// Returns whether a key has the wanted tags, and then counts it as shown.
    fn admit(&mut self, kv: &KeyValue) -> bool {
        let value = serde_json::from_slice(&kv.value).unwrap_or_default();
        let has_tags = self.tags.iter().all(|wanted| tags_of(&self.instance(&value)["Tags"]).any(|tag| tag == wanted));
        if has_tags {
            self.shown.insert(kv.key.clone());
        }
        has_tags
    }

    fn instance<'a>(&self, value: &'a Value) -> &'a Value {
        if self.is_of_reports { &value["Instance"] } else { value }
    }

    fn name_of(&self, kv: &KeyValue) -> String {
        one_line(&String::from_utf8_lossy(kv.key.strip_prefix(&word::bytes(&self.prefix)[..]).unwrap_or(&kv.key)))
    }

    /// Returns `NAME ADDRESS` and the details, or the value as it is if it has not the form of an instance.
    fn line(&self, kv: &KeyValue) -> String {
        let value = serde_json::from_slice(&kv.value).unwrap_or_default();
        let instance = self.instance(&value);
        let Some(address) = instance["Addr"].as_str() else {
            return format!("{} {}\n", self.name_of(kv), String::from_utf8_lossy(&kv.value));
        };

        let mut words = vec![self.name_of(kv), one_line(address)];
        words.extend(details(instance));
        if self.is_of_reports {
            let [since, reason] = ["Since", "Reason"].map(|field| one_line(value[field].as_str().unwrap_or_default()));
            words.push(format!("fails since {since}: {reason}"));
        }
        words.join(" ") + "\n"
    }
}

/// Returns the words for an instance's tags and metadata. One without the field `Tags` has none, since scripts read two
/// columns of it.
fn details(instance: &Value) -> Vec<String> {
    let Some(tags) = instance.get("Tags") else { return Vec::new() };
    let tags: Vec<&str> = tags_of(tags).collect();

    let shown = |text: &str| if is_tag(text) { text.to_owned() } else { quote(text.as_bytes()) };
    let fields = instance["Metadata"].as_object().into_iter().flatten();
    let fields =
        fields.map(|(name, value)| format!("{}={}", shown(name), shown(value.as_str().unwrap_or(&value.to_string()))));
    (!tags.is_empty()).then(|| format!("tags={}", tags.join(","))).into_iter().chain(fields).collect()
}

/// Quotes a text that would break a line or a terminal.
fn one_line(text: &str) -> String {
    if text.contains(char::is_control) { quote(text.as_bytes()) } else { text.to_owned() }
}

/// `observe`
pub(crate) async fn observe(mut invocation: Invocation) -> Result<(), Failure> {
    let (prefix, command) = match invocation.words() {
        [prefix] if !prefix.is_empty() => (prefix.clone(), Vec::new()),
        [prefix, command @ ..] if !prefix.is_empty() && invocation.values.words_before_dashes == Some(1) => {
            (prefix.clone(), command.to_vec())
        }
        _ => return Err(Failure::arguments("observe takes a prefix of keys, and an optional command after --")),
    };
    let only_changes = invocation.values.is_set("changes-only");
    invocation.is_long_running = true;
    let (client, printer) = invocation.client().await?;
    let mut interrupt = Interrupt::listen_for_all()?;

    let (mut cache, read) = WatchCache::start(client, &prefix).await?;
    let mut changes = if only_changes { WatchReply::default() } else { as_events(&read) };
    loop {
        if !changes.events.is_empty() {
            printer.print(Printable::Watch(&changes))?;
        }
        if !run_for_changes(&command, &changes, &mut interrupt).await {
            return Ok(());
        }

        changes = tokio::select! {
            changes = cache.next() => changes?,
            () = interrupt.wait() => return Ok(()),
        };
    }
}

/// Runs a command once for each change, also after it has failed. Returns false if the process was asked to end
/// meanwhile.
async fn run_for_changes(command: &[String], changes: &WatchReply, interrupt: &mut Interrupt) -> bool {
    for event in changes.events.iter().filter(|_| !command.is_empty()) {
        let revision = event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        let mut variables = event_variables(revision, event);
        variables.retain(|(_, value)| value.len() <= VARIABLE_BYTES_MAX);

        match child::run_until(command, &variables, interrupt.wait()).await {
            Ok(true) => {}
            Ok(false) => return false,
            Err(error) => eprintln!("the command for revision {revision} failed: {}", error.message),
        }
    }
    true
}
