//! Finds the member that an operator means by a name or an ID.
//!
//! Invariant: a word never selects a member by a guess, because the command may remove that member.

use crate::failure::Failure;
use quorate_go_compat::{escape, parse_uint};

/// A hexadecimal word of this length is an ID. Shorter ones can be names, such as `db1` or the 12 digits of a
/// container's host name.
const ID_DIGITS_MIN: usize = 13;

/// Why a word selects no member.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("no member has the name or ID {word:?}. The members are {members}")]
    Unknown { word: String, members: String },
    #[error("several members are named {word:?}. Give one of their IDs: {ids}")]
    Ambiguous { word: String, ids: String },
}

impl From<NameError> for Failure {
    fn from(error: NameError) -> Self {
        Self::arguments(error.to_string())
    }
}

/// Returns the ID in a word that cannot be a name, so that the member list is not needed.
pub fn unambiguous_id(word: &str) -> Option<u64> {
    parse_uint(word, 16).ok().filter(|_| word.len() >= ID_DIGITS_MIN)
}

/// Returns the ID that a word means among `members`, which are pairs of ID and name. A member's ID goes before
/// another member's name. A hexadecimal word that matches neither is returned as an ID, for the server to refuse.
///
/// # Errors
/// No member has this name, or several have it.
pub fn resolve(word: &str, members: &[(u64, &str)]) -> Result<u64, NameError> {
    let as_id = parse_uint(word, 16).ok();
    if let Some(id) = as_id.filter(|id| members.iter().any(|(known, _)| known == id)) {
        return Ok(id);
    }

    // A member that has not started has an empty name, and so has a script's variable that was not set.
    let named: Vec<u64> =
        members.iter().filter(|(_, name)| !name.is_empty() && *name == word).map(|(id, _)| *id).collect();
    match named.as_slice() {
        [id] => Ok(*id),
        [] => as_id.ok_or_else(|| NameError::Unknown { word: word.to_owned(), members: describe(members) }),
        several => {
            let ids: Vec<String> = several.iter().map(|id| format!("{id:x}")).collect();
            Err(NameError::Ambiguous { word: word.to_owned(), ids: ids.join(", ") })
        }
    }
}

fn describe(members: &[(u64, &str)]) -> String {
    let describe_one = |(id, name): &(u64, &str)| match *name {
        "" => format!("{id:x} (not started)"),
        name => format!("{} ({id:x})", escape(name.as_bytes())),
    };
    members.iter().map(describe_one).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_word_selects_one_member_or_none() {
        let members = [(1, "m1"), (2, "db1"), (3, "1"), (4, ""), (5, "twin"), (6, "twin")];
        let resolve = |word| resolve(word, &members);

        assert_eq!(resolve("m1"), Ok(1));
        assert_eq!(resolve("db1"), Ok(2), "a name may look like an ID");
        assert_eq!(resolve("1"), Ok(1), "an ID goes before a name");
        assert_eq!(resolve("4"), Ok(4));
        assert_eq!(resolve("ff"), Ok(255));
        assert_eq!(resolve("twin"), Err(NameError::Ambiguous { word: "twin".to_owned(), ids: "5, 6".to_owned() }));
        for word in ["", "m", "M1"] {
            assert!(matches!(resolve(word), Err(NameError::Unknown { .. })), "{word:?}");
        }
    }

    #[test]
    fn the_host_name_of_a_container_is_no_evident_id() {
        assert_eq!(unambiguous_id("8e9e05c52164694d"), Some(0x8e9e_05c5_2164_694d));
        assert_eq!(unambiguous_id("8e9e05c52164"), None);
    }
}
