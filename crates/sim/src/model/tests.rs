//! Tests of the model's less obvious rules.

use super::*;

fn put(key: &'static str, value: &'static str, lease: i64) -> Operation {
    Operation::Put(PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() })
}

fn apply(model: &mut Model, operation: Operation) -> Result<(i64, Body), Error> {
    model.apply(&Command { id: 1, operation: Some(operation), ..Command::default() }, 1)
}

#[test]
fn a_lease_takes_its_keys_with_it_in_one_revision() {
    let mut model = Model::new();
    let grant = Operation::LeaseGrant(quorate_proto::etcdserverpb::LeaseGrantRequest { ttl: 2, id: 7 });
    apply(&mut model, grant).unwrap();
    apply(&mut model, put("b", "1", 7)).unwrap();
    apply(&mut model, put("a", "1", 7)).unwrap();
    apply(&mut model, put("c", "1", 7)).unwrap();
    apply(&mut model, put("c", "2", 0)).unwrap();
    let revoke = Operation::LeaseRevoke(quorate_proto::etcdserverpb::LeaseRevokeRequest { id: 7 });
    assert_eq!(apply(&mut model, revoke).unwrap(), (6, Body::Done));
    let events: Vec<_> = model.events_from(6).collect();
    let keys: Vec<_> = events[0].1.iter().map(|event| event.kv.as_ref().unwrap().key.clone()).collect();
    assert_eq!(keys, ["a", "b"]);
    assert!(model.get_at(b"c", 6).is_some() && model.get_at(b"a", 6).is_none() && model.get_at(b"a", 5).is_some());
    assert_eq!(apply(&mut model, put("x", "1", 7)), Err(Error::LeaseNotFound));
}

#[test]
fn a_failing_operation_leaves_nothing_of_its_transaction() {
    let mut model = Model::new();
    let operation = |request| RequestOp { request: Some(request) };
    let txn = TxnRequest {
        compare: vec![],
        success: vec![
            operation(request_op::Request::RequestPut(PutRequest { key: "a".into(), ..Default::default() })),
            operation(request_op::Request::RequestPut(PutRequest {
                key: "b".into(),
                ignore_value: true,
                ..Default::default()
            })),
        ],
        failure: vec![],
    };
    assert_eq!(apply(&mut model, Operation::Txn(txn)), Err(Error::KeyNotFound));
    assert_eq!(model.revision(), 1);
    assert!(model.get_at(b"a", 9).is_none());
}

#[test]
fn reads_within_a_transaction_see_its_writes_and_its_comparisons_do_not() {
    let mut model = Model::new();
    let operation = |request| RequestOp { request: Some(request) };
    let missing = Compare {
        result: compare::CompareResult::Equal as i32,
        target: compare::CompareTarget::Version as i32,
        key: "a".into(),
        target_union: Some(compare::TargetUnion::Version(0)),
        range_end: Bytes::new(),
    };
    let txn = TxnRequest {
        compare: vec![],
        success: vec![
            operation(request_op::Request::RequestPut(PutRequest { key: "a".into(), ..Default::default() })),
            operation(request_op::Request::RequestRange(RangeRequest { key: "a".into(), ..Default::default() })),
            operation(request_op::Request::RequestTxn(TxnRequest { compare: vec![missing], ..Default::default() })),
        ],
        failure: vec![],
    };
    let Ok((2, Body::Txn(reply))) = apply(&mut model, Operation::Txn(txn)) else { panic!("a transaction") };
    let [_, read, nested] = &reply.responses[..] else { panic!("three answers") };
    assert!(matches!(&read.response, Some(response_op::Response::ResponseRange(read)) if read.count == 1));
    assert!(matches!(&nested.response, Some(response_op::Response::ResponseTxn(nested)) if nested.succeeded));
}

#[test]
fn an_expiry_of_another_term_or_before_a_renewal_is_void() {
    use quorate_proto::quoratepb::{LeaseExpire, LeaseRenew};
    let mut model = Model::new();
    let grant = Operation::LeaseGrant(quorate_proto::etcdserverpb::LeaseGrantRequest { ttl: 2, id: 7 });
    apply(&mut model, grant).unwrap();
    apply(&mut model, Operation::LeaseRenew(LeaseRenew { id: 7 })).unwrap();
    for (term, renewals, alive) in [(2, 2, true), (1, 1, true), (1, 2, false)] {
        apply(&mut model, Operation::LeaseExpire(LeaseExpire { id: 7, term, renewals, unix_s: 0 })).unwrap();
        assert_eq!(model.leases().contains_key(&7), alive, "term {term} renewals {renewals}");
    }
}
