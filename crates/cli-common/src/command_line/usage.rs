//! Writes a command's help and usage texts.
//!
//! The texts are assembled from the tree of commands. The help includes the usage, and both end in a line feed.

use super::recovery_guide::POINTER;
use super::tree::Command;
use quorate_go_compat::flags::Flag;
use quorate_go_compat::flags_help;

/// What `--help` prints for the last command of the path.
pub fn help<Action>(path: &[&'static Command<Action>], program: &str) -> String {
    let command = path.last().expect("a path is never empty");
    let description = match command.long {
        _ if path[0].help_is_usage_only && is_called_as_etcd(path, program) => "",
        "" => command.short,
        long => long,
    };
    let description = description.replace("PROGRAM", program);
    let example = example_section(path, program);
    let start = if description.is_empty() { String::new() } else { format!("{}\n\n", description.trim_end()) };
    let shows_guide = command.shows_recovery_guide && !is_called_as_etcd(path, program);
    let guide = if shows_guide { format!("{POINTER}\n") } else { String::new() };
    let options = if path[0].shows_inherited {
        String::new()
    } else {
        format!("Use \"{program} options\" for a list of global command-line options (applies to all commands).\n")
    };
    format!("{start}{guide}{}{example}{options}", usage(path, program))
}

/// Returns whether the tool was called as `etcdctl` or `etcdutl`.
fn is_called_as_etcd<Action>(path: &[&'static Command<Action>], program: &str) -> bool {
    program == path[0].name()
}

/// An example of the command. A tool that is called by etcd's name says no more than etcd's tool does.
fn example_section<Action>(path: &[&'static Command<Action>], program: &str) -> String {
    let command = path.last().expect("a path is never empty");
    if command.example.is_empty() || is_called_as_etcd(path, program) {
        return String::new();
    }
    let lines = command.example.lines().map(|line| format!("  {}\n", line.replace("PROGRAM", program)));
    format!("\nExample:\n{}\n", lines.collect::<String>())
}

/// What is printed behind an error in the flags of the last command of the path.
pub fn usage<Action>(path: &[&'static Command<Action>], program: &str) -> String {
    let command = path.last().expect("a path is never empty");
    let full_name = words(path, program);
    let mut text = String::from("Usage:\n");
    if command.action.is_some() {
        let line = format!("{full_name}{}", &command.usage[command.name().len()..]);
        let flags = if command.usage_names_all { "" } else { " [flags]" };
        text.push_str(&format!("  {line}{flags}\n"));
    } else {
        text.push_str(&format!("  {full_name} [command]\n"));
    }
    if !command.usage_examples.is_empty() {
        text.push_str(&format!("\nExamples:\n{}\n", command.usage_examples.replace("PROGRAM", program)));
    }
    let shown = command.children.iter().filter(|child| !(child.is_quorate_only && is_called_as_etcd(path, program)));
    text.push_str(&children(&shown.collect::<Vec<_>>()));
    let own: Vec<&Flag> =
        command.flags.iter().chain(if command.shows_inherited { command.inherited } else { &[] }).collect();
    if path.len() > 1 || command.shows_inherited {
        text.push_str(&format!(
            "\nFlags:\n{}",
            flags_help(&own, if path.len() > 1 { command.name() } else { program })
        ));
    }
    let above = shown_from_above(path);
    if !above.is_empty() {
        text.push_str(&format!("\nGlobal Flags:\n{}", flags_help(&above, "")));
    }
    if !command.children.is_empty() {
        text.push_str(&format!("\nUse \"{full_name} [command] --help\" for more information about a command.\n"));
    }
    // Where the summaries name the tool, it is by etcd's name.
    let name = path[0].name();
    let text = text.replace(&format!("`{name} "), &format!("`{program} "));
    text.replace(&format!("version of {name}"), &format!("version of {program}"))
}

/// The words of a command, such as `quorate ctl lease grant`.
pub(super) fn words<Action>(path: &[&'static Command<Action>], program: &str) -> String {
    std::iter::once(program).chain(path.iter().skip(1).map(|command| command.name())).collect::<Vec<_>>().join(" ")
}

/// The flags that the last command of the path inherits, as far as help shows them.
pub(super) fn shown_from_above<Action>(path: &[&'static Command<Action>]) -> Vec<&'static Flag> {
    let above = path[..path.len() - 1].iter().filter(|command| command.shows_inherited);
    above.flat_map(|command| command.inherited).collect()
}

/// The list of a command's children, under their groups' headings.
fn children<Action>(children: &[&Command<Action>]) -> String {
    /// Narrower columns than this are widened, so that short lists look alike.
    const NAME_WIDTH_MIN: usize = 11;
    let width = children.iter().map(|child| child.name().len()).max().unwrap_or(0).max(NAME_WIDTH_MIN);
    let mut text = String::new();
    let mut group = None;
    for child in children {
        if group != Some(child.group) {
            let heading = if child.group.is_empty() { "Available Commands:" } else { child.group };
            text.push_str(&format!("\n{heading}\n"));
            group = Some(child.group);
        }
        text.push_str(&format!("  {:width$} {}\n", child.name(), child.short));
    }
    text
}
