//! The check of a message's shape.

use quorate_proto::Message;
use quorate_proto::etcdserverpb::{RangeRequest, RequestOp, TxnRequest, request_op::Request};
use quorate_proto::shape::{self, *};

fn check(bytes: &[u8], shape: &'static MessageShape, levels_max: usize) -> Result<(), Malformed> {
    shape::check(bytes, shape, levels_max).map(drop)
}

/// `levels` transactions, each the only operation of the one around it.
fn nested(levels: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    let wrapped = |tag: u8, inner: &[u8]| {
        let mut outer = vec![tag];
        prost::encoding::encode_varint(inner.len() as u64, &mut outer);
        outer.extend_from_slice(inner);
        outer
    };
    for _ in 1..levels {
        bytes = wrapped(0x12, &wrapped(0x22, &bytes));
    }
    bytes
}

#[test]
fn transactions_nest_up_to_their_bound() {
    assert_eq!(check(&nested(1), &ETCDSERVERPB_TXNREQUEST, 128), Ok(()));
    assert_eq!(check(&nested(128), &ETCDSERVERPB_TXNREQUEST, 128), Ok(()));
    assert_eq!(check(&nested(129), &ETCDSERVERPB_TXNREQUEST, 128), Err(Malformed::TooManyTxnLevels));
    assert_eq!(check(&nested(TXN_LEVELS_MAX), &ETCDSERVERPB_TXNREQUEST, usize::MAX), Ok(()));
    let beyond = nested(TXN_LEVELS_MAX + 1);
    assert_eq!(check(&beyond, &ETCDSERVERPB_TXNREQUEST, usize::MAX), Err(Malformed::TooManyTxnLevels));
    assert_eq!(check(&nested(5_000), &ETCDSERVERPB_TXNREQUEST, 128), Err(Malformed::TooManyTxnLevels));
    assert_eq!(check(&nested(5_001), &ETCDSERVERPB_TXNREQUEST, 128), Err(Malformed::TooDeep));
    assert_eq!(check(&nested(20_000), &ETCDSERVERPB_TXNREQUEST, 128), Err(Malformed::TooDeep));
}

#[test]
fn levels_side_by_side_do_not_add_up() {
    let inner = TxnRequest {
        success: vec![RequestOp {
            request: Some(Request::RequestRange(RangeRequest { key: "k".into(), ..Default::default() })),
        }],
        ..Default::default()
    };
    let operation = RequestOp { request: Some(Request::RequestTxn(inner)) };
    let outer = TxnRequest { success: vec![operation; 50], ..Default::default() };
    assert_eq!(check(&outer.encode_to_vec(), &ETCDSERVERPB_TXNREQUEST, 2), Ok(()));
    assert_eq!(check(&outer.encode_to_vec(), &ETCDSERVERPB_TXNREQUEST, 1), Err(Malformed::TooManyTxnLevels));
}

#[test]
fn groups_and_broken_bytes_are_refused_everywhere() {
    for bytes in [
        &[0x0b][..],      // a group begins
        &[0x0c],          // a group ends
        &[0x0e],          // wire type 6
        &[0x0a],          // length missing
        &[0x0a, 5, 1],    // longer than the message
        &[0x00],          // field 0
        &[0x08],          // varint missing
        &[0x08, 0x80],    // varint cut off
        &[0x0d, 1, 2, 3], // fixed32 cut off
        &[0x0a, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01],
        &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01],
    ] {
        assert_eq!(check(bytes, &FLAT, 1), Err(Malformed::Wire), "{bytes:?}");
        let mut inside = vec![0x0a, bytes.len() as u8];
        inside.extend_from_slice(bytes);
        assert_eq!(check(&inside, &V3ELECTIONPB_RESIGNREQUEST, 1), Err(Malformed::Wire), "{bytes:?} inside");
        assert_eq!(check(&inside, &FLAT, 1), Ok(()), "as a byte string it is nobody's business");
    }
    let many_groups = vec![0x0b; 1_000_000];
    assert_eq!(check(&many_groups, &FLAT, 1), Err(Malformed::Wire));
}

#[test]
fn every_wire_type_is_skipped() {
    assert_eq!(
        check(&[0x08, 0x96, 0x01, 0x11, 1, 2, 3, 4, 5, 6, 7, 8, 0x1d, 1, 2, 3, 4, 0x22, 1, 9], &FLAT, 1),
        Ok(())
    );
    assert_eq!(check(&[], &FLAT, 1), Ok(()));
}

/// Two bytes on the wire become a whole structure in memory.
#[test]
fn the_decoded_size_of_a_message_is_told() {
    let request = TxnRequest { success: vec![RequestOp { request: None }; 1_000], ..Default::default() };
    let told = shape::check(&request.encode_to_vec(), &ETCDSERVERPB_TXNREQUEST, 1).unwrap();
    assert!(told >= 1_000 * size_of::<RequestOp>(), "{told}");
}
