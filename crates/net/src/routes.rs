//! Which path of the JSON gateway is which method, and what a path means.

use crate::method::Method;
use quorate_text::percent::percent_decode;
use std::borrow::Cow;

/// What etcd's older clients put in front of the paths instead of [`ROOT`].
const ROOT_BETA: &str = "/v3beta/";

/// Where all paths begin.
pub const ROOT: &str = "/v3/";

/// The method of a path; all are asked by POST.
pub fn find(path: &str) -> Option<Method> {
    Some(match path.strip_prefix(ROOT)? {
        "kv/range" => Method::Range,
        "kv/put" => Method::Put,
        "kv/deleterange" => Method::DeleteRange,
        "kv/txn" => Method::Txn,
        "kv/compaction" => Method::Compact,
        "watch" => Method::Watch,
        "lease/grant" => Method::LeaseGrant,
        "lease/revoke" | "kv/lease/revoke" => Method::LeaseRevoke,
        "lease/keepalive" => Method::LeaseKeepAlive,
        "lease/timetolive" | "kv/lease/timetolive" => Method::LeaseTimeToLive,
        "lease/leases" | "kv/lease/leases" => Method::LeaseLeases,
        "cluster/member/add" => Method::MemberAdd,
        "cluster/member/remove" => Method::MemberRemove,
        "cluster/member/update" => Method::MemberUpdate,
        "cluster/member/list" => Method::MemberList,
        "cluster/member/promote" => Method::MemberPromote,
        "maintenance/alarm" => Method::Alarm,
        "maintenance/status" => Method::Status,
        "maintenance/defragment" => Method::Defragment,
        "maintenance/hash" => Method::Hash,
        "maintenance/hashkv" => Method::HashKv,
        "maintenance/snapshot" => Method::Snapshot,
        "maintenance/transfer-leadership" => Method::MoveLeader,
        "maintenance/downgrade" => Method::Downgrade,
        "auth/enable" => Method::AuthEnable,
        "auth/disable" => Method::AuthDisable,
        "auth/status" => Method::AuthStatus,
        "auth/authenticate" => Method::Authenticate,
        "auth/user/add" => Method::UserAdd,
        "auth/user/get" => Method::UserGet,
        "auth/user/list" => Method::UserList,
        "auth/user/delete" => Method::UserDelete,
        "auth/user/changepw" => Method::UserChangePassword,
        "auth/user/grant" => Method::UserGrantRole,
        "auth/user/revoke" => Method::UserRevokeRole,
        "auth/role/add" => Method::RoleAdd,
        "auth/role/get" => Method::RoleGet,
        "auth/role/list" => Method::RoleList,
        "auth/role/delete" => Method::RoleDelete,
        "auth/role/grant" => Method::RoleGrantPermission,
        "auth/role/revoke" => Method::RoleRevokePermission,
        "lock/lock" => Method::Lock,
        "lock/unlock" => Method::Unlock,
        "election/campaign" => Method::Campaign,
        "election/proclaim" => Method::Proclaim,
        "election/leader" => Method::Leader,
        "election/observe" => Method::Observe,
        "election/resign" => Method::Resign,
        _ => return None,
    })
}

/// A request's path as it is meant.
pub fn asked_path(path: &str) -> Cow<'_, str> {
    let path = decoded(path);
    match path.strip_prefix(ROOT_BETA) {
        Some(rest) => Cow::Owned(format!("{ROOT}{rest}")),
        None => path,
    }
}

/// Undoes percent-encoding. A path that is wrongly encoded stays as it is, and nobody serves it.
fn decoded(path: &str) -> Cow<'_, str> {
    percent_decode(path.as_bytes()).decode_utf8().unwrap_or(Cow::Borrowed(path))
}

/// Whether the answer to a request for `path` depends on what other clients give up.
pub fn waits_for_others(path: &str) -> bool {
    find(&asked_path(path)).is_some_and(Method::waits_for_others)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::descriptor;

    #[test]
    fn paths_are_found_as_they_are_written() {
        assert_eq!(find("/v3/kv/range"), Some(Method::Range));
        assert_eq!(find("/v3/kv/lease/leases"), Some(Method::LeaseLeases));
        for path in ["/v3/kv/range/", "/v3/", "/v3", "/v3/kv", "/kv/range", "/v3/kv/rangestream", "/V3/kv/range"] {
            assert_eq!(find(path), None, "{path}");
        }
    }

    #[test]
    fn every_method_of_etcds_own_has_its_messages() {
        for method in Method::ALL {
            let path = format!("/{}/{}", method.service(), method.name());
            assert_eq!(
                descriptor::method(&path).is_some(),
                !matches!(method.service(), "grpc.health.v1.Health" | "quoratepb.Maintenance"),
                "{path}"
            );
        }
    }

    #[test]
    fn paths_are_decoded() {
        for (path, text) in [("/a", "/a"), ("/%61%2fb", "/a/b"), ("/%", "/%"), ("/%zz%4", "/%zz%4"), ("/%ff", "/%ff")] {
            assert_eq!(decoded(path), text);
        }
    }
}
