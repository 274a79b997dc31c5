//! The text that YAML reads in another way than its author sees it, and the words that tell the author so.

use crate::tree::Error;

pub(crate) const AMPERSAND: &str = "put a value that begins with & in quotes";
pub(crate) const TAB: &str = "it is indented with a tab. Use spaces";
pub(crate) const COMMENT: &str =
    "YAML has no comments with // or /*. Begin a comment with #, or put this text in quotes if it is none";
pub(crate) const NO_SPACE: &str = "a key needs a space after its colon. Add one, or put this text in quotes";
pub(crate) const OPEN_QUOTE: &str = "a quote is not closed. Close it, or indent the lines of its text";

/// Refuses the characters that YAML forbids. UTF-16 without a byte order mark, and many binary files, are valid UTF-8.
pub(crate) fn check_characters(text: &str) -> Result<(), Error> {
    let is_forbidden = |letter: &char| {
        letter.is_control() && !matches!(letter, '\t' | '\u{85}') || matches!(letter, '\u{fffe}' | '\u{ffff}')
    };
    let found = text.lines().zip(1..).find_map(|(text, line)| Some((line, text.chars().find(is_forbidden)?)));
    let Some((line, letter)) = found else { return Ok(()) };
    let reason = format!("it has the control character {}. Remove it, and save the file as UTF-8", code_point(letter));
    Err(Error::new(line, reason))
}

/// Returns whether a text without quotes has `//` or `/*` where a comment can begin in JavaScript: at the start of a word, or
/// behind a literal. A lone pattern of paths, such as `/**` or `/*.js`, is none.
pub(crate) fn has_comment(text: &str) -> bool {
    text.split_whitespace().filter_map(|word| word.split_once('/')).any(|(before, after)| {
        let has_words = |rest: &str| rest.starts_with(char::is_alphanumeric) || text.contains(char::is_whitespace);
        (after.starts_with('/') || after.strip_prefix('*').is_some_and(has_words))
            && (matches!(before, "" | "true" | "false" | "null") || before.parse::<f64>().is_ok())
    })
}

/// Describes an invisible character that stands where YAML needs a space: at an end of a text without quotes, behind a colon or a
/// list's dash, or before a comment. Text that was copied from a web page has these.
pub(crate) fn invisible_character(text: &str) -> Option<String> {
    let is_invisible =
        |letter: char| letter.is_whitespace() && !letter.is_ascii() || matches!(letter, '\u{feff}' | '\u{200b}');
    let (_, letter) = text.match_indices(is_invisible).find(|(at, letter)| {
        matches!(&text[..*at], "" | "-")
            || text[..*at].ends_with(':')
            || matches!(text[at + letter.len()..].chars().next(), None | Some('#'))
    })?;
    Some(format!(
        "it has a no-break space or another invisible character ({}). Replace it with a space, or put its text in quotes",
        code_point(letter.chars().next()?)
    ))
}

/// Returns whether a text in quotes goes on in a line that is not indented below its key, which the specification forbids.
pub(crate) fn leaves_its_block(quoted: &str, block_column: usize) -> bool {
    let mut lines = quoted.lines().skip(1).filter(|line| !line.trim().is_empty());
    lines.any(|line| line.len() - line.trim_start_matches(' ').len() <= block_column)
}

/// Returns the cause of a syntax error, if this line has one that is hard to see or that the parser's words do not name.
pub(crate) fn cause_in(line: &str, is_in_brackets: bool) -> Option<String> {
    let content = line.trim_matches([' ', '\t']);
    if content.starts_with('#') {
        None
    } else if content.starts_with("```") {
        Some("a fence of Markdown is no part of YAML. Remove the lines with ```".to_owned())
    } else if content.starts_with("//") || content.starts_with("/*") {
        Some(COMMENT.to_owned())
    } else if line.trim_start_matches(' ').starts_with('\t') && !content.is_empty() && !is_in_brackets {
        Some(TAB.to_owned())
    } else {
        invisible_character(content)
    }
}

fn code_point(letter: char) -> String {
    format!("U+{:04X}", u32::from(letter))
}
