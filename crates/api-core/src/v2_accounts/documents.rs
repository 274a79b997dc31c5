//! Users and roles of the v2 API as documents: reading and writing them as etcd does, changing them, and what they allow.
//!
//! Access that a document does not grant is denied. An empty pattern grants nothing.

use super::json;
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// The role that may do everything, and the user who always holds it.
pub const ROOT: &str = "root";
/// The role of requests without credentials.
pub const GUEST: &str = "guest";

/// A JSON list that may be missing. A missing list and an empty one are written differently.
pub type List = Option<Vec<String>>;

/// The reason why a change is refused: an HTTP status, and a text without the prefix "auth: ".
pub type Refused = (u16, String);

const BAD_REQUEST: u16 = 400;
const CONFLICT: u16 = 409;

/// Patterns for keys: a path, or the beginning of one and `*`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Patterns {
    pub read: List,
    pub write: List,
}

/// A role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    pub name: String,
    pub permissions: Patterns,
    pub grant: Option<Patterns>,
    pub revoke: Option<Patterns>,
}

/// A user; the password is a bcrypt hash once it is stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct User {
    pub name: String,
    pub password: String,
    pub roles: List,
    pub grant: List,
    pub revoke: List,
}

/// The error for a document that is not valid JSON of the expected type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

/// Parses the first JSON value of a text, which must be an object or null. As in Go, trailing text is ignored.
fn object(text: &[u8]) -> Result<Map<String, Value>, Malformed> {
    let text = String::from_utf8_lossy(text);
    match serde_json::Deserializer::from_str(&text).into_iter::<Value>().next() {
        Some(Ok(Value::Object(fields))) => Ok(fields),
        Some(Ok(Value::Null)) => Ok(Map::new()),
        _ => Err(Malformed),
    }
}

/// Looks up a field, ignoring case. A null value counts as missing.
pub fn field<'a>(fields: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    let found = fields.get(name).or_else(|| {
        let same = fields.iter().find(|(own, _)| own.eq_ignore_ascii_case(name));
        same.map(|(_, value)| value)
    });
    found.filter(|value| !value.is_null())
}

fn text(fields: &Map<String, Value>, name: &str) -> Result<String, Malformed> {
    match field(fields, name) {
        None => Ok(String::new()),
        Some(value) => value.as_str().map(str::to_owned).ok_or(Malformed),
    }
}

fn list(fields: &Map<String, Value>, name: &str) -> Result<List, Malformed> {
    let Some(value) = field(fields, name) else { return Ok(None) };
    let entries = value.as_array().ok_or(Malformed)?.iter();
    let texts = entries.map(|entry| match entry {
        Value::String(text) => Ok(text.clone()),
        Value::Null => Ok(String::new()),
        _ => Err(Malformed),
    });
    texts.collect::<Result<_, _>>().map(Some)
}

fn patterns(fields: &Map<String, Value>, name: &str) -> Result<Option<Patterns>, Malformed> {
    let Some(value) = field(fields, name) else { return Ok(None) };
    let Some(kv) = field(value.as_object().ok_or(Malformed)?, "kv") else {
        return Ok(Some(Patterns::default()));
    };
    let kv = kv.as_object().ok_or(Malformed)?;
    Ok(Some(Patterns { read: list(kv, "read")?, write: list(kv, "write")? }))
}

fn list_text(list: &List) -> String {
    list.as_ref().map_or("null".to_owned(), |entries| json::list(entries.iter().map(|entry| json::string(entry))))
}

pub fn is_empty(list: &List) -> bool {
    list.as_ref().is_none_or(Vec::is_empty)
}

fn entries(list: &List) -> impl Iterator<Item = &String> {
    list.iter().flatten()
}

impl Patterns {
    fn all() -> Self {
        let all = Some(vec!["/*".to_owned()]);
        Self { read: all.clone(), write: all }
    }

    pub fn is_empty(&self) -> bool {
        is_empty(&self.read) && is_empty(&self.write)
    }

