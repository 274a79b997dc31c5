//! Users and roles of the v2 API. As in etcd they are documents in the replicated tree beside the keys.
//!
//! This module defines their paths and reads them. The request layer uses them for authorization, and the crate `api-v2` changes
//! them.

pub mod documents;
pub mod json;

use crate::auth::PasswordError;
use bytes::Bytes;
use documents::{Malformed, ROOT, Refused, Role, User};
use quorate_member::CallError;
use quorate_member::MemberHandle;
use quorate_net::grpc::status::Status;
use quorate_store::v2::Fault;
use std::time::Instant;

/// Returns the time on the clock by which v2 keys expire, in nanoseconds since 1970.
pub fn now_ns(handle: &MemberHandle) -> i64 {
    handle.cluster_clock().v2_ns(Instant::now())
}

/// The reason why a request about users or roles failed.
#[derive(Debug)]
pub enum AccountError {
    /// The request is malformed. The text is sent as it is.
    BadRequest(&'static str),
    /// The request is refused with this HTTP status. The text is sent with the prefix `auth: `.
    Refused(u16, String),
    /// An operation on the v2 tree failed.
    Fault(Fault),
    /// The member, the cluster or the password hashing failed, or a stored document cannot be parsed.
    Internal(String),
}

impl From<Refused> for AccountError {
    fn from((status, text): Refused) -> Self {
        Self::Refused(status, text)
    }
}

impl From<CallError> for AccountError {
    fn from(error: CallError) -> Self {
        Self::Internal(Status::from(error).message.into_owned())
    }
}

impl From<PasswordError> for AccountError {
    fn from(error: PasswordError) -> Self {
        Self::Internal(error.to_string())
    }
}

pub fn refused(status: u16, text: String) -> AccountError {
    AccountError::Refused(status, text)
}

/// The two kinds of documents.
pub trait Document: Sized {
    /// The name of this kind of document in error messages.
    const NOUN: &str;
    /// The directory of all documents of the kind.
    const DIRECTORY: &[u8];

    fn from_stored(text: &[u8]) -> Result<Self, Malformed>;
    fn to_stored(&self) -> String;

    /// Returns a document's path. Returns `None` for an invalid name, so that no name can escape the directory.
    fn path(name: &str) -> Option<Bytes> {
        let is_name = !name.is_empty() && name != "." && name != ".." && !name.contains('/');
        is_name.then(|| [Self::DIRECTORY, b"/", name.as_bytes()].concat().into())
    }
}

impl Document for User {
    const NOUN: &str = "User";
    const DIRECTORY: &[u8] = b"/2/users";

    fn from_stored(text: &[u8]) -> Result<Self, Malformed> {
        Self::read(text).map(Self::with_root_role)
    }

    fn to_stored(&self) -> String {
        self.text(true)
    }
}

impl Document for Role {
    const NOUN: &str = "Role";
    const DIRECTORY: &[u8] = b"/2/roles";

    fn from_stored(text: &[u8]) -> Result<Self, Malformed> {
        Self::read(text)
    }

    fn to_stored(&self) -> String {
        self.text()
    }
}

/// Reads users and roles from this member's store, which may be stale.
#[derive(Clone, Copy)]
pub struct AccountReader<'a>(pub &'a MemberHandle);

impl AccountReader<'_> {
    /// Whether auth is on.
    pub fn enabled(self) -> bool {
        self.0.reader().v2().value(b"/2/enabled").is_some_and(|text| &text[..] == b"true")
    }

    /// A file's content and index.
    pub fn file(self, path: &[u8]) -> Option<(Bytes, u64)> {
        let (_, found) = self.0.reader().v2().get(path, false, now_ns(self.0));
        let image = found.ok()?;
        Some((image.value?, image.modified_index))
    }

    fn names(self, directory: &[u8]) -> Vec<String> {
        let (_, found) = self.0.reader().v2().get(directory, false, now_ns(self.0));
        let children = found.map(|image| image.children).unwrap_or_default();
        let name = |path: &[u8]| String::from_utf8_lossy(&path[directory.len() + 1..]).into_owned();
        children.iter().map(|child| name(&child.path)).collect()
    }

    /// Returns the names of all users, in ascending order.
    pub fn users(self) -> Vec<String> {
        self.names(User::DIRECTORY)
    }

    /// Returns the names of all roles, including root, in ascending order.
    pub fn roles(self) -> Vec<String> {
        let mut names = self.names(Role::DIRECTORY);
        names.push(ROOT.to_owned());
        names.sort();
        names
    }

    /// A document and the index of its last change.
    pub fn read<T: Document>(self, name: &str) -> Result<(T, u64), AccountError> {
        let unknown = || refused(404, format!("{} {name} does not exist.", T::NOUN));
        let (text, index) = T::path(name).and_then(|path| self.file(&path)).ok_or_else(unknown)?;
        let broken = |Malformed| AccountError::Internal(format!("the record of {} {name} cannot be read", T::NOUN));
        Ok((T::from_stored(&text).map_err(broken)?, index))
    }

    /// Returns a user. The user root always has the role root.
    pub fn user(self, name: &str) -> Result<User, AccountError> {
        Ok(self.read(name)?.0)
    }

    /// Returns a role. The role root always exists.
    pub fn role(self, name: &str) -> Result<Role, AccountError> {
        if name == ROOT {
            return Ok(Role::root());
        }
        Ok(self.read(name)?.0)
    }
}
