//! The JSON file with users and their permissions that `auth apply` and `--quorate-users-file` take.

use quorate_proto::authpb::{Permission, permission::Type};
use quorate_store::auth::ROOT;
use quorate_store::kv::range::prefix_end;
use serde_json::Value;

/// A user, and the role that has the same name.
#[derive(Debug, PartialEq)]
pub struct Account {
    /// The name of the user and of the role.
    pub name: String,
    /// The password in plain text.
    pub password: String,
    /// All permissions of the role.
    pub permissions: Vec<Permission>,
}

/// Parses the `text` of the file at `path`, and gets the password files from `read`. Root comes last, since changing its password
/// revokes the token of a client that applies the file.
pub fn parse(path: &str, text: &str, read: impl Fn(&str) -> Result<String, String>) -> Result<Vec<Account>, String> {
    let document: Value = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let users = document.as_object().filter(|users| users.contains_key(ROOT));
    let users = users.ok_or("expected a JSON object with one entry for each user, and root among them")?;

    let read = |file: &str| read(&password_path(path, file));
    let accounts = users
        .iter()
        .map(|(name, user)| parse_account(name, user, read).map_err(|reason| format!("user {name:?}: {reason}")));
    let mut accounts = accounts.collect::<Result<Vec<_>, _>>()?;
    accounts.sort_by_key(|account| account.name == ROOT);
    Ok(accounts)
}

/// Returns the password that a file with this text holds.
pub fn without_line_end(text: &str) -> &str {
    text.trim_end_matches(['\r', '\n'])
}

/// `{folder}/` at the beginning of a path stands for the directory of the users' file.
fn password_path(users: &str, file: &str) -> String {
    let directory = &users[..users.rfind('/').map_or(0, |slash| slash + 1)];
    file.strip_prefix("{folder}/").map_or_else(|| file.to_owned(), |rest| format!("{directory}{rest}"))
}

fn parse_account(name: &str, user: &Value, read: impl Fn(&str) -> Result<String, String>) -> Result<Account, String> {
    let file = user.get("password-file").and_then(Value::as_str).ok_or("password-file is missing")?;
    let password = without_line_end(&read(file)?).to_owned();
    if name.is_empty() || password.is_empty() {
        return Err("the name or the password is empty".to_owned());
    }
    // UTF-16 without a byte order mark is valid UTF-8, but no command line or variable can hold its zero bytes.
    if password.contains('\0') {
        return Err(format!("{file} has a zero byte; save it as UTF-8"));
    }

    let mut permissions: Vec<Permission> = Vec::new();
    for (field, prefixes) in user.as_object().into_iter().flatten().filter(|(field, _)| *field != "password-file") {
        let allowed = match field.as_str() {
            _ if name == ROOT => return Err("root may do everything, and takes only password-file".to_owned()),
            "read" => Type::Read,
            "write" => Type::Write,
            "readwrite" => Type::Readwrite,
            _ => return Err(format!("unknown field {field:?}: use password-file, read, write or readwrite")),
        };
        let prefixes = prefixes.as_array().and_then(|list| list.iter().map(Value::as_str).collect::<Option<Vec<_>>>());
        for prefix in prefixes.ok_or_else(|| format!("{field} must be a list of prefixes"))? {
            if let Some(meant) = prefix.strip_suffix('*') {
                return Err(format!("{field} takes prefixes, not patterns: write {meant:?} instead of {prefix:?}"));
            }
            let (key, range_end) =
                if prefix.is_empty() { (vec![0], vec![0]) } else { (prefix.into(), prefix_end(prefix.as_bytes())) };
            // A role has one permission for each range.
            match permissions.iter_mut().find(|known| known.key == key && known.range_end == range_end) {
                Some(known) if known.perm_type != i32::from(allowed) => known.perm_type = Type::Readwrite.into(),
                Some(_) => {}
                None => permissions.push(Permission {
                    perm_type: allowed.into(),
                    key: key.into(),
                    range_end: range_end.into(),
                }),
            }
        }
    }
    Ok(Account { name: name.to_owned(), password, permissions })
}
