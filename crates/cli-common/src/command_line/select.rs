//! Finds the command that the arguments select, and reads its flags.
//!
//! Invariant: the order of flags and words does not affect which command is chosen, as long as each flag is known at
//! the level where it stands.

use super::recovery_guide::{self, GUIDE};
use super::tree::Command;
use super::usage;
use quorate_etcd_releases::retired;
use quorate_go_compat::flags::{Flag, Kind, ParseError, Values};
use quorate_go_compat::secrets::{HIDDEN, may_follow_as_secret};
use quorate_go_compat::word;
use quorate_go_compat::{backquote, quote};
use strsim::levenshtein;

/// How far a misspelt word may be from a command's name to be suggested, in edits.
const SUGGESTION_DISTANCE_MAX: usize = 2;

/// Commands that people look for in the wrong tool, or under another name.
const ELSEWHERE: [((&str, &str), &str); 15] = [
    (("etcdctl", "delete"), "quorate ctl del KEY"),
    (("etcdctl", "rm"), "quorate ctl del KEY"),
    (("etcdctl", "list"), "quorate ctl get --prefix --keys-only PREFIX"),
    (("etcdctl", "ls"), "quorate ctl get --prefix --keys-only PREFIX"),
    (("etcdctl", "set"), "quorate ctl put KEY VALUE"),
    (("etcdctl", "status"), "quorate ctl endpoint status --cluster -w table"),
    (("etcdctl", "cluster-health"), "quorate ctl health --cluster"),
    (("backup", "export"), "quorate backup export"),
    (("backup", "list"), "quorate backup list"),
    (("backup", "prune"), "quorate backup prune"),
    (("backup", "verify"), "quorate backup verify"),
    (("backup", "start"), "quorate ctl backup start"),
    (("backup", "status"), "quorate ctl backup status"),
    (("backup", "stop"), "quorate ctl backup stop"),
    (("snapshot", "save"), "quorate ctl snapshot save"),
];

/// The commands that etcdctl has only for the v2 API.
const V2_COMMANDS: [&str; 11] =
    ["cluster-health", "exec-watch", "ls", "mk", "mkdir", "rm", "rmdir", "set", "setdir", "update", "updatedir"];

/// The result of parsing a command line.
pub enum Selection<Action: 'static> {
    /// Run the command with these values.
    Run(&'static Action, Values),
    /// Print this to the standard output and succeed.
    Help(String),
    /// Print this to the standard error and fail.
    Refuse(Refusal),
}

/// The text for an unknown help topic. etcd's tools print it to the standard error, and succeed.
#[derive(Debug)]
pub struct UnknownTopic(pub String);

/// Why words cannot be read as a command.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("Error: {message}\n{advice}\n")]
pub struct Refusal {
    /// What is wrong.
    pub message: String,
    /// What to do about it.
    pub advice: String,
}

/// Finds what `arguments` ask of the tool whose tree starts at `root`; `program` is what the tool is called.
pub fn select<Action>(root: &'static Command<Action>, program: &str, arguments: &[String]) -> Selection<Action> {
    let (path, arguments) = match find(root, program, arguments) {
        Ok(found) => found,
        Err(refusal) => return Selection::Refuse(refusal),
    };
    let command = *path.last().expect("the path starts with the root");
    let flags = flags_of(&path);
    let mut values = match Values::read(&flags, &arguments) {
        Ok(values) => values,
        Err(ParseError::Help) => return Selection::Help(usage::help(&path, program)),
        Err(ParseError::Message(message)) => {
            let message = if program == root.name() { message } else { explained(command, &flags, message) };
            return Selection::Refuse(Refusal { message, advice: usage::usage(&path, program) });
        }
    };
    values.inherited = inherited(&path).collect();
    program.clone_into(&mut values.program);
    match (&command.action, values.words.first()) {
        (Some(action), _) => Selection::Run(action, values),
        // An empty word, or one after `--`, is not looked up as a command.
        (None, Some(word)) => Selection::Refuse(unknown_command(&path, program, &[], word)),
        (None, None) => Selection::Help(usage::help(&path, program)),
    }
}

/// Adds the next step to the error of a flag, which has Go's text.
fn explained<Action>(command: &Command<Action>, flags: &[&Flag], message: String) -> String {
    let runs_command = command.usage.contains("exec-command") || command.usage.contains("-- ");
    if message.starts_with("unknown ") && runs_command {
        return format!("{message}. If the flag belongs to the command that is to run, put -- before that command");
    }

    let number_advice =
        flags.iter().filter(|flag| matches!(flag.kind, Kind::Int | Kind::Uint | Kind::Uint32)).find_map(|flag| {
            let (start, reason) = message.split_once(&format!("--{}\" flag: ", flag.name))?;
            let advice = format!("{start}--{}\" flag: give a whole number without a unit ({})", flag.name, flag.help);
            reason.ends_with("invalid syntax").then_some(advice)
        });
    number_advice.unwrap_or(message)
}

