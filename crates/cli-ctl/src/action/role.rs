//! `role`: add, delete, get, list, grant-permission, revoke-permission.
//!
//! Granting and revoking parse a range with the same function, so the same arguments revoke what they granted.

use quorate_proto::authpb::{Permission, permission::Type};
use quorate_proto::etcdserverpb as pb;

use crate::invocation::Invocation;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::{Printable, simple};
use quorate_go_compat::flags::Values;
use quorate_go_compat::word;
use quorate_store::kv::range::prefix_end;

const ONE_RANGE: &str = "a permission has one key or one range, and the first key of a range cannot be empty";

/// `role add`
pub(crate) async fn add(mut invocation: Invocation) -> Result<(), Failure> {
    let [role] = invocation.exact_arguments("role add command requires role name as its argument")?;
    let (reply, printer) =
        invocation.send_auth_request(&[&role], pb::AuthRoleAddRequest { name: role.clone() }).await?;
    printer.print(Printable::Done(reply.header, &format!("Role {role} created")))
}

/// `role delete`
pub(crate) async fn delete(mut invocation: Invocation) -> Result<(), Failure> {
    let [role] = invocation.exact_arguments("role delete command requires role name as its argument")?;
    let (reply, printer) =
        invocation.send_auth_request(&[&role], pb::AuthRoleDeleteRequest { role: role.clone() }).await?;
    printer.print(Printable::Done(reply.header, &format!("Role {role} deleted")))
}

/// `role get`
pub(crate) async fn get(mut invocation: Invocation) -> Result<(), Failure> {
    let [role] = invocation.exact_arguments("role get command requires role name as its argument")?;
    let (reply, printer) =
        invocation.send_auth_request(&[&role], pb::AuthRoleGetRequest { role: role.clone() }).await?;
    printer.print(Printable::RoleGet { role: &role, reply: &reply })
}

/// `role list`
pub(crate) async fn list(mut invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.exact_arguments("role list command requires no arguments")?;
    let (reply, printer) = invocation.send_auth_request(&[], pb::AuthRoleListRequest {}).await?;
    printer.print(Printable::RoleList(&reply))
}

/// `role grant-permission`
pub(crate) async fn grant(mut invocation: Invocation) -> Result<(), Failure> {
    let [role, kind, key, range_end @ ..] = invocation.words() else {
        let message = "role grant command requires role name, permission type, and key [endkey] as its argument";
        return Err(Failure::arguments(message));
    };
    let allowed = match kind.to_uppercase().as_str() {
        "READ" => Type::Read,
        "WRITE" => Type::Write,
        "READWRITE" => Type::Readwrite,
        _ => return Err(Failure::arguments(format!("invalid permission type: {kind}"))),
    };
    invocation.refuse_words_after(if key.is_empty() { 3 } else { 4 }, ONE_RANGE)?;
    let (key, range_end) = range(&invocation.values, key, range_end.first())?;
    let permission = Permission { perm_type: allowed.into(), key: key.into(), range_end: range_end.into() };
    let role = role.clone();
    let request = pb::AuthRoleGrantPermissionRequest { name: role.clone(), perm: Some(permission) };
    let (reply, printer) = invocation.send_auth_request(&[&role], request).await?;
    printer.print(Printable::Done(reply.header, &format!("Role {role} updated")))
}

/// `role revoke-permission`
pub(crate) async fn revoke(mut invocation: Invocation) -> Result<(), Failure> {
    let [role, key, range_end @ ..] = invocation.words() else {
        let message = "role revoke-permission command requires role name and key [endkey] as its argument";
        return Err(Failure::arguments(message));
    };
    invocation.refuse_words_after(if key.is_empty() { 2 } else { 3 }, ONE_RANGE)?;
    let (first, range_end) = range(&invocation.values, key, range_end.first())?;
    let what = match &range_end[..] {
        b"" => format!("key {key}"),
        end => format!("range {}", word::from_bytes(&simple::range(&word::bytes(key), end))),
    };
    let role = role.clone();
    let request =
        pb::AuthRoleRevokePermissionRequest { role: role.clone(), key: first.into(), range_end: range_end.into() };
    let (reply, printer) = invocation.send_auth_request(&[&role], request).await?;
    printer.print(Printable::Done(reply.header, &format!("Permission of {what} is revoked from role {role}")))
}

/// Reads the range of a permission. No key at all stands for the lowest key.
fn range(values: &Values, key: &str, range_end: Option<&String>) -> Result<(Vec<u8>, Vec<u8>), Failure> {
    let (prefix, from_key) = (values.is_set("prefix"), values.is_set("from-key"));
    // Like etcdctl, this ignores a range end after an empty key. Only the flags can set one then.
    let range_end = range_end.filter(|_| !key.is_empty());
    if range_end.is_some() && (prefix || from_key) {
        let flag = if prefix { "--prefix" } else { "--from-key" };
        return Err(Failure::arguments(format!("unexpected endkey argument with {flag} flag")));
    }
    if prefix && from_key {
        return Err(Failure::arguments("--from-key and --prefix flags are mutually exclusive"));
    }
    let range_end = match range_end {
        Some(range_end) => word::bytes(range_end),
        None if from_key || (prefix && key.is_empty()) => b"\0".to_vec(),
        None if prefix => prefix_end(&word::bytes(key)),
        None => Vec::new(),
    };
    let key = if key.is_empty() { b"\0".to_vec() } else { word::bytes(key) };
    Ok((key, range_end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_go_compat::flags::{Flag, Kind};

    static FLAGS: [Flag; 2] = [Flag::new("prefix", Kind::Bool, ""), Flag::new("from-key", Kind::Bool, "")];

    fn read(line: &str) -> Result<(Vec<u8>, Vec<u8>), Failure> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let values = Values::read(&[&FLAGS[0], &FLAGS[1]], &words).expect("readable flags");
        let key = values.words.first().cloned().unwrap_or_default();
        range(&values, &key, values.words.get(1))
    }

    #[test]
    fn ranges_of_permissions() {
        let is = |key: &[u8], range_end: &[u8]| Ok((key.to_vec(), range_end.to_vec()));
        assert_eq!(read("k"), is(b"k", b""));
        assert_eq!(read("k z"), is(b"k", b"z"));
        assert_eq!(read("pre --prefix"), is(b"pre", b"prf"));
        assert_eq!(read("q --from-key"), is(b"q", b"\0"));
        assert_eq!(read("--prefix"), is(b"\0", b"\0"));
        assert_eq!(read(""), is(b"\0", b""));
        let mutual = "--from-key and --prefix flags are mutually exclusive";
        assert_eq!(read("a --prefix --from-key"), Err(Failure::arguments(mutual)));
        let plain = Values::read(&[&FLAGS[0], &FLAGS[1]], &[]).expect("no flags");
        assert_eq!(range(&plain, "", Some(&"b".to_owned())), is(b"\0", b""));
        let unexpected = "unexpected endkey argument with --prefix flag";
        assert_eq!(read("a b --prefix"), Err(Failure::arguments(unexpected)));
    }
}
