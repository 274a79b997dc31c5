//! Recognizes mistakes that the parser of YAML would turn into settings: JSON5's comments, and a missing closing quote.
//!
//! Paths, patterns and URLs share characters with these comments, and must pass.

/// Returns whether a text without quotes holds a comment like `/* note */`.
pub(super) fn has_block_comment(text: &str) -> bool {
    after_markers(text, "/*").any(|rest| match rest.trim_start_matches('*').chars().next() {
        None | Some('/' | '.') => false,
        Some(letter) => letter.is_whitespace() || rest.contains("*/"),
    })
}

/// Returns whether a text without quotes holds a comment like `// note`. A URL like `//cdn/x` is none.
pub(super) fn has_line_comment(text: &str) -> bool {
    after_markers(text, "//").any(|rest| {
        !(rest.starts_with(char::is_alphanumeric) && rest.contains(['/', '.']) && !rest.contains(char::is_whitespace))
    })
}

/// Returns the text behind each marker that begins a word, or follows a literal of JSON.
fn after_markers<'a>(text: &'a str, marker: &'static str) -> impl Iterator<Item = &'a str> {
    let first_word = text.split('/').next().unwrap_or_default();
    let is_literal = matches!(first_word, "true" | "false" | "null") || first_word.parse::<f64>().is_ok();

    let starts = text.match_indices(marker).map(|(at, _)| at);
    starts
        .filter(move |at| {
            *at == 0 || text[..*at].ends_with(char::is_whitespace) || is_literal && *at == first_word.len()
        })
        .map(move |at| &text[at + marker.len()..])
}

/// Returns whether a text in quotes runs on into a line that looks like the next entry of its map or list.
/// `before` is the file up to the opening quote, or up to the outermost bracket around it.
pub(super) fn swallows_an_entry(before: &str, quoted: &str) -> bool {
    let start = before.rsplit('\n').next().unwrap_or_default();
    let mut name = start.trim_start_matches(' ');
    while let Some(rest) = name.strip_prefix("- ") {
        name = rest.trim_start_matches(' ');
    }
    let column = if name.is_empty() { start.rfind('-').unwrap_or(0) } else { start.len() - name.len() };

    quoted.lines().skip(1).any(|line| {
        let entry = line.trim_start_matches(' ');
        line.len() - entry.len() <= column && (entry.starts_with("- ") || entry.contains(": ") || entry.ends_with(':'))
    })
}
