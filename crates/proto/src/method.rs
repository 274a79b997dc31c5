//! The one table of the client port's methods: path, kind, who may call it, where it is served, the shape of its request, and its
//! routes in the JSON gateway.

use crate::shape::{self, MessageShape};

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

/// Who may call a method while authentication is on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Every caller. Credentials are ignored, since a log-in may carry the token that it replaces.
    Public,
    /// Every caller without a wrong token.
    Anonymous,
    /// A caller who proved a name, also one that no user has: monitoring comes with a certificate.
    Named,
    /// Holders of the role root.
    Root,
    /// The request decides: it names keys, a lease, a user or an action.
    ByRequest,
}

/// A fact about a method that some part of a member or proxy needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Property {
    /// It changes nothing, so a proxy may repeat it at another member.
    ReadOnly,
    /// A learner answers it. etcd's does not answer watches, but they promise no more than what the member has applied.
    Learner,
    /// A member in quarantine answers it, since nothing in the answer comes from the data.
    NoData,
    /// The answer depends on what other clients give up, so a caller that hung up must not get it.
    Waits,
}

macro_rules! methods {
    ($($method:ident $service:literal $name:literal $kind:ident $access:ident [$($property:ident)*] $shape:ident $(at $($route:literal)|+)?;)*) => {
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
            pub fn find_route(route: &str) -> Option<Self> {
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

            /// Who may call it.
            pub fn access(self) -> Access {
                match self { $(Self::$method => Access::$access,)* }
            }

            /// Whether it has a property.
            pub fn has(self, property: Property) -> bool {
                match self { $(Self::$method => [$(Property::$property),*].contains(&property),)* }
            }

            /// What its request nests.
            pub fn shape(self) -> &'static MessageShape {
                match self { $(Self::$method => &shape::$shape,)* }
            }
        }
    };
}

