//! Every method of the client port: path, kind, the shape of its request, and its routes in the JSON gateway.

use crate::shares::Need;
use quorate_proto::shape::{self, MessageShape};

/// Who sends how many messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// One request, one answer.
    Unary,
    /// One request, a stream of answers.
    ServerStream,
    /// Streams both ways.
    BidiStream,
}

impl Kind {
    /// The name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unary => "unary",
            Self::ServerStream => "server_stream",
            Self::BidiStream => "bidi_stream",
        }
    }
}

/// What decides whether a client may call a method, while auth is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JudgedBy {
    /// Everybody may, with whatever credentials: it is how one becomes somebody, or tells nothing.
    Nobody,
    /// The method alone: it is judged before its request is looked at.
    Method,
    /// What is asked for: the service says what that is.
    Request,
}

macro_rules! methods {
    ($($method:ident $service:literal $name:literal $kind:ident $judged_by:ident $shape:ident $(at $($route:literal)|+)?;)*) => {
        /// A method; named by its own name, with its service in front where two services share it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Method { $($method,)* }

        impl Method {
            /// All methods, by their number.
            pub const ALL: &[Self] = &[$(Self::$method,)*];

            /// The method of a path.
            pub fn find(path: &str) -> Option<Self> {
                match path {
                    $(concat!("/", $service, "/", $name) => Some(Self::$method),)*
                    _ => None,
                }
            }

            /// The method of a route of the JSON gateway, which is a path without `/v3/`.
            pub(crate) fn find_route(route: &str) -> Option<Self> {
                match route {
                    $($($($route)|+ => Some(Self::$method),)?)*
                    _ => None,
                }
            }

            /// The path.
            pub fn path(self) -> &'static str {
                match self { $(Self::$method => concat!("/", $service, "/", $name),)* }
            }

            /// The service's full name.
            pub fn service(self) -> &'static str {
                match self { $(Self::$method => $service,)* }
            }

            /// The method's name within its service.
            pub fn name(self) -> &'static str {
                match self { $(Self::$method => $name,)* }
            }

            /// Who sends how many messages.
            pub fn kind(self) -> Kind {
                match self { $(Self::$method => Kind::$kind,)* }
            }

            /// What decides whether a client may call it.
            pub fn judged_by(self) -> JudgedBy {
                match self { $(Self::$method => JudgedBy::$judged_by,)* }
            }

            /// What its request nests.
            pub fn shape(self) -> &'static MessageShape {
                match self { $(Self::$method => &shape::$shape,)* }
            }
        }
    };
}