    fn text(&self) -> String {
        format!(r#"{{"kv":{{"read":{},"write":{}}}}}"#, list_text(&self.read), list_text(&self.write))
    }

    fn granted(&self, more: &Self) -> Result<Self, Refused> {
        let add = |own: &List, more: &List, kind: &str| {
            let mut set: BTreeSet<String> = entries(own).cloned().collect();
            for entry in entries(more) {
                if !set.insert(entry.clone()) {
                    return Err((CONFLICT, format!("Granting duplicate {kind} permission {entry}")));
                }
            }
            Ok(Some(set.into_iter().collect()))
        };
        Ok(Self { read: add(&self.read, &more.read, "read")?, write: add(&self.write, &more.write, "write")? })
    }

    fn revoked(&self, less: &Self) -> Self {
        let take = |own: &List, less: &List| {
            let mut set: BTreeSet<&String> = entries(own).collect();
            set.retain(|own| !entries(less).any(|entry| entry == *own));
            Some(set.into_iter().cloned().collect())
        };
        Self { read: take(&self.read, &less.read), write: take(&self.write, &less.write) }
    }

    fn allow(&self, key: &[u8], write: bool, recursive: bool) -> bool {
        let list = if write { &self.write } else { &self.read };
        entries(list).any(|pattern| match pattern.as_bytes() {
            [beginning @ .., b'*'] => key.starts_with(beginning),
            whole => !recursive && !whole.is_empty() && key == whole,
        })
    }
}

impl Role {
    /// The role that cannot be changed.
    pub fn root() -> Self {
        Self { name: ROOT.to_owned(), permissions: Patterns::all(), ..Self::default() }
    }

    /// Returns the default guest role, which is created when auth is turned on. As in etcd, it may read and write all keys.
    pub fn guest() -> Self {
        Self { name: GUEST.to_owned(), permissions: Patterns::all(), ..Self::default() }
    }

    pub fn read(document: &[u8]) -> Result<Self, Malformed> {
        let fields = object(document)?;
        Ok(Self {
            name: text(&fields, "role")?,
            permissions: patterns(&fields, "permissions")?.unwrap_or_default(),
            grant: patterns(&fields, "grant")?,
            revoke: patterns(&fields, "revoke")?,
        })
    }

    pub fn text(&self) -> String {
        json::object([
            ("role", Some(json::string(&self.name))),
            ("permissions", Some(self.permissions.text())),
            ("grant", self.grant.as_ref().map(Patterns::text)),
            ("revoke", self.revoke.as_ref().map(Patterns::text)),
        ])
    }

    /// Returns this role with the request's grants and revocations applied.
    pub fn merged(&self, request: &Self) -> Result<Self, Refused> {
        if self.name != request.name {
            let text = format!("Merging role with conflicting names: {} {}", self.name, request.name);
            return Err((CONFLICT, text));
        }
        let mut permissions = self.permissions.clone();
        if let Some(more) = &request.grant {
            permissions = permissions.granted(more)?;
        }
        if let Some(less) = &request.revoke {
            permissions = permissions.revoked(less);
        }
        let merged = Self { name: self.name.clone(), permissions, grant: None, revoke: None };
        if merged == *self {
            return Err((BAD_REQUEST, "Role not updated. Use grant/revoke to update the role.".to_owned()));
        }
        Ok(merged)
    }

    /// Returns whether the role may read or write a key or, with `recursive`, all keys below it.
    pub fn allows(&self, key: &[u8], write: bool, recursive: bool) -> bool {
        self.name == ROOT || self.permissions.allow(key, write, recursive)
    }
}

impl User {
    pub fn read(document: &[u8]) -> Result<Self, Malformed> {
        let fields = object(document)?;
        Ok(Self {
            name: text(&fields, "user")?,
            password: text(&fields, "password")?,
            roles: list(&fields, "roles")?,
            grant: list(&fields, "grant")?,
            revoke: list(&fields, "revoke")?,
        })
    }

    /// Returns the user as JSON. Only the stored form includes the password hash.
    pub fn text(&self, with_password: bool) -> String {
        // An empty list is left out.
        let filled = |list: &List| (!is_empty(list)).then(|| list_text(list));
        json::object([
            ("user", Some(json::string(&self.name))),
            ("password", (with_password && !self.password.is_empty()).then(|| json::string(&self.password))),
            ("roles", Some(list_text(&self.roles))),
            ("grant", filled(&self.grant)),
            ("revoke", filled(&self.revoke)),
        ])
    }

    pub fn has_role(&self, role: &str) -> bool {
        entries(&self.roles).any(|own| own == role)
    }

    /// Adds the role root if this is the user root, which always has that role.
    pub fn with_root_role(mut self) -> Self {
        if self.name == ROOT && !self.has_role(ROOT) {
            self.roles.get_or_insert_default().push(ROOT.to_owned());
        }
        self
    }

