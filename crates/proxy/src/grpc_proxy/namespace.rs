//! `--namespace`: clients see only keys with a prefix, and see them without it.
//!
//! As in etcd's proxy this concerns keys, watches and the keys of leases; the lock and election services keep their names.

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
use quorate_store::kv::range::prefix_end;

/// Levels of transactions in each other; the cluster has its own, lower bound.
pub(super) const TXN_LEVELS_MAX: usize = 1_024;

/// See the module.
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

    /// Whether answers to a method hold keys.
    pub(super) fn concerns(method: Method) -> bool {
        matches!(
            method,
            Method::Range
                | Method::RangeStream
                | Method::Put
                | Method::DeleteRange
                | Method::Txn
                | Method::LeaseTimeToLive
        )
    }

    /// A request as the cluster gets it.
    pub(super) fn request(&self, method: Method, message: Bytes) -> Result<Bytes, Status> {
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
                edit(method, message, |RangeRequest { key, range_end, .. }| self.range(key, range_end))
            }
            Method::Put => edit(method, message, |PutRequest { key, .. }| self.key(key)),
            Method::DeleteRange => {
                edit(method, message, |DeleteRangeRequest { key, range_end, .. }| self.range(key, range_end))
            }
            Method::Txn => edit(method, message, |txn| self.txn(txn)),
            Method::History | Method::Browse | Method::Usage | Method::Activity | Method::Limit | Method::Kill => {
                Err(Status::new(Code::Unimplemented, "quorate: a proxy with a namespace does not pass this call on"))
            }
            _ => Ok(message),
        }
    }

    /// A watch as the cluster gets it: without a key it is one of everything that is to be seen.
    pub(super) fn watch(&self, request: &mut WatchCreateRequest) {
        (request.key, request.range_end) = self.placed(&request.key, &request.range_end);
    }

    /// An answer as the client gets it.
    pub(super) fn answer(&self, method: Method, message: Bytes) -> Result<Bytes, Status> {
        fn edit<M: Message + Default>(message: Bytes, change: impl FnOnce(&mut M)) -> Result<Bytes, Status> {
            let unreadable = |_| Status::new(Code::Internal, "the server's answer is no message");
            let mut answer = M::decode(message).map_err(unreadable)?;
            change(&mut answer);
            Ok(answer.encode_to_vec().into())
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
            _ => Ok(message),
        }
    }

    /// The same for what a watcher is told.
    pub(super) fn strip_events(&self, response: &mut WatchResponse) {
        for event in &mut response.events {
            self.strip_all(event.kv.as_mut_slice());
            self.strip_all(event.prev_kv.as_mut_slice());
        }
    }

    fn key(&self, key: &mut Bytes) -> Result<(), Status> {
        self.range(key, &mut Bytes::new())
    }

    fn range(&self, key: &mut Bytes, end: &mut Bytes) -> Result<(), Status> {
        if key.is_empty() {
            // With the prefix it would be a key after all.
            return Err(KEY_NOT_PROVIDED);
        }
        (*key, *end) = self.placed(key, end);
        Ok(())
    }

    /// Where a range lies at the cluster.
    fn placed(&self, key: &[u8], end: &[u8]) -> (Bytes, Bytes) {
        let end = match end {
            [] => Bytes::new(),
            [0] => prefix_end(&self.prefix).into(),
            end => [&self.prefix[..], end].concat().into(),
        };
        ([&self.prefix[..], key].concat().into(), end)
    }

    fn txn(&self, txn: &mut TxnRequest) -> Result<(), Status> {
        for compare in &mut txn.compare {
            (compare.key, compare.range_end) = self.placed(&compare.key, &compare.range_end);
        }
        for operation in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut operation.request {
                Some(Request::RequestRange(range)) => self.range(&mut range.key, &mut range.range_end)?,
                Some(Request::RequestPut(put)) => self.key(&mut put.key)?,
                Some(Request::RequestDeleteRange(delete)) => self.range(&mut delete.key, &mut delete.range_end)?,
                Some(Request::RequestTxn(nested)) => self.txn(nested)?,
                None => {}
            }
        }
        Ok(())
    }

    fn strip_txn(&self, answer: &mut TxnResponse) {
        for response in &mut answer.responses {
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
        let places = |prefix: &str, key: &str, end: &str| {
            let (key, end) = Namespace::new(prefix).placed(key.as_bytes(), end.as_bytes());
            (String::from_utf8_lossy(&key).into_owned(), String::from_utf8_lossy(&end).into_owned())
        };
        let pair = |key: &str, end: &str| (key.to_owned(), end.to_owned());
        assert_eq!(places("a/", "k", ""), pair("a/k", ""));
        assert_eq!(places("a/", "k", "l"), pair("a/k", "a/l"));
        assert_eq!(places("a/", "\0", "\0"), pair("a/\0", "a0"));
        let namespace = Namespace { prefix: Bytes::from_static(b"a\xff\xff") };
        assert_eq!(namespace.placed(b"", b"\0").1, &b"b"[..]);
        assert_eq!(Namespace { prefix: Bytes::from_static(b"\xff") }.placed(b"", b"\0").1, &b"\0"[..]);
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
        let rewritten = namespace.request(Method::Txn, outer("k").encode_to_vec().into()).expect("good");
        assert_eq!(TxnRequest::decode(rewritten), Ok(outer("n/k")));
        let refused = namespace.request(Method::Txn, outer("").encode_to_vec().into());
        assert_eq!(refused, Err(KEY_NOT_PROVIDED));
    }
}
