//! Which function answers a method, and the decoding of its request.

use super::queue::untyped;
use super::{Call, Reply, auth, backup, cluster, downgrade, election, health, kv, lease, lock, maintenance, snapshot};
use bytes::Bytes;
use futures::TryFutureExt;
use quorate_net::grpc::request::decode;
use quorate_net::grpc::status::Status;
use quorate_net::method::{JudgedBy, Kind, Method};
use quorate_proto::Message;
use quorate_proto::quoratepb::command::Operation;

impl Call {
    /// Decodes a request of the call's method.
    pub(super) fn decode<M: Message + Default>(&self, bytes: Bytes) -> Result<M, Status> {
        // The outermost transaction and one level per operation.
        let txn_levels_max = self.surface.backend.limits().txn_operations_max.saturating_add(1);
        let decoded = decode(bytes, self.method.shape(), txn_levels_max);
        if self.method.kind() == Kind::Unary { decoded } else { decoded.map_err(malformed_on_stream) }
    }

    /// Answers the only request of a call.
    pub(super) async fn answer_any(&self, bytes: Bytes) -> Result<Reply, Status> {
        let surface = &self.surface;
        match self.method.judged_by() {
            JudgedBy::Nobody => self.needs_no_judgement(),
            JudgedBy::Method => self.authorize_method().await?,
            JudgedBy::Request => {}
        }
        let message = match self.method {
            Method::HealthCheck => health::check(bytes),
            Method::HealthList => health::list(bytes),
            Method::HealthWatch => return health::watch(self, bytes),
            Method::Range => return kv::range(self, bytes).await,
            Method::Put => return kv::put(self, bytes).await,
            Method::Txn => return kv::txn(self, bytes).await,
            Method::DeleteRange => return kv::delete_range(self, bytes).await,
            Method::RangeStream => return kv::range_stream(self, bytes).await,
            Method::Observe => return election::observe(self, self.decode(bytes)?).await.map_err(untyped),
            Method::Compact => kv::compact(self, self.decode(bytes)?).await,
            Method::LeaseGrant => lease::grant(self, self.decode(bytes)?).await,
            Method::LeaseRevoke => lease::revoke(self, self.decode(bytes)?).await,
            Method::LeaseTimeToLive => lease::time_to_live(self, self.decode(bytes)?).await,
            Method::LeaseLeases => lease::leases(self, self.decode(bytes)?).await,
            Method::MemberList => cluster::member_list(surface, self.decode(bytes)?).await,
            Method::MemberAdd => cluster::member_add(self, self.decode(bytes)?).await,
            Method::MemberRemove => cluster::member_remove(surface, self.decode(bytes)?).await,
            Method::MemberUpdate => cluster::member_update(self, self.decode(bytes)?).await,
            Method::MemberPromote => cluster::member_promote(surface, self.decode(bytes)?).await,
            Method::Alarm => maintenance::alarm(self, self.decode(bytes)?).await,
            Method::Status => maintenance::status(surface, self.decode(bytes.clone())?, self.decode(bytes)?),
            Method::Defragment => maintenance::defragment(surface, self.decode(bytes)?).await,
            Method::Hash => maintenance::hash(surface, self.decode(bytes)?).await,
            Method::HashKv => maintenance::hash_kv(surface, self.decode(bytes)?).await,
            Method::MoveLeader => maintenance::move_leader(surface, self.decode(bytes)?).await,
            Method::Backup => backup::backup(surface, self.decode(bytes)?).await,
            Method::AuthStatus => auth::status(self, self.decode(bytes)?).await,
            Method::Authenticate => auth::authenticate(self, self.decode(bytes)?).await,
            Method::Lock => self.unless_stopped(lock::lock(self, self.decode(bytes)?).map_err(untyped)).await,
            Method::Unlock => lock::unlock(self, self.decode(bytes)?).await.map_err(untyped),
            Method::Campaign => {
                self.unless_stopped(election::campaign(self, self.decode(bytes)?).map_err(untyped)).await
            }
            Method::Proclaim => election::proclaim(self, self.decode(bytes)?).await.map_err(untyped),
            Method::Leader => election::leader(self, self.decode(bytes)?).await.map_err(untyped),
            Method::Resign => election::resign(self, self.decode(bytes)?).await.map_err(untyped),
            Method::Watch | Method::LeaseKeepAlive => unreachable!("answered before this is asked"),
            Method::Snapshot => return snapshot::snapshot(self, self.decode(bytes)?).await,
            Method::Downgrade => downgrade::downgrade(surface, self.decode(bytes)?).await,
            Method::AuthEnable => auth::change(self, Operation::AuthEnable(self.decode(bytes)?)).await,
            Method::AuthDisable => auth::change(self, Operation::AuthDisable(self.decode(bytes)?)).await,
            Method::UserAdd => auth::user_add(self, self.decode(bytes)?).await,
            Method::UserGet => auth::user_get(self, self.decode(bytes)?).await,
            Method::UserList => auth::user_list(self, self.decode(bytes)?).await,
            Method::UserDelete => auth::change(self, Operation::AuthUserDelete(self.decode(bytes)?)).await,
            Method::UserChangePassword => auth::user_change_password(self, self.decode(bytes)?).await,
            Method::UserGrantRole => auth::change(self, Operation::AuthUserGrantRole(self.decode(bytes)?)).await,
            Method::UserRevokeRole => auth::change(self, Operation::AuthUserRevokeRole(self.decode(bytes)?)).await,
            Method::RoleAdd => auth::role_add(self, self.decode(bytes)?).await,
            Method::RoleGet => auth::role_get(self, self.decode(bytes)?).await,
            Method::RoleList => auth::role_list(self, self.decode(bytes)?).await,
            Method::RoleDelete => auth::change(self, Operation::AuthRoleDelete(self.decode(bytes)?)).await,
            Method::RoleGrantPermission => {
                auth::change(self, Operation::AuthRoleGrantPermission(self.decode(bytes)?)).await
            }
            Method::RoleRevokePermission => {
                auth::change(self, Operation::AuthRoleRevokePermission(self.decode(bytes)?)).await
            }
        }?;
        Ok(Reply::Message(message))
    }
}

/// gRPC-Go has other words for what is malformed on a stream.
fn malformed_on_stream(status: Status) -> Status {
    match status.message.strip_prefix("grpc: error unmarshalling request: ") {
        Some(reason) => Status::new(status.code, format!("grpc: failed to unmarshal the received message: {reason}")),
        None => status,
    }
}
