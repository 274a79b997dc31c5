//! Applies the end of etcd's log to an imported store.
//!
//! etcd checks permissions when it applies an entry, and its releases differ in those checks. What an older release may have
//! acknowledged is applied here, too, since losing a write is worse than keeping one of a user who may write that key.

use crate::build::ReplayStep;
use bytes::Bytes;
use prost::Message;
use quorate_etcd_files::wal::WalEntry;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::quoratepb::CommandBatch;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::{AuthAction, AuthError, cluster_caller};
use quorate_store::error::Error;
use quorate_store::store::Store;
use std::cell::Cell;

/// Returns a step that applies `entries`. `denied` counts their commands that are refused for lack of permissions.
pub(crate) fn replay(entries: Vec<WalEntry>, is_lenient: bool, denied: &Cell<u64>) -> ReplayStep<'_> {
    Box::new(move |store: &mut Store| {
        for WalEntry { index, term, batch } in entries {
            let Some(batch) = batch else {
                store.apply_empty(index, term);
                continue;
            };

            let batch = is_lenient.then(|| permitted_by_older_rules(store, batch.clone())).flatten().unwrap_or(batch);
            let replies = store.apply_commands(index, term, batch, &|_| true)?.replies;
            denied.set(denied.get() + replies.iter().filter(|(_, reply)| is_denial(reply)).count() as u64);
        }
        Ok(())
    })
}

/// Returns a transaction as a command of the cluster itself, if its user may run it apart from its puts' leases and `prev_kv`.
fn permitted_by_older_rules(store: &Store, batch: Bytes) -> Option<Bytes> {
    let mut batch = CommandBatch::decode(batch).ok()?;
    let [command] = &mut batch.commands[..] else { return None };
    let (Some(Operation::Txn(txn)), Some(caller)) = (&command.operation, &command.caller) else { return None };

    let mut plain = txn.clone();
    for operation in plain.success.iter_mut().chain(&mut plain.failure) {
        if let Some(Request::RequestPut(put)) = &mut operation.request {
            (put.lease, put.prev_kv) = (0, false);
        }
    }

    let reader = store.reader();
    let permits = |txn| reader.access().authorize(Some(caller), AuthAction::Txn(txn)).is_ok();
    if permits(txn) || !permits(&plain) {
        return None;
    }
    command.caller = Some(cluster_caller());
    Some(batch.encode_to_vec().into())
}

fn is_denial<T>(reply: &Result<T, Error>) -> bool {
    matches!(reply, Err(Error::Auth(AuthError::PermissionDenied | AuthError::UserEmpty)))
}
