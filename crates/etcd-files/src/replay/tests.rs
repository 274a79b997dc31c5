//! The rows of the table of checks, for each release. `tests/go/migration` compares the replay with real programs.

use super::*;
use crate::messages::{InternalRequest, RequestHeader};
use Outcome::{Applied, Skipped, Undecidable};
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb as pb;
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::{Bootstrap, StoreConfig};
use quorate_testing::MemoryDisk;
use std::sync::Arc;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Applied,
    Skipped,
    Undecidable,
}

/// A user's name and the auth revision of its token.
type Token = (&'static str, u64);
const ROOT: Token = ("root", 8);
const OLD_ROOT: Token = ("root", 7);
const APP: Token = ("app", 8);
const NOBODY: Token = ("", 0);

macro_rules! request {
    ($field:ident: $value:expr) => {
        InternalRequest { $field: Some($value), ..InternalRequest::default() }
    };
}

fn put(key: &'static str, lease: i64) -> pb::PutRequest {
    pb::PutRequest { key: key.into(), lease, ..Default::default() }
}

fn txn<const N: usize>(requests: [Request; N]) -> TxnRequest {
    TxnRequest { success: requests.map(|request| RequestOp { request: Some(request) }).into(), ..Default::default() }
}

fn nested(request: Request) -> InternalRequest {
    request!(txn: txn([Request::RequestTxn(txn([request]))]))
}

fn grant(range_end: &'static str) -> InternalRequest {
    let perm = Some(Permission { perm_type: 2, key: "a".into(), range_end: range_end.into() });
    request!(auth_role_grant_permission: pb::AuthRoleGrantPermissionRequest { name: "app".into(), perm })
}

fn alarm(action: AlarmAction, kind: AlarmType) -> InternalRequest {
    request!(alarm: AlarmRequest { action: action as i32, member_id: 1, alarm: kind as i32 })
}

/// The user `app` may use the keys from `a` to `c`. The lease 1 has the key `x`.
fn setup() -> Vec<InternalRequest> {
    let mut requests =
        vec![request!(auth_role_add: pb::AuthRoleAddRequest { name: "app".into() }), grant(""), grant("c")];
    for name in ["root", "app"] {
        let add =
            pb::AuthUserAddRequest { name: name.into(), hashed_password: "aGFzaA==".into(), ..Default::default() };
        requests.push(request!(auth_user_add: add));
        requests.push(
            request!(auth_user_grant_role: pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() }),
        );
    }
    requests.push(request!(lease_grant: pb::LeaseGrantRequest { id: 1, ttl: 60 }));
    requests.extend([request!(put: put("x", 1)), request!(auth_enable: pb::AuthEnableRequest {})]);
    requests
}

fn entries(first: u64, requests: &[InternalRequest]) -> Vec<WalEntry> {
    (first..)
        .zip(requests)
        .map(|(index, request)| WalEntry { index, term: 1, request: request.encode_to_vec().into() })
        .collect()
}

/// Returns the outcomes in 3.4, 3.5, 3.6 and 3.7 of a request that follows these changes of alarms.
fn outcomes(alarms: &[InternalRequest], (user, auth_revision): Token, mut request: InternalRequest) -> [Outcome; 4] {
    request.header = Some(RequestHeader { id: 1, username: user.into(), auth_revision });
    let requests = [alarms, &[request]].concat();

    [Release::V3_4, Release::V3_5, Release::V3_6, Release::V3_7].map(|oldest| {
        let config = StoreConfig { revlog: RevLogConfig { segment_bytes: 4_096, buffer_bytes: 512 } };
        let mut store = Store::open(Arc::new(MemoryDisk::new()), "store", config, Bootstrap::default()).unwrap();
        let (replay, reader) = (Replay { oldest, ..Replay::new(&Content::default()) }, store.reader());
        replay.clone().run(&mut store, &entries(1, &setup()), &mut |_| {}).unwrap();

        let before = reader.stats().digest;
        match replay.run(&mut store, &entries(reader.applied_index() + 1, &requests), &mut |_| {}) {
            Ok(()) if reader.stats().digest == before => Skipped,
            Ok(()) => Applied,
            Err(ReplayError::Undecidable { .. }) => Undecidable,
            Err(error) => panic!("{error}"),
        }
    })
}

