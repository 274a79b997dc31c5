//! Authorizes requests of the v2 API. A request identifies its user by Basic auth or, without that, by its certificate.
//!
//! While v2 auth is on, the v2 roles decide, as in etcd. While v2 auth is off and v3 auth is on, only v3 users with the
//! role root have access. A user or role that cannot be looked up grants no permission.

use super::authorized::{Principal, V2_USER_PREFIX};
use super::v2_recorder::V2Recorder;
use super::{ApiState, Authorized, Origin, Request};
use crate::auth::{Identity, RevisionPolicy};
use crate::v2_accounts::documents::{GUEST, ROOT, User};
use crate::v2_accounts::{AccountReader, now_ns};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{Method, StatusCode};
use quorate_store::auth::AuthAction;
use quorate_telemetry::metrics::V2Method;
use std::sync::Arc;
use std::time::Duration;

/// A v2 request that is not authorized yet. It holds a password, so it must never be printed.
pub struct V2Request {
    request: Arc<Request>,
    authorization: AuthHeader,
    writes: bool,
    recorder: Box<V2Recorder>,
}

/// The parsed `Authorization` header.
enum AuthHeader {
    /// The header is missing or empty.
    Missing,
    /// The header is not valid Basic auth.
    Malformed,
    /// The header holds Basic auth credentials.
    Basic { name: String, password: String },
}

/// Parses the value of a Basic auth header into the user name and the password.
fn parse_basic_auth(header: &[u8]) -> Option<(String, String)> {
    let (scheme, encoded) = header.split_at_checked(6)?;
    if !scheme.eq_ignore_ascii_case(b"basic ") {
        return None;
    }

    let text = String::from_utf8(STANDARD.decode(encoded).ok()?).ok()?;
    let (name, password) = text.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

impl V2Request {
    pub fn new(api: &Arc<ApiState>, origin: Origin, head: &Parts) -> Self {
        let authorization = match head.headers.get(AUTHORIZATION).filter(|value| !value.is_empty()) {
            None => AuthHeader::Missing,
            Some(value) => match parse_basic_auth(value.as_bytes()) {
                Some((name, password)) => AuthHeader::Basic { name, password },
                None => AuthHeader::Malformed,
            },
        };
        let writes = !matches!(head.method, Method::GET | Method::HEAD);
        let request = Request::new(api, origin, &head.headers, false);
        Self { recorder: Box::new(V2Recorder::new(request.clone(), head)), request, authorization, writes }
    }

    pub fn recorder(&self) -> &V2Recorder {
        &self.recorder
    }

    pub fn request(&self) -> &Request {
        &self.request
    }

    /// Returns the current time on the clock that decides when v2 keys expire, in nanoseconds since 1970.
    pub fn now_ns(&self) -> i64 {
        now_ns(&self.request.api.handle)
    }

    /// Returns a value that changes whenever permissions for the v2 tree change.
    pub fn permissions_generation(&self) -> (u64, u64) {
        self.request.api.handle.reader().v2().permissions_generation()
    }

    /// Counts a request for v2 keys in the metrics, as a success or a failure.
    pub fn count_key_request(&self, status: StatusCode) {
        self.request.api.metrics.v2_requests[usize::from(!status.is_success())].increment();
    }

    /// Counts a request for v2 keys under etcd's names, unless it was not authorized.
    pub fn count_method(&self, method: V2Method, status: StatusCode, took: Duration) {
        if status != StatusCode::UNAUTHORIZED {
            self.request.api.metrics.v2_methods.count(method, status.as_u16(), took);
        }
    }

    /// Authorizes a read that v2 auth allows to everyone, such as the statistics or the list of members. If v2 auth is
    /// off and v3 auth is on, the user needs the v3 role root.
    pub async fn authorize_public_read(&self) -> Option<Authorized> {
        // While v3 auth is off, fetching the v2 statistics must not change them. So `has_v3_auth` is checked first:
        // `enabled()` reads a v2 key, and the statistics count that read.
        if !self.has_v3_auth() || self.accounts().enabled() {
            return Some(self.as_caller(Principal::Anonymous));
        }
        self.authorize_by_v3().await
    }

    /// Authorizes a request that needs the role root: reading or changing users and roles, or changing members.
    pub async fn authorize_root(&self) -> Option<Authorized> {
        if !self.accounts().enabled() {
            return self.authorize_by_v3().await;
        }
        let user = self.user().await.filter(|user| user.has_role(ROOT))?;
        Some(self.as_caller(Principal::V2User(user.name.into())))
    }

    /// Authorizes a request for the list of members, or for the setting that turns v2 auth on. A write needs the role
    /// root ([`Self::authorize_root`]). A read is open to everyone, unless v3 auth is on and v2 auth is off
    /// ([`Self::authorize_public_read`]).
    pub async fn authorize_root_if_write(&self) -> Option<Authorized> {
        if self.writes { self.authorize_root().await } else { self.authorize_public_read().await }
    }

    /// Authorizes reading or writing a key, or all keys below it.
    pub async fn authorize_key(&self, key: &[u8], recursive: bool) -> Option<Authorized> {
        let accounts = self.accounts();
        if !accounts.enabled() {
            return self.authorize_by_v3().await;
        }

        // `user` checks the password. Box its future, which would otherwise enlarge the future of `authorize_key` for
        // all requests, even while v2 auth is off.
        match Box::pin(self.user()).await {
            Some(user) => {
                let is_allowed = user_may_use(accounts, &user, key, self.writes, recursive);
                is_allowed.then(|| self.as_caller(Principal::V2User(user.name.into())))
            }
            None if matches!(self.authorization, AuthHeader::Missing) => {
                guest_may_use(accounts, key, self.writes).then(|| self.as_caller(Principal::Anonymous))
            }
            None => None,
        }
    }

    /// Authorizes a request while v2 auth is off. If v3 auth is on, the user needs the v3 role root.
    async fn authorize_by_v3(&self) -> Option<Authorized> {
        if !self.has_v3_auth() {
            return Some(self.as_caller(Principal::Anonymous));
        }
        let call = self.as_caller(Principal::User(Box::pin(self.v3_user()).await?));
        call.check(AuthAction::AuthChange).is_ok().then_some(call)
    }

    fn as_caller(&self, principal: Principal) -> Authorized {
        self.request.note_principal(&principal);
        Authorized::new(&self.request, principal, self.request.api.handle.reader().access().auth_generation())
    }

    fn accounts(&self) -> AccountReader<'_> {
        AccountReader(&self.request.api.handle)
    }

    fn has_v3_auth(&self) -> bool {
        self.request.api.handle.reader().access().auth_enabled()
    }

    fn common_name(&self) -> Option<&str> {
        self.request.origin.common_name.as_deref().filter(|name| !name.is_empty())
    }

    async fn verify(&self, login: &str, hash: Option<&[u8]>, password: &str) -> bool {
        let passwords = &self.request.api.authenticator.passwords;
        let is_correct =
            passwords.verify(self.request.connection().number(), login, hash, password.to_owned()).await == Ok(true);
        if is_correct {
            self.request.note_user(&login.into());
        } else {
            self.recorder.note_failed_login(login);
        }
        is_correct
    }

    /// Returns the v2 user that the request's password or certificate authenticates.
    async fn user(&self) -> Option<User> {
        match &self.authorization {
            AuthHeader::Malformed => {
                tracing::warn!("malformed basic auth encoding");
                None
            }
            AuthHeader::Missing => self.accounts().user(self.common_name()?).ok(),
            AuthHeader::Basic { name, password } => {
                let user = self.accounts().user(name).ok();
                let hash = user.as_ref().map(|user| user.password.as_bytes());
                let is_correct = self.verify(&format!("{V2_USER_PREFIX}{name}"), hash, password).await;
                if !is_correct {
                    tracing::warn!("user-name" = name, "incorrect password");
                }
                user.filter(|_| is_correct)
            }
        }
    }

    /// Authenticates the request as a v3 user, by its password or its certificate. The returned `Identity` also records
    /// which version of the users and roles (the auth revision) was used for this check.
    async fn v3_user(&self) -> Option<Identity> {
        let view = self.request.api.handle.reader().access().auth();
        let name = match &self.authorization {
            AuthHeader::Malformed => return None,
            AuthHeader::Missing => self.common_name()?,
            AuthHeader::Basic { name, password } => {
                let user = view.user(name).filter(|user| !user.no_password());
                let hash = user.map(|user| &user.password_hash()[..]);
                self.verify(name, hash, password).await.then_some(name.as_str())?
            }
        };
        Some(Identity {
            name: name.into(),
            auth_revision: view.revision(),
            revision_policy: RevisionPolicy::Pinned,
            login: None,
        })
    }
}

