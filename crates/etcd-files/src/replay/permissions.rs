//! etcd's authorization of a log entry. The store only answers which keys a user's roles cover.

use super::verdict::Verdict;
use crate::messages::RequestHeader;
use quorate_etcd_releases::Release;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, TxnRequest};
use quorate_proto::quoratepb::Caller;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::{AuthAction, User};
use quorate_store::reader::StoreReader;

/// The permissions of the user who sent a request.
pub(super) struct Permissions<'a> {
    pub(super) reader: &'a StoreReader,
    pub(super) header: &'a RequestHeader,
    /// The oldest release that can have applied the request.
    pub(super) oldest: Release,
}

impl Permissions<'_> {
    pub(super) fn check(&self, operation: &Operation) -> Verdict {
        if !self.reader.access().auth_enabled() {
            return Verdict::Accepted;
        }

        match AuthAction::of(Some(operation)) {
            action @ (AuthAction::Put(_) | AuthAction::DeleteRange(_)) => self.check_keys(action),
            AuthAction::Txn(txn) => self.check_txn(txn),
            AuthAction::LeaseRevoke(id) => self.check_revocation(id),
            AuthAction::AuthChange => Verdict::of(self.is_root()),
            _ => Verdict::Accepted,
        }
    }

    fn is_root(&self) -> bool {
        self.reader.access().auth().user(&self.header.username).is_some_and(User::is_root)
    }

    /// A change of any user or role outdates every token in etcd. A token that passes this check also passes the store's narrower one.
    fn check_keys(&self, action: AuthAction<'_>) -> Verdict {
        let (access, auth_revision) = (self.reader.access(), self.header.auth_revision);
        let caller = Caller { user: self.header.username.clone(), auth_revision, ..Caller::default() };
        Verdict::of(auth_revision >= access.auth_revision() && access.authorize(Some(&caller), action).is_ok())
    }

    fn check_revocation(&self, id: i64) -> Verdict {
        let is_root = self.is_root();
        if self.reader.leases().key_count(id) == 0 || is_root && self.oldest > Release::V3_5 {
            return Verdict::Accepted;
        }
        self.check_keys(AuthAction::LeaseRevoke(id)).disputed_if(is_root, "a lease revocation with an outdated token")
    }

    /// Decoding has limited the depth of a transaction.
    fn check_txn(&self, txn: &TxnRequest) -> Verdict {
        let comparisons = txn
            .compare
            .iter()
            .map(|compare| self.check_keys(AuthAction::Inspect { key: &compare.key, range_end: &compare.range_end }));
        let requests = txn.success.iter().chain(&txn.failure).filter_map(|operation| operation.request.as_ref());
        Verdict::all(comparisons.chain(requests.map(|request| self.check_in_txn(request))))
    }

    fn check_in_txn(&self, request: &Request) -> Verdict {
        let may_be_skipped = self.oldest <= Release::V3_6;
        match request {
            Request::RequestDeleteRange(delete) => self.check_keys(AuthAction::DeleteRange(delete)),
            Request::RequestRange(range) => self
                .check_keys(AuthAction::Range(range))
                .disputed_if(may_be_skipped, "a transaction that writes, and reads without permission"),
            Request::RequestPut(put) => {
                let plain = PutRequest { key: put.key.clone(), ..PutRequest::default() };
                self.check_keys(AuthAction::Put(put))
                    .disputed_if(may_be_skipped, "a transaction without permission for a put's lease or previous value")
                    .and(self.check_keys(AuthAction::Put(&plain)))
            }
            Request::RequestTxn(nested) => {
                self.check_txn(nested).disputed_if(may_be_skipped, "a nested transaction without permission")
            }
        }
    }
}
