//! Who may do what over the v2 API.
//!
//! Owns how a request tells who asks (Basic auth, else the certificate's name), and the decision. Invariants: while v2
//! auth is on, its roles decide, as in etcd; while it is off but v3 auth is on, only v3's root may do anything; nothing
//! counts as allowed that could not be looked up.

use super::account::{GUEST, ROOT, User};
use super::accounts::Accounts;
use crate::api::ClientSurface;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderMap, Method};
use quorate_proto::quoratepb::Caller;
use quorate_store::auth::Act;
use std::sync::Arc;

/// What keeps the log-ins of v2 users apart from those of v3 users.
const LOGIN_PREFIX: &str = "v2/";

/// What a request says about who asks. Holds a password: never printed.
pub(super) struct Asker {
    /// The number of its connection.
    pub(super) connection: u32,
    authorization: Said,
    /// Of the verified certificate; not empty.
    common_name: Option<Arc<str>>,
    writes: bool,
}

/// The `Authorization` header.
enum Said {
    Nothing,
    Nonsense,
    Basic { name: String, password: String },
}

fn basic(header: &[u8]) -> Option<(String, String)> {
    let (scheme, encoded) = header.split_at_checked(6)?;
    if !scheme.eq_ignore_ascii_case(b"basic ") {
        return None;
    }
    let text = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
    let (name, password) = text.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

impl Asker {
    /// Takes what a request brings.
    pub(super) fn read(method: &Method, headers: &HeaderMap, connection: u32, common_name: Option<Arc<str>>) -> Self {
        let authorization = match headers.get(AUTHORIZATION).filter(|value| !value.is_empty()) {
            None => Said::Nothing,
            Some(value) => match basic(value.as_bytes()) {
                Some((name, password)) => Said::Basic { name, password },
                None => Said::Nonsense,
            },
        };
        let common_name = common_name.filter(|name| !name.is_empty());
        Self { connection, authorization, common_name, writes: !matches!(*method, Method::GET | Method::HEAD) }
    }

    /// The v2 user that the request proves to come from.
    async fn user(&self, surface: &ClientSurface) -> Option<User> {
        let accounts = Accounts(surface);
        match &self.authorization {
            Said::Nonsense => {
                tracing::warn!("malformed basic auth encoding");
                None
            }
            Said::Nothing => accounts.user(self.common_name.as_deref()?).ok(),
            Said::Basic { name, password } => {
                let user = accounts.user(name).ok();
                let hash = user.as_ref().map(|user| user.password.as_bytes());
                let login = format!("{LOGIN_PREFIX}{name}");
                let checked =
                    surface.authenticator.passwords.verify(self.connection, &login, hash, password.clone()).await;
                let user = user.filter(|_| checked == Ok(true));
                if user.is_none() {
                    tracing::warn!("user-name" = name, "incorrect password");
                }
                user
            }
        }
    }

    /// The name that proves to be v3's root.
    async fn v3_root(&self, surface: &ClientSurface) -> Option<&str> {
        let view = surface.backend.reader().auth();
        let name = match &self.authorization {
            Said::Nonsense => return None,
            Said::Nothing => self.common_name.as_deref()?,
            Said::Basic { name, password } => {
                let user = view.user(name).filter(|user| !user.no_password());
                let hash = user.map(|user| &user.password_hash()[..]);
                match surface.authenticator.passwords.verify(self.connection, name, hash, password.clone()).await {
                    Ok(true) => &**name,
                    _ => return None,
                }
            }
        };
        // Of the users as they were when the password was checked: whoever changed since then has to ask again.
        is_v3_root(surface, name, view.revision()).then_some(name)
    }

    /// What holds while v2 auth is off.
    async fn v3_allows(&self, surface: &ClientSurface) -> bool {
        // In a box, as below: who has no users does not pay for the room that a log-in takes.
        !surface.backend.reader().auth_enabled() || Box::pin(self.v3_root(surface)).await.is_some()
    }

    /// Whether a page may be asked that v2's rules leave to everybody.
    pub(super) async fn may_look(&self, surface: &ClientSurface) -> bool {
        // Asked in this order, so that pages count as no reads of the tree while v3's auth is off.
        !surface.backend.reader().auth_enabled() || Accounts(surface).enabled() || self.v3_root(surface).await.is_some()
    }

    /// Whether users, roles and members may be looked at and changed.
    pub(super) async fn is_root(&self, surface: &ClientSurface) -> bool {
        if !Accounts(surface).enabled() {
            return self.v3_allows(surface).await;
        }
        let user = self.user(surface).await;
        user.is_some_and(|user| user.holds(ROOT))
    }

    /// As [`Self::is_root`] for changes; whoever only reads may look.
    pub(super) async fn may_change(&self, surface: &ClientSurface) -> bool {
        if self.writes { self.is_root(surface).await } else { self.may_look(surface).await }
    }

    /// Lets a request through that reads or writes a key, or all keys below; `None`: it may not.
    pub(super) async fn admit(&self, surface: &ClientSurface, key: &[u8], recursive: bool) -> Option<Admitted> {
        let accounts = Accounts(surface);
        if !accounts.enabled() {
            if !surface.backend.reader().auth_enabled() {
                return Some(Admitted::Anybody);
            }
            // In a box, as below: who has no users does not pay for the room that a log-in takes.
            return Box::pin(self.v3_root(surface)).await.map(|name| Admitted::V3Root(name.into()));
        }
        match Box::pin(self.user(surface)).await {
            Some(user) => {
                let is_allowed = user_may_use(accounts, &user, key, self.writes, recursive);
                is_allowed.then(|| Admitted::User(user.name.into()))
            }
            None if matches!(self.authorization, Said::Nothing) => {
                guest_may_use(accounts, key, self.writes).then_some(Admitted::Anybody)
            }
            None => None,
        }
    }
}

/// Whether a user whose identity was proven at `auth_revision` is v3's root.
fn is_v3_root(surface: &ClientSurface, name: &str, auth_revision: u64) -> bool {
    let caller = Caller { user: name.to_owned(), auth_revision, cluster: false };
    surface.backend.reader().authorize(Some(&caller), Act::AuthChange).is_ok()
}

fn user_may_use(accounts: Accounts<'_>, user: &User, key: &[u8], writes: bool, recursive: bool) -> bool {
    let mut roles = user.roles.iter().flatten();
    roles.any(|role| accounts.role(role).is_ok_and(|role| role.allows(key, writes, recursive)))
}

/// As in etcd a guest who may use a directory's own path may use what is below it.
fn guest_may_use(accounts: Accounts<'_>, key: &[u8], writes: bool) -> bool {
    accounts.role(GUEST).is_ok_and(|role| role.allows(key, writes, false))
}

/// Whom a request was let through for.
pub(super) enum Admitted {
    /// Whoever asks, or a guest where there are users.
    Anybody,
    /// A user of the v2 API, by name.
    User(Box<str>),
    /// A user of the v3 API that was root, by name.
    V3Root(Box<str>),
}

impl Admitted {
    /// Whether what was let through for long may go on reading, by the users and roles of now. As with watchers of the v3 API another
    /// password does not end it; a user that is gone or lost its right does.
    pub(super) fn may_go_on(&self, surface: &ClientSurface, key: &[u8], recursive: bool) -> bool {
        let (accounts, reader) = (Accounts(surface), surface.backend.reader());
        if accounts.enabled() {
            return match self {
                Self::Anybody => guest_may_use(accounts, key, false),
                Self::User(name) => {
                    accounts.user(name).is_ok_and(|user| user_may_use(accounts, &user, key, false, recursive))
                }
                Self::V3Root(_) => false,
            };
        }
        match self {
            _ if !reader.auth_enabled() => true,
            Self::V3Root(name) => is_v3_root(surface, name, u64::MAX),
            Self::Anybody | Self::User(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn basic_auth_is_read_as_go_does() {
        let read = |text: &str| basic(text.as_bytes());
        assert_eq!(read("Basic cm9vdDpwOnc="), Some(("root".to_owned(), "p:w".to_owned())));
        assert_eq!(read("bAsIc Og=="), Some((String::new(), String::new())));
        for refused in ["", "Basic", "Basic ", "Basic cm9vdA==", "Bearer cm9vdDpwOnc=", "Basic cm9vdDpwOnc", "Basic *"]
        {
            assert_eq!(read(refused), None, "{refused}");
        }
    }
}
