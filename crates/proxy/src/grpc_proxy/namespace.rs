//! `--namespace`: clients see only keys with a prefix, and see them without it.
//!
//! This concerns keys, watches and the keys of leases. Unlike in etcd's proxy, it also concerns locks and elections, whose calls can
//! read, write and delete any key that they name.

use bytes::Bytes;
use quorate_net::grpc::failure::KEY_NOT_PROVIDED;
use quorate_net::grpc::request::decode;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::Message;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseTimeToLiveResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse, WatchCreateRequest, WatchResponse,
};
use quorate_proto::method::Method;
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ResignRequest,
};
use quorate_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use quorate_store::kv::range::prefix_end;
use std::borrow::Cow;

/// The maximum nesting depth of transactions. The cluster has its own, lower limit.
pub(super) const TXN_LEVELS_MAX: usize = 1_024;

const NOT_PASSED: Status = Status {
    code: Code::Unimplemented,
    message: Cow::Borrowed("quorate: a proxy with a namespace does not pass this call on"),
};

/// Adds the prefix to the keys of requests, and strips it from those of responses.
pub(super) struct Namespace {
    prefix: Bytes,
}

impl Namespace {
    pub(super) fn new(prefix: &str) -> Self {
        Self { prefix: Bytes::copy_from_slice(prefix.as_bytes()) }
    }

    pub(super) fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// Returns whether the responses of a method contain keys.
    pub(super) fn response_has_keys(method: Method) -> bool {
        matches!(
            method,
            Method::Range
                | Method::RangeStream
                | Method::Put
                | Method::DeleteRange
                | Method::Txn
                | Method::LeaseTimeToLive
                | Method::Lock
                | Method::Campaign
                | Method::Leader
                | Method::Observe
        )
    }

    /// Adds the prefix to the keys of a request.
    pub(super) fn prefix_request(&self, method: Method, message: Bytes) -> Result<Bytes, Status> {
        fn edit<M: Message + Default>(
            method: Method,
            message: Bytes,
            change: impl FnOnce(&mut M) -> Result<(), Status>,
        ) -> Result<Bytes, Status> {
            let mut request = decode(message, method.shape(), TXN_LEVELS_MAX)?;
            change(&mut request).map(|()| request.encode_to_vec().into())
        }
        match method {
            Method::Range | Method::RangeStream => {
                edit(method, message, |RangeRequest { key, range_end, .. }| self.prefix_range(key, range_end))
            }
            Method::Put => edit(method, message, |PutRequest { key, .. }| self.prefix_key(key)),
            Method::DeleteRange => {
                edit(method, message, |DeleteRangeRequest { key, range_end, .. }| self.prefix_range(key, range_end))
            }
            Method::Txn => edit(method, message, |txn| self.prefix_txn(txn)),
            Method::Lock => edit(method, message, |LockRequest { name, .. }| self.prefix_name(name)),
            Method::Unlock => edit(method, message, |UnlockRequest { key }| self.prefix_key(key)),
            Method::Campaign => edit(method, message, |CampaignRequest { name, .. }| self.prefix_name(name)),
            Method::Leader | Method::Observe => edit(method, message, |LeaderRequest { name }| self.prefix_name(name)),
            Method::Proclaim => edit(method, message, |ProclaimRequest { leader, .. }| self.prefix_leader(leader)),
            Method::Resign => edit(method, message, |ResignRequest { leader }| self.prefix_leader(leader)),
            Method::History | Method::Browse | Method::Usage | Method::Activity | Method::Limit | Method::Kill => {
                Err(NOT_PASSED)
            }
            // Each of these gives the client a copy of all keys.
            Method::Snapshot | Method::Backup | Method::MemberAdd | Method::MemberAllow | Method::MemberUpdate => {
                Err(NOT_PASSED)
            }
            _ => Ok(message),
        }
    }

    /// Adds the prefix to the range of a watch. Unlike other requests, a watch may have an empty key.
    pub(super) fn prefix_watch(&self, request: &mut WatchCreateRequest) {
        (request.key, request.range_end) = self.prefixed_range(&request.key, &request.range_end);
    }

    /// Strips the prefix from the keys of a response.
    pub(super) fn strip_response(&self, method: Method, message: Bytes) -> Result<Bytes, Status> {
        fn edit<M: Message + Default>(message: Bytes, change: impl FnOnce(&mut M)) -> Result<Bytes, Status> {
            let unreadable = |_| Status::new(Code::Internal, "the server's answer is no message");
            let mut response = M::decode(message).map_err(unreadable)?;
            change(&mut response);
            Ok(response.encode_to_vec().into())
        }
        match method {
            Method::Range => edit(message, |RangeResponse { kvs, .. }| self.strip_all(kvs)),
            Method::RangeStream => edit(message, |RangeStreamResponse { range_response }| {
                range_response.iter_mut().for_each(|range| self.strip_all(&mut range.kvs));
            }),
            Method::Put => edit(message, |PutResponse { prev_kv, .. }| self.strip_all(prev_kv.as_mut_slice())),
            Method::DeleteRange => edit(message, |DeleteRangeResponse { prev_kvs, .. }| self.strip_all(prev_kvs)),
            Method::Txn => edit(message, |txn| self.strip_txn(txn)),
            Method::LeaseTimeToLive => edit(message, |LeaseTimeToLiveResponse { keys, .. }| {
                keys.retain(|key| key.starts_with(&self.prefix));
                keys.iter_mut().for_each(|key| self.strip(key));
            }),
            Method::Lock => edit(message, |LockResponse { key, .. }| self.strip(key)),
            Method::Campaign => edit(message, |CampaignResponse { leader, .. }| {
                leader
                    .iter_mut()
                    .flat_map(|leader| [&mut leader.name, &mut leader.key])
                    .for_each(|key| self.strip(key));
            }),
            Method::Leader | Method::Observe => {
                edit(message, |LeaderResponse { kv, .. }| self.strip_all(kv.as_mut_slice()))
            }
            _ => Ok(message),
        }
    }

