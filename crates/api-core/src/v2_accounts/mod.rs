//! Users and roles of the v2 API. As in etcd they are documents in the replicated tree beside the keys.
//!
//! Owns their paths, and reading them. The request layer authorizes by them, and the crate `v2` changes them.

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

/// The clock that times to live are counted by, ns since 1970.
pub fn now_ns(handle: &MemberHandle) -> i64 {
    handle.cluster_clock().v2_ns(Instant::now())
}

/// Why there is no answer.
#[derive(Debug)]
pub enum Failure {
    /// A request that is malformed, with a text that is its page's own.
    Request(&'static str),
    /// Told as `auth: …` with a status.
    Refused(u16, String),
    /// The tree's.
    Fault(Fault),
    /// Of this member, the cluster or the threads that hash passwords, or a stored document that cannot be read.
    Internal(String),
}

impl From<Refused> for Failure {
    fn from((status, text): Refused) -> Self {
        Self::Refused(status, text)
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        Self::Internal(Status::from(error).message.into_owned())
    }
}

impl From<PasswordError> for Failure {
    fn from(error: PasswordError) -> Self {
        Self::Internal(error.to_string())
    }
}

pub fn refused(status: u16, text: String) -> Failure {
    Failure::Refused(status, text)
}

/// The two kinds of documents.
pub trait Document: Sized {
    /// What messages call it.
    const NOUN: &str;
    /// The directory of all documents of the kind.
    const DIRECTORY: &[u8];

    fn from_stored(text: &[u8]) -> Result<Self, Malformed>;
    fn to_stored(&self) -> String;

    /// A document's path; `None` for what is no name, so that none leads elsewhere.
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

/// Users and roles, as this member knows them.
#[derive(Clone, Copy)]
pub struct Lookup<'a>(pub &'a MemberHandle);

impl Lookup<'_> {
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

    /// Ascending.
    pub fn users(self) -> Vec<String> {
        self.names(User::DIRECTORY)
    }

    /// Ascending, root's among them.
    pub fn roles(self) -> Vec<String> {
        let mut names = self.names(Role::DIRECTORY);
        names.push(ROOT.to_owned());
        names.sort();
        names
    }

    /// A document and the index of its last change.
    pub fn read<T: Document>(self, name: &str) -> Result<(T, u64), Failure> {
        let unknown = || refused(404, format!("{} {name} does not exist.", T::NOUN));
        let (text, index) = T::path(name).and_then(|path| self.file(&path)).ok_or_else(unknown)?;
        let broken = |Malformed| Failure::Internal(format!("the record of {} {name} cannot be read", T::NOUN));
        Ok((T::from_stored(&text).map_err(broken)?, index))
    }

    /// A user; root holds root's role.
    pub fn user(self, name: &str) -> Result<User, Failure> {
        Ok(self.read(name)?.0)
    }

    /// A role; root's is always there.
    pub fn role(self, name: &str) -> Result<Role, Failure> {
        if name == ROOT {
            return Ok(Role::root());
        }
        Ok(self.read(name)?.0)
    }
}
