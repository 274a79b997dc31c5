//! Hashes the passwords in the log of etcd 3.4, which stores them in plain text and hashes them when it applies the
//! entry.
//!
//! Invariants: every import of one log gives the same hash, since the resulting members must agree byte for byte. The
//! salt reveals nothing about the password.

use crate::messages::RequestHeader;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA256, digest};

/// etcd's default bcrypt cost.
const COST: u32 = 10;
const SALT_BYTES: usize = 16;

/// Returns the request's hash, or computes one if the request has only a plain password.
pub(crate) fn hashed(hashed_password: String, password: &str, name: &str, header: Option<&RequestHeader>) -> String {
    if !hashed_password.is_empty() || password.is_empty() {
        return hashed_password;
    }
    // etcd generated the request's id, so no other request of any cluster is likely to have the same one.
    let id = header.map_or(0, |header| header.id);
    let source = digest(&SHA256, &[&id.to_le_bytes(), name.as_bytes()].concat());
    let salt: [u8; SALT_BYTES] = *source.as_ref().first_chunk().expect("a SHA-256 is longer than a salt");
    // A password that cannot be hashed cannot be used to log in either.
    let hash = bcrypt::hash_with_salt(password, COST, salt);
    hash.map_or_else(|_| String::new(), |hash| STANDARD.encode(hash.format_for_version(bcrypt::Version::TwoA)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_hashed_once_and_always_alike() {
        let header = |id| RequestHeader { id, ..RequestHeader::default() };
        let hash = |name, id| hashed(String::new(), "secret", name, Some(&header(id)));
        let text = String::from_utf8(STANDARD.decode(hash("alice", 5)).unwrap()).unwrap();
        assert!(bcrypt::verify("secret", &text).unwrap() && !bcrypt::verify("other", &text).unwrap());
        assert_eq!(hash("alice", 5), hash("alice", 5));
        assert_ne!(hash("alice", 5), hash("bob", 5));
        assert_ne!(hash("alice", 5), hash("alice", 6));
        assert_eq!(hashed("there".to_owned(), "secret", "alice", None), "there");
        assert_eq!(hashed(String::new(), "", "alice", None), "");
    }
}
