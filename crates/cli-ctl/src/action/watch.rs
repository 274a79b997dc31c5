//! `watch`: shows events as they come, and runs a command for each.
//!
//! Events are shown in order of arrival. The command for an event finishes before the next reply is read.
//! `client::watch` handles reconnection.

use futures::stream::{FuturesUnordered, StreamExt};
use quorate_proto::etcdserverpb as pb;
use quorate_proto::mvccpb::Event;
use tokio::sync::{broadcast, mpsc};

use super::line;
use super::pages::range_of;
use crate::client::{Client, Watch};
use crate::invocation::Invocation;
use quorate_cli_common::child;
use quorate_cli_common::failure::{self, Failure};
use quorate_cli_common::print::{Printable, Printer, write_out};
use quorate_cli_common::watch_reply::WatchReply;
use quorate_go_compat::flags::{Flag, ParseError, Values};
use quorate_go_compat::quote;
use quorate_go_compat::word;

/// How many lines of the interactive form may have been read ahead.
const LINES_AHEAD_MAX: usize = 1;
/// How many requests for progress a watch may be behind.
const PROGRESS_WAITING_MAX: usize = 8;
const KEY_VARIABLE: &str = "ETCDCTL_WATCH_KEY";
const RANGE_END_VARIABLE: &str = "ETCDCTL_WATCH_RANGE_END";

/// A mistake in the arguments of `watch`, with etcdctl's text.
#[derive(Debug, thiserror::Error)]
enum ArgumentError {
    #[error("bad number of arguments")]
    NoKey,
    #[error("bad number of arguments (found separator --, but no commands)")]
    NoCommand,
    #[error("bad number of arguments (found conflicting environment key)")]
    ConflictingKeyVariable,
    /// Holds the quoted value of the variable for the range end.
    #[error("{KEY_VARIABLE} is empty but got {RANGE_END_VARIABLE}={0}")]
    RangeEndVariableWithoutKey(String),
    #[error("`range_end` and `--prefix` are mutually exclusive")]
    PrefixAndRangeEnd,
}

impl From<ArgumentError> for Failure {
    fn from(error: ArgumentError) -> Self {
        Self::arguments(error.to_string())
    }
}

/// `watch`
pub(crate) async fn watch(mut invocation: Invocation) -> Result<(), Failure> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    if invocation.values.is_set("interactive") {
        check_variables(&variable)?;
        let (client, printer) = invocation.waiting_client(None).await?;
        return interactive(client, printer, invocation.etcdctl_root.child("watch").flags, &variable).await;
    }
    let request = match WatchCommand::read(&invocation.values, &variable) {
        // An error in the global flags is reported before an error in the range.
        request @ (Ok(_) | Err(ArgumentError::NoKey | ArgumentError::PrefixAndRangeEnd)) => request,
        Err(error) => return Err(error.into()),
    };
    let (client, printer) = invocation.waiting_client(None).await?;
    let request = request?;
    let watch = Watch::new(client, request.create).tracking_progress();
    follow(watch, printer, &request.command).await
}

/// Refuses a range end variable without a key variable.
fn check_variables(variable: &dyn Fn(&str) -> Option<String>) -> Result<(), ArgumentError> {
    match (variable(KEY_VARIABLE), variable(RANGE_END_VARIABLE)) {
        (None, Some(range_end)) => Err(ArgumentError::RangeEndVariableWithoutKey(quote(&word::bytes(&range_end)))),
        _ => Ok(()),
    }
}

/// What is to be watched, and what to run for each event.
#[derive(Debug, PartialEq)]
struct WatchCommand {
    create: pb::WatchCreateRequest,
    command: Vec<String>,
}

impl WatchCommand {
    /// Reads the words and flags of `watch`; where no word names the key, variables do.
    fn read(values: &Values, variable: &dyn Fn(&str) -> Option<String>) -> Result<Self, ArgumentError> {
        check_variables(variable)?;
        let (range, command) = values.words.split_at(values.words_before_dashes.unwrap_or(values.words.len()));
        if values.words_before_dashes.is_some() && command.is_empty() {
            return Err(ArgumentError::NoCommand);
        }
        let (key, range_end) = match (variable(KEY_VARIABLE), variable(RANGE_END_VARIABLE), range) {
            (Some(_), _, [_, ..]) => return Err(ArgumentError::ConflictingKeyVariable),
            (Some(key), range_end, []) => (key, range_end),
            (None, _, []) => return Err(ArgumentError::NoKey),
            (None, _, [key, range_end]) => (key.clone(), Some(range_end.clone())),
            // With more than two arguments, only the first one counts.
            (None, _, [key, ..]) => (key.clone(), None),
        };
        let (key, range_end) = match (values.is_set("prefix"), range_end) {
            (true, Some(_)) => return Err(ArgumentError::PrefixAndRangeEnd),
            (true, None) => range_of(&word::bytes(&key)),
            (false, range_end) => (word::bytes(&key).into(), word::bytes(&range_end.unwrap_or_default()).into()),
        };
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: values.int("rev"),
            prev_kv: values.is_set("prev-kv"),
            progress_notify: values.is_set("progress-notify"),
            ..Default::default()
        };
        Ok(Self { create, command: command.to_vec() })
    }
}