methods! {
    Range "etcdserverpb.KV" "Range" Unary Request FLAT at "kv/range";
    Put "etcdserverpb.KV" "Put" Unary Request FLAT at "kv/put";
    Txn "etcdserverpb.KV" "Txn" Unary Request ETCDSERVERPB_TXNREQUEST at "kv/txn";
    DeleteRange "etcdserverpb.KV" "DeleteRange" Unary Request FLAT at "kv/deleterange";
    Compact "etcdserverpb.KV" "Compact" Unary Request FLAT at "kv/compaction";
    RangeStream "etcdserverpb.KV" "RangeStream" ServerStream Request FLAT;
    Watch "etcdserverpb.Watch" "Watch" BidiStream Request ETCDSERVERPB_WATCHREQUEST at "watch";
    LeaseGrant "etcdserverpb.Lease" "LeaseGrant" Unary Request FLAT at "lease/grant";
    LeaseRevoke "etcdserverpb.Lease" "LeaseRevoke" Unary Request FLAT at "lease/revoke" | "kv/lease/revoke";
    LeaseKeepAlive "etcdserverpb.Lease" "LeaseKeepAlive" BidiStream Request FLAT at "lease/keepalive";
    LeaseTimeToLive "etcdserverpb.Lease" "LeaseTimeToLive" Unary Request FLAT at "lease/timetolive" | "kv/lease/timetolive";
    LeaseLeases "etcdserverpb.Lease" "LeaseLeases" Unary Request FLAT at "lease/leases" | "kv/lease/leases";
    MemberAdd "etcdserverpb.Cluster" "MemberAdd" Unary Request FLAT at "cluster/member/add";
    MemberRemove "etcdserverpb.Cluster" "MemberRemove" Unary Method FLAT at "cluster/member/remove";
    MemberUpdate "etcdserverpb.Cluster" "MemberUpdate" Unary Request FLAT at "cluster/member/update";
    MemberList "etcdserverpb.Cluster" "MemberList" Unary Method FLAT at "cluster/member/list";
    MemberPromote "etcdserverpb.Cluster" "MemberPromote" Unary Method FLAT at "cluster/member/promote";
    Alarm "etcdserverpb.Maintenance" "Alarm" Unary Request FLAT at "maintenance/alarm";
    Status "etcdserverpb.Maintenance" "Status" Unary Method FLAT at "maintenance/status";
    Defragment "etcdserverpb.Maintenance" "Defragment" Unary Method FLAT at "maintenance/defragment";
    Hash "etcdserverpb.Maintenance" "Hash" Unary Method FLAT at "maintenance/hash";
    HashKv "etcdserverpb.Maintenance" "HashKV" Unary Method FLAT at "maintenance/hashkv";
    Snapshot "etcdserverpb.Maintenance" "Snapshot" ServerStream Method FLAT at "maintenance/snapshot";
    MoveLeader "etcdserverpb.Maintenance" "MoveLeader" Unary Method FLAT at "maintenance/transfer-leadership";
    Downgrade "etcdserverpb.Maintenance" "Downgrade" Unary Method FLAT at "maintenance/downgrade";
    Backup "quoratepb.Maintenance" "Backup" Unary Method FLAT;
    AuthEnable "etcdserverpb.Auth" "AuthEnable" Unary Request FLAT at "auth/enable";
    AuthDisable "etcdserverpb.Auth" "AuthDisable" Unary Request FLAT at "auth/disable";
    AuthStatus "etcdserverpb.Auth" "AuthStatus" Unary Request FLAT at "auth/status";
    Authenticate "etcdserverpb.Auth" "Authenticate" Unary Nobody FLAT at "auth/authenticate";
    UserAdd "etcdserverpb.Auth" "UserAdd" Unary Request ETCDSERVERPB_AUTHUSERADDREQUEST at "auth/user/add";
    UserGet "etcdserverpb.Auth" "UserGet" Unary Request FLAT at "auth/user/get";
    UserList "etcdserverpb.Auth" "UserList" Unary Request FLAT at "auth/user/list";
    UserDelete "etcdserverpb.Auth" "UserDelete" Unary Request FLAT at "auth/user/delete";
    UserChangePassword "etcdserverpb.Auth" "UserChangePassword" Unary Request FLAT at "auth/user/changepw";
    UserGrantRole "etcdserverpb.Auth" "UserGrantRole" Unary Request FLAT at "auth/user/grant";
    UserRevokeRole "etcdserverpb.Auth" "UserRevokeRole" Unary Request FLAT at "auth/user/revoke";
    RoleAdd "etcdserverpb.Auth" "RoleAdd" Unary Request FLAT at "auth/role/add";
    RoleGet "etcdserverpb.Auth" "RoleGet" Unary Request FLAT at "auth/role/get";
    RoleList "etcdserverpb.Auth" "RoleList" Unary Request FLAT at "auth/role/list";
    RoleDelete "etcdserverpb.Auth" "RoleDelete" Unary Request FLAT at "auth/role/delete";
    RoleGrantPermission "etcdserverpb.Auth" "RoleGrantPermission" Unary Request ETCDSERVERPB_AUTHROLEGRANTPERMISSIONREQUEST at "auth/role/grant";
    RoleRevokePermission "etcdserverpb.Auth" "RoleRevokePermission" Unary Request FLAT at "auth/role/revoke";
    Lock "v3lockpb.Lock" "Lock" Unary Request FLAT at "lock/lock";
    Unlock "v3lockpb.Lock" "Unlock" Unary Request FLAT at "lock/unlock";
    Campaign "v3electionpb.Election" "Campaign" Unary Request FLAT at "election/campaign";
    Proclaim "v3electionpb.Election" "Proclaim" Unary Request V3ELECTIONPB_PROCLAIMREQUEST at "election/proclaim";
    Leader "v3electionpb.Election" "Leader" Unary Request FLAT at "election/leader";
    Observe "v3electionpb.Election" "Observe" ServerStream Request FLAT at "election/observe";
    Resign "v3electionpb.Election" "Resign" Unary Request V3ELECTIONPB_RESIGNREQUEST at "election/resign";
    HealthCheck "grpc.health.v1.Health" "Check" Unary Nobody FLAT;
    HealthList "grpc.health.v1.Health" "List" Unary Nobody FLAT;
    HealthWatch "grpc.health.v1.Health" "Watch" ServerStream Nobody FLAT;
}

impl Method {
    /// How much depends on it: what keeps a cluster alive is called also when clients ask for too much.
    pub fn need(self) -> Need {
        match self.service() {
            "etcdserverpb.KV" | "etcdserverpb.Watch" | "v3lockpb.Lock" | "v3electionpb.Election" => Need::Ordinary,
            _ => Need::Vital,
        }
    }

    /// Whether the answer depends on what other clients give up: who has hung up meanwhile must not get it.
    pub fn waits_for_others(self) -> bool {
        matches!(self, Self::Lock | Self::Campaign)
    }

    /// What etcd calls the work of such a call in its traces; it names no more than these.
    pub fn operation(self) -> Option<&'static str> {
        Some(match self {
            Self::Range => "range",
            Self::RangeStream => "range_streaming",
            Self::Put => "put",
            Self::DeleteRange => "delete_range",
            Self::Txn => "txn",
            Self::Compact => "compact",
            Self::LeaseGrant => "lease_grant",
            Self::LeaseRevoke => "lease_revoke",
            _ => return None,
        })
    }
}

/// Whether a service of this name is served.
pub fn service_exists(service: &str) -> bool {
    // Asked for every path, and most are no service's: those have a dot.
    service.contains('.') && Method::ALL.iter().any(|method| method.service() == service)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::descriptor::{FieldKind, method as method_of};

    #[test]
    fn every_method_is_found_by_its_path() {
        for (number, &method) in Method::ALL.iter().enumerate() {
            assert_eq!(method as usize, number);
            assert_eq!(Method::find(&format!("/{}/{}", method.service(), method.name())), Some(method));
        }
        for path in
            ["", "/", "/etcdserverpb.KV/", "/etcdserverpb.KV/put", "etcdserverpb.KV/Put", "/etcdserverpb.KV/Put/"]
        {
            assert_eq!(Method::find(path), None, "{path}");
        }
        for method in Method::ALL {
            let Some((request, _)) = method_of(method.path()) else { continue };
            let nests = request.fields.iter().any(|field| matches!(field.kind, FieldKind::Message(_)));
            assert_eq!(method.shape().full_name, if nests { request.full_name } else { "" }, "{method:?}");
        }
        assert!(service_exists("v3lockpb.Lock"));
        assert!(!service_exists("v3lockpb"));
    }
}
