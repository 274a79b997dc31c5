//! Applies the end of etcd's log to an imported store.
//!
//! etcd checks permissions when it applies an entry, and patch releases up to 3.6 have tightened those checks. The files do not tell
//! which release ran, so for some transactions they do not tell whether it carried them out. Either guess could lose a write, because
//! it shifts the revisions that later transactions compare.

use crate::build::ReplayStep;
use bytes::Bytes;
use prost::Message;
use quorate_etcd_files::wal::WalEntry;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::quoratepb::CommandBatch;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::{AuthAction, AuthError};
use quorate_store::error::Error;
use quorate_store::store::Store;
use std::cell::Cell;

/// The commands that were refused for lack of permissions.
#[derive(Default)]
pub(crate) struct Denials {
    pub(crate) all: Cell<u64>,
    /// Those that an older release would have carried out.
    pub(crate) disputed: Cell<u64>,
}

/// Returns a step that applies `entries`. `observe` sees the store before each entry, and after the last one.
pub(crate) fn replay<'a>(
    entries: Vec<WalEntry>,
    denials: &'a Denials,
    observe: &'a mut dyn FnMut(&Store),
) -> ReplayStep<'a> {
    Box::new(move |store: &mut Store| {
        for WalEntry { index, term, batch } in entries {
            observe(store);
            let Some(batch) = batch else {
                store.apply_empty(index, term);
                continue;
            };

            let replies = store.apply_commands(index, term, batch.clone(), &|_| true)?.replies;
            if replies.iter().any(|(_, reply)| is_denial(reply)) {
                denials.all.set(denials.all.get() + 1);
                denials.disputed.set(denials.disputed.get() + u64::from(is_permitted_by_older_rules(store, batch)));
            }
        }
        observe(store);
        Ok(())
    })
}

/// Older releases check neither nested transactions, nor the lease and `prev_kv` of a put in a transaction.
fn is_permitted_by_older_rules(store: &Store, batch: Bytes) -> bool {
    let Some(command) = CommandBatch::decode(batch).unwrap_or_default().commands.pop() else { return false };
    let Some(Operation::Txn(mut txn)) = command.operation else { return false };

    for operations in [&mut txn.success, &mut txn.failure] {
        operations.retain(|operation| !matches!(operation.request, Some(Request::RequestTxn(_))));
        for operation in operations {
            if let Some(Request::RequestPut(put)) = &mut operation.request {
                (put.lease, put.prev_kv) = (0, false);
            }
        }
    }
    store.reader().access().authorize(command.caller.as_ref(), AuthAction::Txn(&txn)).is_ok()
}

fn is_denial<T>(reply: &Result<T, Error>) -> bool {
    matches!(reply, Err(Error::Auth(AuthError::PermissionDenied | AuthError::UserEmpty)))
}
