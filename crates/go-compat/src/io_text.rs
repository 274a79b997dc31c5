//! Why a system call failed, in the words that Go programs print: scripts look for them.

use std::io::Error;

/// Returns the operating system's message, such as `no such file or directory`.
pub fn reason(error: &Error) -> String {
    let text = error.to_string();
    let Some((reason, _)) = text.split_once(" (os error ") else { return text };
    // The system's words begin with a capital letter, Go's do not.
    let mut letters = reason.chars();
    letters.next().map_or_else(String::new, |first| first.to_lowercase().chain(letters).collect())
}

/// Formats an error and all its sources as Go prints a wrapped error: `outer: inner: cause`.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |&cause| cause.source());
    causes.fold(error.to_string(), |text, cause| format!("{text}: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_gos() {
        for (number, expected) in
            [(2, "no such file or directory"), (13, "permission denied"), (98, "address already in use")]
        {
            assert_eq!(reason(&Error::from_raw_os_error(number)), expected);
        }
        assert_eq!(reason(&Error::other("Something else")), "Something else");
    }
}