/// Shows a watch until the server ends it.
async fn follow(mut watch: Watch, printer: Printer, command: &[String]) -> Result<(), Failure> {
    loop {
        let reply = watch.next().await;
        show(&reply, printer)?;
        if !command.is_empty() {
            for event in &reply.events {
                run_for_event(command, &reply, event).await?;
            }
        }
        if reply.ended.is_some() {
            return Err(Failure::new(failure::INTERRUPTED, "watch is canceled by the server"));
        }
    }
}

fn show(reply: &WatchReply, printer: Printer) -> Result<(), Failure> {
    if let Some(reason) = &reply.ended {
        eprintln!("watch was canceled ({reason})");
    }
    if reply.is_progress() {
        let revision = reply.header.unwrap_or_default().revision;
        write_out(format!("progress notify: {revision}\n").as_bytes())?;
    }
    printer.print(Printable::Watch(reply))
}

/// Returns the variables that describe an event to a command.
pub(super) fn event_variables(revision: i64, event: &Event) -> Vec<(&'static str, String)> {
    let kv = event.kv.clone().unwrap_or_default();
    vec![
        ("ETCD_WATCH_REVISION", revision.to_string()),
        ("ETCD_WATCH_EVENT_TYPE", quote(event.r#type().as_str_name().as_bytes())),
        ("ETCD_WATCH_KEY", quote(&kv.key)),
        ("ETCD_WATCH_VALUE", quote(&kv.value)),
    ]
}

async fn run_for_event(command: &[String], reply: &WatchReply, event: &Event) -> Result<(), Failure> {
    let variables = event_variables(reply.header.unwrap_or_default().revision, event);
    child::run(command, &variables).await.map_err(|error| {
        let words: Vec<String> = command.iter().map(|each| quote(&word::bytes(each))).collect();
        eprintln!("command [{}] error ({})", words.join(" "), error.message);
        Failure::failed("")
    })
}

/// Reads lines that start watches, and shows all of them at once.
async fn interactive(
    client: Client,
    printer: Printer,
    flags: &'static [Flag],
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<(), Failure> {
    let (lines, mut typed) = mpsc::channel(LINES_AHEAD_MAX);
    // A thread, because a terminal cannot be waited for together with the network.
    std::thread::spawn(move || {
        loop {
            let line = line::read_line(&mut std::io::stdin().lock());
            let ended = line.is_err();
            if lines.blocking_send(line).is_err() || ended {
                return;
            }
        }
    });
    let (progress, _) = broadcast::channel(PROGRESS_WAITING_MAX);
    let mut watches = FuturesUnordered::new();
    loop {
        let line = tokio::select! {
            line = typed.recv() => line.unwrap_or(Err(line::LineError::End)),
            Some(ended) = watches.next() => {
                let ended: Result<(), Failure> = ended;
                match ended {
                    // The server has cancelled this watch, which is already reported. The other watches continue.
                    Err(failure) if failure.code == failure::INTERRUPTED => continue,
                    ended => return ended,
                }
            }
        };
        let line = line.map_err(|error| Failure::input(format!("error reading watch request line: {error}")))?;
        match InteractiveCommand::read(&line, flags, variable)? {
            InteractiveCommand::Watch(request) => {
                let watch = Watch::new(client.clone(), request.create)
                    .tracking_progress()
                    .with_progress_requests(progress.subscribe());
                watches.push(async move { follow(watch, printer, &request.command).await });
            }
            // The send fails if there is no watch yet.
            InteractiveCommand::Progress => drop(progress.send(())),
            InteractiveCommand::Invalid(message) => eprintln!("{message}"),
        }
    }
}

/// What a line of the interactive form asks for.
#[derive(Debug, PartialEq)]
enum InteractiveCommand {
    Watch(WatchCommand),
    Progress,
    /// An invalid line. The message is printed, and the command continues.
    Invalid(String),
}

impl InteractiveCommand {
    fn read(line: &str, flags: &'static [Flag], variable: &dyn Fn(&str) -> Option<String>) -> Result<Self, Failure> {
        let words = line::split(line).map_err(|error| Failure::input(error.to_string()))?;
        match words.first().map(String::as_str) {
            None => Ok(Self::Invalid(format!("Invalid command: {line} (watch and progress supported)"))),
            Some("progress") => Ok(Self::Progress),
            Some("watch") if words.len() < 2 && variable(KEY_VARIABLE).is_none() => {
                Ok(Self::Invalid(format!("Invalid command {line} (command type or key is not provided)")))
            }
            Some("watch") => {
                let flags: Vec<&'static Flag> = flags.iter().collect();
                let values = Values::read(&flags, &words[1..]).map_err(|error| match error {
                    ParseError::Help => Failure::arguments("help requested"),
                    ParseError::Message(message) => Failure::arguments(message),
                })?;
                if values.words_before_dashes == Some(0) && variable(KEY_VARIABLE).is_none() {
                    return Ok(Self::Invalid(format!("Invalid command {line} (bad number of arguments)")));
                }
                match WatchCommand::read(&values, variable) {
                    Err(error @ ArgumentError::PrefixAndRangeEnd) => {
                        Ok(Self::Invalid(format!("Invalid command {line} ({error})")))
                    }
                    request => Ok(Self::Watch(request?)),
                }
            }
            Some(_) => Ok(Self::Invalid(format!("Invalid command {line} (only support watch)"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree;

    fn read(line: &str, variables: &[(&str, &str)]) -> Result<WatchCommand, Failure> {
        let flags: Vec<&'static Flag> = tree::ROOT.child("watch").flags.iter().collect();
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let values = Values::read(&flags, &words).expect("readable flags");
        let find = |name: &str| variables.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned());
        Ok(WatchCommand::read(&values, &find)?)
    }

    fn check(line: &str, variables: &[(&str, &str)], key: &str, range_end: &str, command: &[&str]) {
        let request = read(line, variables).expect(line);
        assert_eq!(
            (request.create.key.as_ref(), request.create.range_end.as_ref()),
            (key.as_bytes(), range_end.as_bytes())
        );
        assert_eq!(request.command, command, "{line}");
    }

    #[test]
    fn ranges_and_commands() {
        check("a --rev 3", &[], "a", "", &[]);
        check("a z -- echo hi --prefix", &[], "a", "z", &["echo", "hi", "--prefix"]);
        check("--prefix a", &[], "a", "b", &[]);
        check("a echo hi", &[], "a", "", &[]);
        check("-- echo", &[(KEY_VARIABLE, "k"), (RANGE_END_VARIABLE, "z")], "k", "z", &["echo"]);
        check("--prefix", &[(KEY_VARIABLE, "k")], "k", "l", &[]);
    }

    #[test]
    fn refused_words() {
        let refused = |line: &str, variables: &[(&str, &str)], message: &str| {
            assert_eq!(read(line, variables), Err(Failure::arguments(message)), "{line}");
        };
        refused("", &[], "bad number of arguments");
        refused("-- echo", &[], "bad number of arguments");
        refused("a --", &[], "bad number of arguments (found separator --, but no commands)");
        refused("b", &[(KEY_VARIABLE, "a")], "bad number of arguments (found conflicting environment key)");
        refused("", &[(RANGE_END_VARIABLE, "z")], "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END=\"z\"");
        refused("a b --prefix", &[], "`range_end` and `--prefix` are mutually exclusive");
    }

    #[test]
    fn typed_lines() {
        let invalid = |text: &str| Ok(InteractiveCommand::Invalid(text.to_owned()));
        let read = |line: &str| InteractiveCommand::read(line, tree::ROOT.child("watch").flags, &|_| None);
        assert_eq!(read(""), invalid("Invalid command:  (watch and progress supported)"));
        assert_eq!(read("foo"), invalid("Invalid command foo (only support watch)"));
        assert_eq!(read("watch"), invalid("Invalid command watch (command type or key is not provided)"));
        assert_eq!(read("progress"), Ok(InteractiveCommand::Progress));
        assert_eq!(read("watch a --bogus"), Err(Failure::arguments("unknown flag: --bogus")));
        let Ok(InteractiveCommand::Watch(request)) = read(r#"watch "a b" --rev 4 -- echo"#) else { panic!("no watch") };
        assert_eq!((request.create.key.as_ref(), request.create.start_revision), (&b"a b"[..], 4));
        assert_eq!(request.command, ["echo"]);
        assert_eq!(read("watch --rev 4"), Err(Failure::arguments("bad number of arguments")));
        let with_key = |line: &str| {
            InteractiveCommand::read(line, tree::ROOT.child("watch").flags, &|name| {
                (name == KEY_VARIABLE).then(|| "k".to_owned())
            })
        };
        let Ok(InteractiveCommand::Watch(request)) = with_key("watch") else { panic!("no watch") };
        assert_eq!(request.create.key.as_ref(), b"k");
        let message = "bad number of arguments (found conflicting environment key)";
        assert_eq!(with_key("watch a"), Err(Failure::arguments(message)));
    }
}
