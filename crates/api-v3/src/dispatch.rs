//! Takes a request message to its handler: decodes it, validates it, authorizes it, and calls the handler.

use super::errors::{adapt_decode_error, adapt_error};
use super::validate::{IncomingRequest, RequestMessage};
use super::{
    auth, backup, cluster, downgrade, election, health, inspect, kv, lease, lock, maintenance, operator, snapshot,
};
use bytes::Bytes;
use quorate_api_core::{Authorized, Freshness, Reply, Request};
use quorate_net::grpc::decoding::{decoded_bytes, reserve_decoding};
use quorate_net::grpc::request::decode_checked;
use quorate_net::grpc::status::Status;
use quorate_proto::method::Method;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::AuthAction;
use std::sync::Arc;

/// Decodes, validates and authorizes the only message of a call.
pub(super) async fn decode_and_authorize<M: RequestMessage>(
    request: &Arc<Request>,
    method: Method,
    bytes: Bytes,
) -> Result<(Authorized, M), Status> {
    let incoming = IncomingRequest { request, method, bytes: bytes.len() };
    let decoded_bytes = decoded_bytes(method, &bytes, request.api().txn_levels_max());
    if let Some(decoded_bytes) = decoded_bytes.map_err(|status| adapt_decode_error(method, status))? {
        request.hold_memory(reserve_decoding(&request.origin().connection, decoded_bytes).await?);
    }
    let message: M = decode_checked(bytes).map_err(|status| adapt_decode_error(method, status))?;

    let (action, freshness) = message.validate(&incoming).map_err(|status| adapt_error(method, status))?;
    request.note_action(action);
    let call = match request.try_authorize_fast(action, freshness) {
        Some(call) => call,
        None => request.authorize(action, freshness).await.map_err(|status| adapt_error(method, status))?,
    };
    let waiting = match call.admit_owned(action) {
        Ok(call) => return Ok((call, message)),
        Err(waiting) => waiting,
    };
    Ok((waiting.await?, message))
}

/// Decodes, validates and authorizes the only message of a call, and runs the handler of its method.
pub(super) async fn handle(request: &Arc<Request>, method: Method, bytes: Bytes) -> Result<Reply, Status> {
    // The handler's parameter type determines the message type that `decode_and_authorize` decodes.
    macro_rules! handle {
        (|$call:ident, $message:ident| $handler:expr) => {{
            let (call, $message) = decode_and_authorize(request, method, bytes.clone()).await?;
            let $call = &call;
            $handler.map(Reply::from).map_err(|status| adapt_error(method, status))
        }};
        (change $operation:path) => {
            handle!(|call, message| auth::change(call, $operation(message)).await)
        };
        ($handler:path) => {
            handle!(|call, message| $handler(call, message).await)
        };
    }

    match method {
        Method::Range => handle!(|call, range| kv::range(call, &range).await),
        Method::RangeStream => handle!(kv::range_stream),
        Method::Put => handle!(kv::put),
        Method::Txn => handle!(kv::txn),
        Method::DeleteRange => handle!(kv::delete_range),
        Method::Compact => handle!(kv::compact),
        Method::Watch | Method::LeaseKeepAlive => unreachable!("streams are answered when they are opened"),

        Method::LeaseGrant => handle!(lease::grant),
        Method::LeaseRevoke => handle!(lease::revoke),
        Method::LeaseTimeToLive => handle!(lease::time_to_live),
        Method::LeaseLeases => handle!(lease::leases),

        Method::MemberList => handle!(cluster::member_list),
        Method::MemberAdd => handle!(cluster::member_add),
        Method::MemberAllow => handle!(cluster::member_allow),
        Method::MemberRemove => handle!(cluster::member_remove),
        Method::MemberUpdate => handle!(cluster::member_update),
        Method::MemberPromote => handle!(cluster::member_promote),

        Method::Alarm => handle!(maintenance::alarm),
        Method::Status => handle!(|call, message| maintenance::status(call, decode_checked(bytes)?, message).await),
        Method::Defragment => handle!(maintenance::defragment),
        Method::Hash => handle!(maintenance::hash),
        Method::HashKv => handle!(maintenance::hash_kv),
        Method::MoveLeader => handle!(maintenance::move_leader),
        Method::Snapshot => handle!(snapshot::snapshot),
        Method::Downgrade => handle!(downgrade::downgrade),
        Method::Backup => handle!(backup::backup),
        Method::Activity => handle!(|call, message| Ok::<_, Status>(operator::activity(call, message))),
        Method::Kill => handle!(|call, message| operator::kill(call, &message)),
        Method::Limit => handle!(operator::limit),
        Method::Usage => handle!(inspect::usage),
        Method::History => handle!(inspect::history),
        Method::Browse => handle!(inspect::browse),

        Method::AuthEnable => handle!(auth::enable),
        Method::AuthDisable => handle!(change Operation::AuthDisable),
        Method::AuthStatus => handle!(|call, message| auth::status(call, message)),
        Method::Authenticate => handle!(auth::authenticate),
        Method::UserAdd => handle!(auth::user_add),
        Method::UserGet => handle!(|call, message| auth::user_get(call, &message)),
        Method::UserList => handle!(|call, message| auth::user_list(call, message)),
        Method::UserDelete => handle!(change Operation::AuthUserDelete),
        Method::UserChangePassword => handle!(auth::user_change_password),
        Method::UserGrantRole => handle!(change Operation::AuthUserGrantRole),
        Method::UserRevokeRole => handle!(change Operation::AuthUserRevokeRole),
        Method::RoleAdd => handle!(change Operation::AuthRoleAdd),
        Method::RoleGet => handle!(|call, message| auth::role_get(call, &message)),
        Method::RoleList => handle!(|call, message| auth::role_list(call, message)),
        Method::RoleDelete => handle!(change Operation::AuthRoleDelete),
        Method::RoleGrantPermission => handle!(change Operation::AuthRoleGrantPermission),
        Method::RoleRevokePermission => handle!(change Operation::AuthRoleRevokePermission),

        Method::Lock => handle!(lock::lock),
        Method::Unlock => handle!(lock::unlock),
        Method::Campaign => handle!(election::campaign),
        Method::Proclaim => handle!(election::proclaim),
        Method::Leader => handle!(election::leader),
        Method::Observe => handle!(|call, message| election::observe(call, message)),
        Method::Resign => handle!(election::resign),

        Method::HealthCheck | Method::HealthList | Method::HealthWatch => {
            request.authorize(AuthAction::Call(method), Freshness::Applied).await?;
            match method {
                Method::HealthCheck => health::check(bytes).map(Reply::from),
                Method::HealthList => health::list(bytes).map(Reply::from),
                _ => health::watch(request, bytes),
            }
        }
    }
}
