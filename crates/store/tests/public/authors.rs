//! Each version of a key records its author.

use crate::member::{Member, put};
use quorate_proto::etcdserverpb::{CompactionRequest, LeaseGrantRequest, PutRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{HistoryRequest, LeaseExpire};
use quorate_testing::MemoryDisk;
use std::sync::Arc;

#[test]
fn a_version_keeps_its_author_as_long_as_it_is_kept() {
    let mut member = Member::new();
    for number in 0..100 {
        member.apply(Operation::Put(put(if number == 0 { "old" } else { "k" }, 30))).unwrap();
    }
    member.apply(Operation::LeaseGrant(LeaseGrantRequest { ttl: 5, id: 7 })).unwrap();
    member.apply(Operation::Put(PutRequest { lease: 7, ..put("k", 1) })).unwrap();
    member.apply(Operation::LeaseExpire(LeaseExpire { id: 7, term: 1, renewals: 1, unix_s: 9 })).unwrap();
    member.apply(Operation::Compact(CompactionRequest { revision: 100, physical: false })).unwrap();

    for _ in 0..2 {
        let history = |key: &'static str, before, limit| {
            let page = member
                .store
                .reader()
                .history(&HistoryRequest { key: key.into(), before, limit, serializable: false })
                .unwrap();
            (
                page.versions
                    .into_iter()
                    .map(|it| (it.revision, it.user, it.unix_s, it.ended_lease))
                    .collect::<Vec<_>>(),
                page.more,
            )
        };
        let by_user = |revision| (revision, format!("user {revision}"), 1, 0);
        assert_eq!(history("old", 0, 0), (vec![by_user(2)], false));
        assert_eq!(history("k", 0, 2), (vec![(103, String::new(), 9, 7), by_user(102)], true));
        assert_eq!(history("k", 102, 0), (vec![by_user(101), by_user(100)], false));

        while member.store.maintain(1 << 20).unwrap() {}
        member = member.restarted();
    }
}

/// Releases below feature level 3 must still be able to read the store.
#[test]
fn no_author_is_stored_below_the_feature_level() {
    let mut member = Member::open(Arc::new(MemoryDisk::new()));
    member.apply(Operation::Put(put("k", 1))).unwrap();
    assert!(member.store.point_in_time().records().unwrap().all(|record| record.unwrap().author.is_empty()));
}