methods! {
    Range "etcdserverpb.KV" "Range" Unary ByRequest [ReadOnly Learner] FLAT at "kv/range";
    Put "etcdserverpb.KV" "Put" Unary ByRequest [] FLAT at "kv/put";
    Txn "etcdserverpb.KV" "Txn" Unary ByRequest [] ETCDSERVERPB_TXNREQUEST at "kv/txn";
    DeleteRange "etcdserverpb.KV" "DeleteRange" Unary ByRequest [] FLAT at "kv/deleterange";
    Compact "etcdserverpb.KV" "Compact" Unary Root [] FLAT at "kv/compaction";
    RangeStream "etcdserverpb.KV" "RangeStream" ServerStream ByRequest [ReadOnly] FLAT;
    Watch "etcdserverpb.Watch" "Watch" BidiStream ByRequest [Learner] ETCDSERVERPB_WATCHREQUEST at "watch";
    LeaseGrant "etcdserverpb.Lease" "LeaseGrant" Unary ByRequest [] FLAT at "lease/grant";
    LeaseRevoke "etcdserverpb.Lease" "LeaseRevoke" Unary ByRequest [] FLAT at "lease/revoke" | "kv/lease/revoke";
    LeaseKeepAlive "etcdserverpb.Lease" "LeaseKeepAlive" BidiStream ByRequest [] FLAT at "lease/keepalive";
    LeaseTimeToLive "etcdserverpb.Lease" "LeaseTimeToLive" Unary ByRequest [ReadOnly] FLAT at "lease/timetolive" | "kv/lease/timetolive";
    LeaseLeases "etcdserverpb.Lease" "LeaseLeases" Unary ByRequest [ReadOnly] FLAT at "lease/leases" | "kv/lease/leases";
    MemberAdd "etcdserverpb.Cluster" "MemberAdd" Unary Root [] FLAT at "cluster/member/add";
    MemberRemove "etcdserverpb.Cluster" "MemberRemove" Unary Root [] FLAT at "cluster/member/remove";
    MemberUpdate "etcdserverpb.Cluster" "MemberUpdate" Unary Root [] FLAT at "cluster/member/update";
    MemberList "etcdserverpb.Cluster" "MemberList" Unary Named [ReadOnly NoData] FLAT at "cluster/member/list";
    MemberPromote "etcdserverpb.Cluster" "MemberPromote" Unary Root [] FLAT at "cluster/member/promote";
    Alarm "etcdserverpb.Maintenance" "Alarm" Unary ByRequest [] FLAT at "maintenance/alarm";
    Status "etcdserverpb.Maintenance" "Status" Unary Named [ReadOnly Learner NoData] FLAT at "maintenance/status";
    Defragment "etcdserverpb.Maintenance" "Defragment" Unary Root [NoData] FLAT at "maintenance/defragment";
    Hash "etcdserverpb.Maintenance" "Hash" Unary Root [ReadOnly] FLAT at "maintenance/hash";
    HashKv "etcdserverpb.Maintenance" "HashKV" Unary Root [ReadOnly] FLAT at "maintenance/hashkv";
    Snapshot "etcdserverpb.Maintenance" "Snapshot" ServerStream Root [ReadOnly Learner] FLAT at "maintenance/snapshot";
    MoveLeader "etcdserverpb.Maintenance" "MoveLeader" Unary Root [NoData] FLAT at "maintenance/transfer-leadership";
    Downgrade "etcdserverpb.Maintenance" "Downgrade" Unary Root [] FLAT at "maintenance/downgrade";
    Backup "quoratepb.Maintenance" "Backup" Unary Root [] FLAT;
    Activity "quoratepb.Maintenance" "Activity" Unary Root [ReadOnly Learner NoData] FLAT at "quorate/activity";
    Kill "quoratepb.Maintenance" "Kill" Unary Root [Learner NoData] FLAT at "quorate/kill";
    Limit "quoratepb.Maintenance" "Limit" Unary Root [] QUORATEPB_LIMITREQUEST at "quorate/limit";
    Usage "quoratepb.Maintenance" "Usage" Unary Root [ReadOnly Learner] FLAT at "quorate/usage";
    History "quoratepb.Maintenance" "History" Unary ByRequest [ReadOnly] FLAT at "quorate/history";
    Browse "quoratepb.Maintenance" "Browse" Unary ByRequest [ReadOnly] FLAT at "quorate/browse";
    MemberAllow "quoratepb.Maintenance" "MemberAllow" Unary Root [] FLAT at "quorate/member/allow";
    AuthEnable "etcdserverpb.Auth" "AuthEnable" Unary Root [] FLAT at "auth/enable";
    AuthDisable "etcdserverpb.Auth" "AuthDisable" Unary Root [] FLAT at "auth/disable";
    AuthStatus "etcdserverpb.Auth" "AuthStatus" Unary Anonymous [ReadOnly] FLAT at "auth/status";
    Authenticate "etcdserverpb.Auth" "Authenticate" Unary Public [] FLAT at "auth/authenticate";
    UserAdd "etcdserverpb.Auth" "UserAdd" Unary Root [] ETCDSERVERPB_AUTHUSERADDREQUEST at "auth/user/add";
    UserGet "etcdserverpb.Auth" "UserGet" Unary ByRequest [ReadOnly] FLAT at "auth/user/get";
    UserList "etcdserverpb.Auth" "UserList" Unary Root [ReadOnly] FLAT at "auth/user/list";
    UserDelete "etcdserverpb.Auth" "UserDelete" Unary Root [] FLAT at "auth/user/delete";
    UserChangePassword "etcdserverpb.Auth" "UserChangePassword" Unary Root [] FLAT at "auth/user/changepw";
    UserGrantRole "etcdserverpb.Auth" "UserGrantRole" Unary Root [] FLAT at "auth/user/grant";
    UserRevokeRole "etcdserverpb.Auth" "UserRevokeRole" Unary Root [] FLAT at "auth/user/revoke";
    RoleAdd "etcdserverpb.Auth" "RoleAdd" Unary Root [] FLAT at "auth/role/add";
    RoleGet "etcdserverpb.Auth" "RoleGet" Unary ByRequest [ReadOnly] FLAT at "auth/role/get";
    RoleList "etcdserverpb.Auth" "RoleList" Unary Root [ReadOnly] FLAT at "auth/role/list";
    RoleDelete "etcdserverpb.Auth" "RoleDelete" Unary Root [] FLAT at "auth/role/delete";
    RoleGrantPermission "etcdserverpb.Auth" "RoleGrantPermission" Unary Root [] ETCDSERVERPB_AUTHROLEGRANTPERMISSIONREQUEST at "auth/role/grant";
    RoleRevokePermission "etcdserverpb.Auth" "RoleRevokePermission" Unary Root [] FLAT at "auth/role/revoke";
    Lock "v3lockpb.Lock" "Lock" Unary ByRequest [Waits] FLAT at "lock/lock";
    Unlock "v3lockpb.Lock" "Unlock" Unary ByRequest [] FLAT at "lock/unlock";
    Campaign "v3electionpb.Election" "Campaign" Unary ByRequest [Waits] FLAT at "election/campaign";
    Proclaim "v3electionpb.Election" "Proclaim" Unary ByRequest [] V3ELECTIONPB_PROCLAIMREQUEST at "election/proclaim";
    Leader "v3electionpb.Election" "Leader" Unary ByRequest [ReadOnly] FLAT at "election/leader";
    Observe "v3electionpb.Election" "Observe" ServerStream ByRequest [ReadOnly] FLAT at "election/observe";
    Resign "v3electionpb.Election" "Resign" Unary ByRequest [] V3ELECTIONPB_RESIGNREQUEST at "election/resign";
    HealthCheck "grpc.health.v1.Health" "Check" Unary Public [ReadOnly NoData] FLAT;
    HealthList "grpc.health.v1.Health" "List" Unary Public [ReadOnly NoData] FLAT;
    HealthWatch "grpc.health.v1.Health" "Watch" ServerStream Public [ReadOnly NoData] FLAT;
}

impl Method {
    /// Whether it keeps a cluster alive, so that it is served also when clients ask for too much.
    pub fn is_vital(self) -> bool {
        !matches!(self.service(), "etcdserverpb.KV" | "etcdserverpb.Watch" | "v3lockpb.Lock" | "v3electionpb.Election")
            && !matches!(self, Self::History | Self::Browse)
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
