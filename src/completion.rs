//! Shell completions for the names of the tools, and for the tools that have no tree of commands.

use crate::help::TOOLS;
use quorate_cli_common::Completions;
use quorate_server::entry;

/// Returns the completions for `typed` behind the words `before`, or `None` if the tool completes its own words.
pub(crate) fn complete(before: &[String], typed: &str) -> Option<Completions> {
    let Some((tool, before)) = before.split_first() else {
        return Some(Completions {
            words: TOOLS.map(|(tool, purpose)| (tool.to_owned(), purpose)).into(),
            files: false,
        });
    };

    Some(match tool.as_str() {
        "ctl" | "utl" | "backup" | "init" | "deploy" | "adopt" | "retire" | "cert" => return None,
        "server" => server_completions(before, typed),
        "recover" => recover_completions(quorate_recovery_command::FLAGS, before, typed),
        "demo" => word_completions(quorate_cli_common::demo::FLAGS),
        "gateway" | "grpc-proxy" if before.is_empty() => word_completions(&["start"]),
        "man" => Completions { words: Vec::new(), files: true },
        _ => Completions::default(),
    })
}

/// Offers words or flags. A flag comes without its `=`, as those of all other commands do.
fn word_completions(words: &[&str]) -> Completions {
    Completions { words: words.iter().map(|word| (word.trim_end_matches('=').to_owned(), "")).collect(), files: false }
}

fn server_completions(before: &[String], typed: &str) -> Completions {
    let (words, files) = entry::completions(before, typed);
    Completions { words, files }
}

/// `quorate recover` takes its own `flags` and those of a member.
fn recover_completions(flags: &[&str], before: &[String], typed: &str) -> Completions {
    let previous = typed.split_once('=').map(|(flag, _)| flag).or(before.last().map(String::as_str));
    if let Some(flag) = previous.filter(|&flag| flags.iter().any(|known| known.strip_suffix('=') == Some(flag))) {
        return Completions { words: Vec::new(), files: flag == "--from" };
    }

    // The member's many flags would hide the command's own, so they appear only if none of these fits.
    let member_completions = server_completions(before, typed);
    let own = word_completions(&[flags, &["--config-file", "--help"]].concat());
    let is_flag_due = member_completions.words.iter().any(|(word, _)| word.starts_with("--"));
    if is_flag_due && own.words.iter().any(|(flag, _)| flag.starts_with(typed)) { own } else { member_completions }
}
