//! Why a system call failed, in the words that Go programs print: scripts look for them.

use std::io::Error;

/// The operating system's word, as in `no such file or directory`.
pub fn reason(error: &Error) -> String {
    let text = error.to_string();
    let Some((reason, _)) = text.split_once(" (os error ") else { return text };
    // The system's words begin with a capital letter, Go's do not.
    let mut letters = reason.chars();
    letters.next().map_or_else(String::new, |first| first.to_lowercase().chain(letters).collect())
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