    /// Strips the prefix from the keys of watch events.
    pub(super) fn strip_events(&self, response: &mut WatchResponse) {
        for event in &mut response.events {
            self.strip_all(event.kv.as_mut_slice());
            self.strip_all(event.prev_kv.as_mut_slice());
        }
    }

    /// The name of a lock or an election may be empty.
    fn prefix_name(&self, name: &mut Bytes) -> Result<(), Status> {
        *name = self.prefixed_range(name, &[]).0;
        Ok(())
    }

    fn prefix_leader(&self, leader: &mut Option<LeaderKey>) -> Result<(), Status> {
        leader
            .iter_mut()
            .flat_map(|leader| [&mut leader.name, &mut leader.key])
            .try_for_each(|name| self.prefix_name(name))
    }

    fn prefix_key(&self, key: &mut Bytes) -> Result<(), Status> {
        self.prefix_range(key, &mut Bytes::new())
    }

    fn prefix_range(&self, key: &mut Bytes, end: &mut Bytes) -> Result<(), Status> {
        if key.is_empty() {
            // The cluster would not notice the missing key after the prefix is added.
            return Err(KEY_NOT_PROVIDED);
        }
        (*key, *end) = self.prefixed_range(key, end);
        Ok(())
    }

    /// Returns the key and range end with the prefix.
    fn prefixed_range(&self, key: &[u8], end: &[u8]) -> (Bytes, Bytes) {
        let end = match end {
            [] => Bytes::new(),
            [0] => prefix_end(&self.prefix).into(),
            end => [&self.prefix[..], end].concat().into(),
        };
        ([&self.prefix[..], key].concat().into(), end)
    }

    fn prefix_txn(&self, txn: &mut TxnRequest) -> Result<(), Status> {
        for compare in &mut txn.compare {
            (compare.key, compare.range_end) = self.prefixed_range(&compare.key, &compare.range_end);
        }
        for operation in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut operation.request {
                Some(Request::RequestRange(range)) => self.prefix_range(&mut range.key, &mut range.range_end)?,
                Some(Request::RequestPut(put)) => self.prefix_key(&mut put.key)?,
                Some(Request::RequestDeleteRange(delete)) => {
                    self.prefix_range(&mut delete.key, &mut delete.range_end)?
                }
                Some(Request::RequestTxn(nested)) => self.prefix_txn(nested)?,
                None => {}
            }
        }
        Ok(())
    }

    fn strip_txn(&self, txn: &mut TxnResponse) {
        for response in &mut txn.responses {
            match &mut response.response {
                Some(Response::ResponseRange(range)) => self.strip_all(&mut range.kvs),
                Some(Response::ResponsePut(put)) => self.strip_all(put.prev_kv.as_mut_slice()),
                Some(Response::ResponseDeleteRange(delete)) => self.strip_all(&mut delete.prev_kvs),
                Some(Response::ResponseTxn(nested)) => self.strip_txn(nested),
                None => {}
            }
        }
    }

    fn strip_all(&self, kvs: &mut [KeyValue]) {
        kvs.iter_mut().for_each(|kv| self.strip(&mut kv.key));
    }

    fn strip(&self, key: &mut Bytes) {
        if key.starts_with(&self.prefix) {
            *key = key.slice(self.prefix.len()..);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_stay_inside() {
        let prefixed = |prefix: &str, key: &str, end: &str| {
            let (key, end) = Namespace::new(prefix).prefixed_range(key.as_bytes(), end.as_bytes());
            (String::from_utf8_lossy(&key).into_owned(), String::from_utf8_lossy(&end).into_owned())
        };
        let pair = |key: &str, end: &str| (key.to_owned(), end.to_owned());
        assert_eq!(prefixed("a/", "k", ""), pair("a/k", ""));
        assert_eq!(prefixed("a/", "k", "l"), pair("a/k", "a/l"));
        assert_eq!(prefixed("a/", "\0", "\0"), pair("a/\0", "a0"));
        let namespace = Namespace { prefix: Bytes::from_static(b"a\xff\xff") };
        assert_eq!(namespace.prefixed_range(b"", b"\0").1, &b"b"[..]);
        assert_eq!(Namespace { prefix: Bytes::from_static(b"\xff") }.prefixed_range(b"", b"\0").1, &b"\0"[..]);
    }

    #[test]
    fn transactions_are_rewritten_all_through() {
        let namespace = Namespace::new("n/");
        let put = |key: &str| quorate_proto::etcdserverpb::RequestOp {
            request: Some(Request::RequestPut(PutRequest { key: key.to_owned().into(), ..PutRequest::default() })),
        };
        let nested = |key: &str| {
            let inner = TxnRequest { failure: vec![put(key)], ..TxnRequest::default() };
            quorate_proto::etcdserverpb::RequestOp { request: Some(Request::RequestTxn(inner)) }
        };
        let outer = |inner: &str| TxnRequest { success: vec![nested(inner)], ..TxnRequest::default() };
        let rewritten = namespace.prefix_request(Method::Txn, outer("k").encode_to_vec().into()).expect("good");
        assert_eq!(TxnRequest::decode(rewritten), Ok(outer("n/k")));
        let refused = namespace.prefix_request(Method::Txn, outer("").encode_to_vec().into());
        assert_eq!(refused, Err(KEY_NOT_PROVIDED));
    }
}
