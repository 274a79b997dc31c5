//! The entry point of the v2 commands: parses the command line, runs the command and returns the exit code.
//!
//! Commands return their failures to this file, and never exit the process themselves.

use super::context::Context;
use super::flags::{self, FlagError, ParsedFlags};
use super::show::print;
use super::tree::{COMMANDS, Command, CommandKind, FLAGS, OWN_COMMANDS};
use super::{CommandError, help};
use quorate_cli_common::command_line::Called;
use quorate_go_compat::secrets::redact;

/// Runs etcdctl's commands of v2; `arguments` are the words behind the program's name. Returns the exit code.
pub fn main(arguments: &[String], called: Called) -> i32 {
    let program = match called {
        Called::AsEtcd => ETCDCTL,
        Called::AsQuorate => "quorate ctl --v2",
    };
    match start(arguments, program) {
        Ok(()) => 0,
        Err(error) => {
            eprint!("{}", error.text);
            error.code
        }
    }
}

/// Prints the help page to standard output, and returns the usage error.
fn usage_error(reason: &FlagError, page: &str) -> CommandError {
    match print(&redact(page)) {
        Ok(()) => CommandError::usage(reason),
        Err(error) => error,
    }
}

fn no_topic(name: &str) -> CommandError {
    CommandError { code: 3, text: format!("No help topic for '{name}'\n") }
}

fn is_help(word: &str) -> bool {
    matches!(word.trim_start_matches('-'), "help" | "h")
}

/// The program by etcd's name.
const ETCDCTL: &str = "etcdctl";

fn start(arguments: &[String], program: &'static str) -> Result<(), CommandError> {
    // Quorate's additional commands are hidden when the program is called as etcdctl.
    let commands = [COMMANDS, if program == ETCDCTL { &[] } else { OWN_COMMANDS }];
    let page = help::program(program, "A simple command line client for etcd.", &commands, false);
    let global = flags::read(FLAGS, true, arguments).map_err(|reason| {
        // etcdctl prints only the error for two forms without the prefix.
        let message = match reason {
            FlagError::TwoForms { .. } => format!("{reason}\n"),
            FlagError::Invalid(_) => format!("Incorrect Usage. {reason}\n\n"),
        };
        usage_error(&reason, &(message + &page))
    })?;
    if global.help {
        return print(&page);
    }
    if global.version {
        return print(&help::version());
    }
    CommandGroup { path: program, commands: &commands, overview: page, help_path: "" }.choose(&global, &global.words)
}

/// The commands of the program or of a group, of which the next word chooses one.
struct CommandGroup<'a> {
    /// The words that lead here.
    path: &'a str,
    commands: &'a [&'a [Command]],
    /// The page for `help` without a topic.
    overview: String,
    /// What `help help` calls the command.
    help_path: &'a str,
}

impl CommandGroup<'_> {
    fn choose(&self, global: &ParsedFlags, words: &[String]) -> Result<(), CommandError> {
        let Self { path, commands, overview, help_path } = self;
        let find = |name: &str| {
            commands.iter().copied().flatten().find(|command| command.name == name).ok_or_else(|| no_topic(name))
        };
        match words {
            [name, words @ ..] if !is_help(name) => run(find(name)?, &format!("{path} {name}"), global, words),
            [] | [_] => print(overview),
            [_, topic, ..] if is_help(topic) => print(&help::help(help_path)),
            [_, topic, ..] => print(&help::command(&format!("{path} {topic}"), find(topic)?)),
        }
    }
}

fn run_group(
    group: &Command,
    commands: &[Command],
    path: &str,
    global: &ParsedFlags,
    words: &[String],
) -> Result<(), CommandError> {
    let page = help::group(path, group, commands);
    let args = flags::read(&[], false, words)
        .map_err(|reason| usage_error(&reason, &format!("Incorrect Usage. {reason}\n\n{page}")))?;
    if args.help || args.words.is_empty() {
        return print(&page);
    }
    let overview = help::program(path, group.usage, &[commands], true);
    CommandGroup { path, commands: &[commands], overview, help_path: &format!("{path} help") }
        .choose(global, &args.words)
}

fn run(command: &Command, path: &str, global: &ParsedFlags, words: &[String]) -> Result<(), CommandError> {
    let action = match command.action {
        CommandKind::Run(action) => action,
        CommandKind::Group(commands) => return run_group(command, commands, path, global, words),
    };
    let page = help::command(path, command);
    let args = flags::read(command.flags, false, &flags::reordered(command.flags, words))
        .map_err(|reason| usage_error(&reason, &format!("Incorrect Usage: {reason}\n\n{page}")))?;
    if args.help {
        return print(&page);
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(CommandError::usage)?;
    let context = Context { global: global.clone(), args, is_etcdctl: path.starts_with(ETCDCTL) };
    let result = runtime.block_on(action.start(context));
    // A thread that still waits for a line of input must not hold up the end.
    runtime.shutdown_background();
    result
}
