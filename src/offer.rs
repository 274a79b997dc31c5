//! Shell completions for the names of the tools, and for the tools that have no tree of commands.

use crate::help::TOOLS;
use quorate_cli_common::Offer;
use quorate_server::entry;

/// Returns the completions for `typed` behind the words `before`, or `None` if the tool completes its own words.
pub(crate) fn of(before: &[String], typed: &str) -> Option<Offer> {
    let Some((tool, before)) = before.split_first() else {
        return Some(Offer { words: TOOLS.map(|(tool, purpose)| (tool.to_owned(), purpose)).into(), files: false });
    };

    Some(match tool.as_str() {
        "ctl" | "utl" | "backup" | "init" | "cert" => return None,
        "server" => of_server(before, typed),
        "recover" => of_recover(quorate_recovery_command::FLAGS, before, typed),
        "demo" => of_words(quorate_cli_common::demo::FLAGS),
        "gateway" | "grpc-proxy" if before.is_empty() => of_words(&["start"]),
        "man" => Offer { words: Vec::new(), files: true },
        _ => Offer::default(),
    })
}

/// Offers words or flags. A flag comes without its `=`, as those of all other commands do.
fn of_words(words: &[&str]) -> Offer {
    Offer { words: words.iter().map(|word| (word.trim_end_matches('=').to_owned(), "")).collect(), files: false }
}

fn of_server(before: &[String], typed: &str) -> Offer {
    let (words, files) = entry::offered(before, typed);
    Offer { words, files }
}

/// `quorate recover` takes its own `flags` and those of a member.
fn of_recover(flags: &[&str], before: &[String], typed: &str) -> Offer {
    let previous = typed.split_once('=').map(|(flag, _)| flag).or(before.last().map(String::as_str));
    if let Some(flag) = previous.filter(|&flag| flags.iter().any(|known| known.strip_suffix('=') == Some(flag))) {
        return Offer { words: Vec::new(), files: flag == "--from" };
    }

    // The member's many flags would hide the command's own, so they appear only if none of these fits.
    let of_member = of_server(before, typed);
    let own = of_words(&[flags, &["--config-file", "--help"]].concat());
    let is_flag_due = of_member.words.iter().any(|(word, _)| word.starts_with("--"));
    if is_flag_due && own.words.iter().any(|(flag, _)| flag.starts_with(typed)) { own } else { of_member }
}