    /// Returns this user with the request's grants and revocations applied, and with `hash` as its new password, if given.
    pub fn merged(&self, request: &Self, hash: Option<&str>) -> Result<Self, Refused> {
        let Self { name, .. } = request;
        if self.name != *name {
            let text = format!("Merging user data with conflicting usernames: {} {name}", self.name);
            return Err((CONFLICT, text));
        }
        let mut roles: BTreeSet<&String> = entries(&self.roles).collect();
        for role in entries(&request.grant) {
            if !roles.insert(role) {
                return Err((CONFLICT, format!("Granting duplicate role {role} for user {name}")));
            }
        }
        for role in entries(&request.revoke) {
            if !roles.remove(role) {
                return Err((CONFLICT, format!("Revoking ungranted role {role} for user {name}")));
            }
        }
        let merged = Self {
            name: name.clone(),
            password: hash.unwrap_or(&self.password).to_owned(),
            roles: Some(roles.into_iter().cloned().collect()),
            grant: None,
            revoke: None,
        };
        if merged == *self {
            return Err((BAD_REQUEST, "User not updated. Use grant/revoke/password to update the user.".to_owned()));
        }
        Ok(merged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_read_and_written_as_go_does() {
        let role = Role::read(br#"{"ROLE":"a<b","permissions":{"kv":{"read":["/x*"]}},"grant":{}} trailing"#).unwrap();
        let want = r#"{"role":"a\u003cb","permissions":{"kv":{"read":["/x*"],"write":null}},"grant":{"kv":{"read":null,"write":null}}}"#;
        assert_eq!(role.text(), want);
        for refused in [&b""[..], b"[]", b"x", br#"{"role":1}"#, br#"{"permissions":[]}"#, b"{"] {
            assert_eq!(Role::read(refused), Err(Malformed), "{refused:?}");
        }
        assert_eq!(Role::read(b"null"), Ok(Role::default()));
        let user = User { password: "hash".to_owned(), ..User::read(br#"{"user":"u","roles":[]}"#).unwrap() };
        let (stored, shown) = (user.text(true).into_bytes(), user.text(false).into_bytes());
        assert_eq!(stored, br#"{"user":"u","password":"hash","roles":[]}"#);
        assert_eq!(shown, br#"{"user":"u","roles":[]}"#);
        assert_eq!(User::read(&stored), Ok(user));
    }

    #[test]
    fn only_what_is_granted_is_allowed() {
        let role =
            Role::read(br#"{"role":"r","permissions":{"kv":{"read":["/a","/b*",""],"write":["/c/*"]}}}"#).unwrap();
        let cases: [(&[u8], bool, bool, bool); 10] = [
            (b"/a", false, false, true),
            (b"/a", false, true, false),
            (b"/a/x", false, false, false),
            (b"/a", true, false, false),
            (b"/bcd", false, true, true),
            (b"/c/d", true, false, true),
            (b"/c", true, false, false),
            (b"/c/d", false, false, false),
            (b"", false, false, false),
            (b"/*", false, false, false),
        ];
        for (key, write, recursive, want) in cases {
            assert_eq!(role.allows(key, write, recursive), want, "{key:?} {write} {recursive}");
        }
        assert!(Role::root().allows(b"", true, true) && Role::guest().allows(b"/x", true, true));
    }

    #[test]
    fn grants_are_sorted_and_duplicates_are_refused() {
        let role = Role::read(br#"{"role":"r"}"#).unwrap();
        let request = |text: &str| Role::read(text.as_bytes()).unwrap();
        let grant = request(r#"{"role":"r","grant":{"kv":{"read":["/b","/a"]}}}"#);
        let merged = role.merged(&grant).unwrap();
        assert_eq!(merged.text(), r#"{"role":"r","permissions":{"kv":{"read":["/a","/b"],"write":[]}}}"#);
        assert_eq!(merged.merged(&grant).unwrap_err(), (409, "Granting duplicate read permission /b".to_owned()));
        let revoke = request(r#"{"role":"r","revoke":{"kv":{"read":["/a","/none"]}}}"#);
        assert_eq!(merged.merged(&revoke).unwrap().permissions.read, Some(vec!["/b".to_owned()]));
        let nothing = request(r#"{"role":"r","revoke":{"kv":{"write":["/none"]}}}"#);
        assert_eq!(merged.merged(&nothing).unwrap_err().0, 400);
    }

    #[test]
    fn users_are_merged_and_root_is_root() {
        let user = User::read(br#"{"user":"u","password":"h"}"#).unwrap();
        let request = |text: &str| User::read(text.as_bytes()).unwrap();
        let merged = user.merged(&request(r#"{"user":"u","grant":["b","a"]}"#), None).unwrap();
        assert_eq!(merged.roles, Some(vec!["a".to_owned(), "b".to_owned()]));
        assert_eq!(merged.merged(&request(r#"{"user":"u","grant":["a"]}"#), None).unwrap_err().0, 409);
        assert_eq!(merged.merged(&request(r#"{"user":"u","revoke":["c"]}"#), None).unwrap_err().0, 409);
        assert_eq!(merged.merged(&request(r#"{"user":"u"}"#), None).unwrap_err().0, 400);
        assert_eq!(merged.merged(&request(r#"{"user":"u"}"#), Some("i")).unwrap().password, "i");
        let root = User { name: ROOT.to_owned(), ..User::default() };
        assert!(root.with_root_role().has_role(ROOT) && !user.with_root_role().has_role(ROOT));
    }
}