#[test]
fn only_keys_need_a_current_token() {
    assert_eq!(outcomes(&[], APP, request!(put: put("a", 0))), [Applied; 4]);
    assert_eq!(outcomes(&[], APP, request!(put: put("a", 1))), [Skipped; 4]);
    assert_eq!(outcomes(&[], OLD_ROOT, request!(put: put("a", 0))), [Skipped; 4]);
    assert_eq!(outcomes(&[], ("root", 1), grant("d")), [Applied; 4]);
    assert_eq!(outcomes(&[], APP, grant("d")), [Skipped; 4]);
}

#[test]
fn compactions_and_lease_grants_need_no_user() {
    let compaction = pb::CompactionRequest { revision: 2, physical: false };
    assert_eq!(outcomes(&[], NOBODY, request!(compaction: compaction)), [Applied; 4]);
    assert_eq!(outcomes(&[], NOBODY, request!(lease_grant: pb::LeaseGrantRequest { id: 2, ttl: 9 })), [Applied; 4]);
}

#[test]
fn a_revocation_writes_the_keys_of_its_lease() {
    let revoke = |token| outcomes(&[], token, request!(lease_revoke: pb::LeaseRevokeRequest { id: 1 }));
    assert_eq!(revoke(ROOT), [Applied; 4]);
    assert_eq!(revoke(APP), [Skipped; 4]);
    assert_eq!(revoke(OLD_ROOT), [Undecidable, Undecidable, Applied, Applied]);
}

#[test]
fn a_disputed_transaction_stops_the_replay_only_if_it_writes() {
    let write = |key, lease| Request::RequestPut(put(key, lease));
    let read = |key: &'static str, revision| {
        Request::RequestRange(pb::RangeRequest { key: key.into(), revision, ..Default::default() })
    };
    for request in [
        nested(write("x", 0)),
        request!(txn: txn([write("a", 1)])),
        request!(txn: txn([write("a", 0), read("x", 0)])),
        request!(txn: txn([write("a", 0), read("a", 99)])),
    ] {
        assert_eq!(outcomes(&[], APP, request), [Undecidable, Undecidable, Undecidable, Skipped]);
    }

    assert_eq!(outcomes(&[], APP, nested(read("x", 0))), [Skipped; 4]);
    assert_eq!(outcomes(&[], APP, request!(txn: txn([write("x", 1)]))), [Skipped; 4]);
    assert_eq!(outcomes(&[], APP, nested(write("a", 0))), [Applied; 4]);
}

#[test]
fn alarms_block_as_in_etcd() {
    let changes = [
        alarm(AlarmAction::Activate, AlarmType::Nospace),
        alarm(AlarmAction::Activate, AlarmType::Corrupt),
        alarm(AlarmAction::Deactivate, AlarmType::Corrupt),
        alarm(AlarmAction::Deactivate, AlarmType::Nospace),
    ];
    let write = || request!(put: put("a", 0));
    let delete = || request!(delete_range: pb::DeleteRangeRequest { key: "x".into(), ..Default::default() });

    assert_eq!(outcomes(&changes[..1], ROOT, write()), [Skipped; 4]);
    assert_eq!(outcomes(&changes[..1], ROOT, delete()), [Applied; 4]);
    assert_eq!(outcomes(&changes[..1], APP, delete()), [Undecidable, Undecidable, Skipped, Skipped]);
    assert_eq!(outcomes(&changes[..1], ROOT, nested(Request::RequestPut(put("a", 0)))), [Undecidable; 4]);
    assert_eq!(outcomes(&changes[1..2], ROOT, delete()), [Skipped; 4]);
    assert_eq!(outcomes(&changes[..3], ROOT, write()), [Undecidable, Undecidable, Skipped, Skipped]);
    assert_eq!(outcomes(&changes, ROOT, write()), [Applied; 4]);

    let active = Replay::new(&Content::default()).alarms_after(&entries(1, &changes[..3]));
    assert_eq!(active, [AlarmMember { member_id: 1, alarm: AlarmType::Nospace as i32 }]);
}

#[test]
fn a_change_that_our_store_makes_otherwise_is_left_to_etcd() {
    assert_eq!(outcomes(&[], ROOT, grant("")), [Applied; 4]);
    assert_eq!(outcomes(&[], ROOT, grant("c")), [Undecidable; 4]);
    assert_eq!(outcomes(&[], ROOT, grant("A")), [Undecidable, Undecidable, Skipped, Skipped]);

    let empty = pb::AuthUserChangePasswordRequest { name: "app".into(), ..Default::default() };
    assert_eq!(
        outcomes(&[], ROOT, request!(auth_user_change_password: empty)),
        [Undecidable, Applied, Applied, Applied]
    );
}