/// Returns whether any role of the user permits the access to `key`.
fn user_may_use(accounts: AccountReader<'_>, user: &User, key: &[u8], writes: bool, recursive: bool) -> bool {
    let mut roles = user.roles.iter().flatten();
    roles.any(|role| accounts.role(role).is_ok_and(|role| role.allows(key, writes, recursive)))
}

/// Returns whether the guest role, which applies to requests without a user, permits the access to `key`. As in etcd,
/// only `key` itself is checked, even for a recursive request. So a guest with permission for a directory can reach all
/// keys below it with a recursive request.
fn guest_may_use(accounts: AccountReader<'_>, key: &[u8], writes: bool) -> bool {
    accounts.role(GUEST).is_ok_and(|role| role.allows(key, writes, false))
}

impl Authorized {
    /// Returns whether the current users and roles still permit a watcher of the v2 tree. As in the v3 API, a watcher
    /// survives a change of the password, and ends if its user is deleted or loses the permission.
    pub fn may_keep_watching(&self, key: &[u8], recursive: bool) -> bool {
        let accounts = AccountReader(self.member());
        if !accounts.enabled() {
            let is_root =
                || matches!(self.principal, Principal::User(_)) && self.check_user(AuthAction::AuthChange).is_ok();
            return !self.reader().access().auth_enabled() || is_root();
        }

        match &self.principal {
            Principal::Unidentified | Principal::Anonymous => guest_may_use(accounts, key, false),
            Principal::V2User(name) => {
                accounts.user(name).is_ok_and(|user| user_may_use(accounts, &user, key, false, recursive))
            }
            Principal::User(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn basic_auth_is_read_as_go_does() {
        let read = |text: &str| parse_basic_auth(text.as_bytes());
        assert_eq!(read("Basic cm9vdDpwOnc="), Some(("root".to_owned(), "p:w".to_owned())));
        assert_eq!(read("bAsIc Og=="), Some((String::new(), String::new())));
        for refused in ["", "Basic", "Basic ", "Basic cm9vdA==", "Bearer cm9vdDpwOnc=", "Basic cm9vdDpwOnc", "Basic *"]
        {
            assert_eq!(read(refused), None, "{refused}");
        }
    }
}