/// Answers `help WORDS`: the help of the command that the words name.
pub fn help_topic<Action>(
    root: &'static Command<Action>,
    program: &str,
    topic: &[String],
) -> Result<String, UnknownTopic> {
    match find(root, program, topic) {
        Ok((path, _)) => Ok(usage::help(&path, program)),
        Err(_) => {
            let words: Vec<String> = topic.iter().map(|word| backquote(word)).collect();
            // As in etcd's tools, without the flag for help.
            let usage = usage::usage(&[root], program);
            let usage: String = usage.split_inclusive('\n').filter(|line| !line.starts_with("  -h, --help ")).collect();
            Err(UnknownTopic(format!("Unknown help topic [{}]\n{usage}", words.join(" "))))
        }
    }
}

/// The usage text of the command that the words name.
pub fn usage_for<Action>(root: &'static Command<Action>, program: &str, arguments: &[String]) -> String {
    match find(root, program, arguments) {
        Ok((path, _)) => usage::usage(&path, program),
        Err(refusal) => refusal.advice,
    }
}

/// The names of the commands below the root that the words lead to; none if they name no command.
pub fn command_names<Action>(root: &'static Command<Action>, program: &str, arguments: &[String]) -> Vec<&'static str> {
    let path = find(root, program, arguments).map(|(path, _)| path).unwrap_or_default();
    path.iter().skip(1).map(|command| command.name()).collect()
}

/// Every flag that the last command of the path takes.
pub(crate) fn flags_of<Action>(path: &[&'static Command<Action>]) -> Vec<&'static Flag> {
    let own = path.last().into_iter().flat_map(|command| command.flags);
    own.chain(inherited(path)).collect()
}

pub(super) fn inherited<Action>(path: &[&'static Command<Action>]) -> impl Iterator<Item = &'static Flag> {
    path.iter().flat_map(|command| command.inherited)
}

type Matched<Action> = (Vec<&'static Command<Action>>, Vec<String>);

/// Walks down the tree; returns the path and the arguments without the words that named it.
pub(super) fn find<Action>(
    root: &'static Command<Action>,
    program: &str,
    arguments: &[String],
) -> Result<Matched<Action>, Refusal> {
    let mut path = vec![root];
    let mut arguments = arguments.to_vec();
    loop {
        let command = *path.last().expect("the path starts with the root");
        let Some(position) = first_word(&flags_of(&path), &arguments) else { return Ok((path, arguments)) };
        let word = &arguments[position];
        match command.find_child(word) {
            Some(child) => {
                arguments.remove(position);
                path.push(child);
            }
            None if command.action.is_none() => {
                return Err(unknown_command(&path, program, &arguments[..position], word));
            }
            None => return Ok((path, arguments)),
        }
    }
}

/// Refuses a word that names no subcommand. Below its root, etcd's tool prints the help and succeeds, which hides the mistake from
/// a script.
fn unknown_command<Action>(path: &[&'static Command<Action>], program: &str, before: &[String], word: &str) -> Refusal {
    let (root, parent) = (path[0], path[path.len() - 1]);
    let mut hints = suggestions(parent, program == root.name(), word);
    if parent.name() == "etcdctl" && V2_COMMANDS.contains(&word) {
        hints +=
            &format!("\n`{word}` is a command of the v2 API, which has its own keys. Set ETCDCTL_API=2 to use it.");
    }

    let shown = if hints.is_empty() && may_follow_as_secret(before) { HIDDEN } else { word };
    let (called, unknown) = (usage::words(path, program), quote(&word::bytes(shown)));
    let message = retired::refusal(&format!("{} {word}", usage::words(path, root.name())))
        .unwrap_or_else(|| format!("unknown command {unknown} for \"{called}\"{hints}"));
    Refusal { message, advice: format!("Run '{called} --help' for usage.") }
}

/// The index of the first word that is neither a flag nor a flag's value. A flag that is not known at this level is
/// taken to have a value.
pub(super) fn first_word(flags: &[&'static Flag], arguments: &[String]) -> Option<usize> {
    let mut position = 0;
    while let Some(argument) = arguments.get(position) {
        let is_bool = |flag: Option<&&'static Flag>| flag.is_some_and(|flag| flag.kind == Kind::Bool);
        if argument == "--" {
            return None;
        } else if let Some(name) = argument.strip_prefix("--") {
            let stands_alone = name == "help" || is_bool(flags.iter().find(|flag| flag.name == name));
            position += if name.contains('=') || stands_alone { 1 } else { 2 };
        } else if argument.starts_with('-') {
            let mut letters = argument.chars().skip(1);
            let (letter, more) = (letters.next(), letters.next());
            let stands_alone = letter == Some('h') || is_bool(flags.iter().find(|flag| flag.shorthand == letter));
            position += if letter.is_some() && more.is_none() && !stands_alone { 2 } else { 1 };
        } else if argument.is_empty() {
            position += 1;
        } else {
            return Some(position);
        }
    }
    None
}

/// The commands that a misspelt word may mean, as a text to follow the error.
fn suggestions<Action>(parent: &Command<Action>, is_called_as_etcd: bool, word: &str) -> String {
    let word = word.to_lowercase();
    if !is_called_as_etcd && recovery_guide::is_sought_by(&word) {
        return format!("\n\n{GUIDE}");
    }
    if let Some((_, elsewhere)) =
        ELSEWHERE.iter().find(|(known, _)| !is_called_as_etcd && *known == (parent.name(), word.as_str()))
    {
        return did_you_mean(&[elsewhere]);
    }

    let shown = parent.children.iter().filter(|child| !child.is_quorate_only || !is_called_as_etcd);
    did_you_mean(&shown.map(Command::name).filter(|name| is_close(&word, name)).collect::<Vec<_>>())
}

/// Returns whether a misspelt or shortened word may mean a name.
pub fn is_close(word: &str, name: &str) -> bool {
    let (word, name) = (word.to_lowercase(), name.to_lowercase());
    levenshtein(&word, &name) <= SUGGESTION_DISTANCE_MAX || name.starts_with(&word)
}

/// Lists commands as a text to follow an error. The text is empty if there are none.
pub fn did_you_mean(commands: &[impl AsRef<str>]) -> String {
    let lines: String = commands.iter().map(|command| format!("\t{}\n", command.as_ref())).collect();
    if lines.is_empty() { lines } else { format!("\n\nDid you mean this?\n{lines}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    static SUBJECT: Command<&str> = Command {
        inherited: &[Flag::new("endpoints", Kind::Texts, ""), Flag::new("hex", Kind::Bool, "")],
        shows_inherited: false,
        ..Command::parent(
            "etcdctl",
            "",
            &[
                Command::leaf("alarm", "", "alarm"),
                Command::leaf("auth", "", "auth"),
                Command { flags: &[Flag::new("rev", Kind::Int, "")], ..Command::leaf("get KEY", "", "get") },
                Command::parent("lease", "", &[Command::leaf("grant", "", "lease grant")]),
            ],
        )
    };

    fn check(line: &str, expected: &str) {
        let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let actual = match select(&SUBJECT, "etcdctl", &arguments) {
            Selection::Run(action, values) => format!("run {action} {}", values.words.join(" ")),
            Selection::Help(_) => "help".to_owned(),
            Selection::Refuse(refusal) => refusal.to_string(),
        };
        assert_eq!(actual.trim_end(), expected, "{line}");
    }

    #[test]
    fn flags_may_stand_anywhere() {
        check("--endpoints e get a", "run get a");
        check("get --endpoints=e a --hex", "run get a");
        check("--hex get a --rev 1", "run get a");
        check("--hex lease --endpoints e grant 5", "run lease grant 5");
        check("get -- --rev", "run get --rev");
        check("lease", "help");
        check("-h get", "help");
    }

    #[test]
    fn the_start_of_a_name_is_enough() {
        check("g a", "run get a");
        check("le gr 5", "run lease grant 5");
        check("al", "run alarm");
    }

    #[test]
    fn unknown_words_get_suggestions() {
        let hint = "Run 'etcdctl --help' for usage.";
        check("bogus", &format!("Error: unknown command \"bogus\" for \"etcdctl\"\n{hint}"));
        let alarm = "\n\nDid you mean this?\n\talarm\n\tauth\n";
        check("--nosuchflag get a", &format!("Error: unknown command \"a\" for \"etcdctl\"{alarm}\n{hint}"));
        for line in ["lease bogus", "lease -- bogus"] {
            check(
                line,
                "Error: unknown command \"bogus\" for \"etcdctl lease\"\nRun 'etcdctl lease --help' for usage.",
            );
        }
        let get = "\n\nDid you mean this?\n\tget\n";
        check("gett", &format!("Error: unknown command \"gett\" for \"etcdctl\"{get}\n{hint}"));
    }
}
