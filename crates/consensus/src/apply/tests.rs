//! Tests the apply loop with a store in memory: which tasks wait, and which events the loop reports.

use super::*;
use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType, Member, PutRequest, RangeRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, CommandBatch, ConfState};
use quorate_store::auth::cluster_caller;
use quorate_store::storage::revlog::RevLogConfig;
use quorate_store::store::{Bootstrap, StoreConfig};
use quorate_testing::MemoryDisk;
use std::sync::Arc;

/// Returns the apply loop of member 1 in a cluster of `members` members.
fn apply_loop(members: u64) -> ApplyLoop<&'static str> {
    let config = StoreConfig { revlog: RevLogConfig { segment_bytes: 1 << 20, buffer_bytes: 1 << 16 } };
    let table = (1..=members).map(|id| Member { id, ..Member::default() }).collect();
    let conf_state = ConfState { voters: (1..=members).collect(), ..ConfState::default() };
    let bootstrap = Bootstrap { members: table, conf_state };
    let store = Store::open(Arc::new(MemoryDisk::new()), "store", config, bootstrap).expect("an empty disk");
    ApplyLoop::new(store, 1)
}

fn put(index: u64) -> CommittedEntry {
    let put = PutRequest { key: Bytes::from(format!("{index}")), ..PutRequest::default() };
    let command = Command { id: index, operation: Some(Operation::Put(put)), ..Command::default() };
    let batch = CommandBatch { commands: vec![command] };
    CommittedEntry { index, term: 1, payload: Payload::Commands(batch.encode_to_vec().into()) }
}

/// Applies all queued entries, and returns the index that was reached.
fn apply_all(apply_loop: &mut ApplyLoop<&'static str>) -> Option<u64> {
    while let Some(entry) = apply_loop.next_entry() {
        let outcome = apply_loop.apply(entry, &|_| true).expect("a sound disk").expect("nothing is wrong");
        assert_eq!(outcome.replies.len(), 1);
    }
    apply_loop.handle_problem();
    apply_loop.take_applied_index()
}

fn reported(apply_loop: &mut ApplyLoop<&'static str>) -> Vec<String> {
    apply_loop.take_events().iter().map(|event| format!("{event:?}")).collect()
}

fn keys(apply_loop: &ApplyLoop<&'static str>) -> i64 {
    let all = RangeRequest { key: Bytes::from_static(&[0]), range_end: Bytes::from_static(&[0]), ..Default::default() };
    apply_loop.store.reader().range(&all).expect("a sound store").count
}

#[test]
fn a_store_in_quarantine_is_left_alone_until_another_takes_its_place() {
    let mut apply_loop = apply_loop(3);
    assert!(matches!(apply_loop.admit(Task::Entries(vec![put(1), put(2)])), Some(Step::Apply)));
    assert_eq!((apply_all(&mut apply_loop), keys(&apply_loop)), (Some(2), 2));

    apply_loop.handle_corruption("a bit turned over".to_owned());
    assert!(apply_loop.is_quarantined() && !apply_loop.can_modify_store());
    assert_eq!(reported(&mut apply_loop), ["Quarantined(\"a bit turned over\")", "Node(StoreQuarantined)"]);
    assert!(apply_loop.admit(Task::Entries(vec![put(3), put(4)])).is_none(), "it waits for the other store");
    assert!(apply_loop.admit(Task::Ordered("a backup")).is_none());
    assert!(matches!(apply_loop.admit(Task::Immediate("a snapshot")), Some(Step::Custom("a snapshot"))));
    assert!(apply_loop.admit(Task::BuildSnapshot).is_none());
    assert_eq!(reported(&mut apply_loop), ["Node(SnapshotBuilt(None))"]);
    assert!(apply_loop.admit(Task::GiveUpRepair).is_none());
    assert_eq!(reported(&mut apply_loop), ["NoRepairSource"]);
    assert!(apply_loop.next_entry().is_none());

    // The replacement store has already applied entry 3, the first of the two held entries.
    let mut other = self::apply_loop(3);
    other.admit(Task::Entries(vec![put(1), put(2), put(3)]));
    apply_all(&mut other);
    apply_loop.store = other.store;
    apply_loop.installed(SnapshotPoint { index: 3, term: 1, conf_state: ConfState::default() });
    assert_eq!((apply_all(&mut apply_loop), keys(&apply_loop)), (Some(4), 4));
    assert!(apply_loop.can_modify_store());
    assert_eq!(reported(&mut apply_loop)[1..], ["Replaced(3)", "Node(OwnAlarm { is_active: false })"]);
}

#[test]
fn at_most_a_gibibyte_of_entries_waits_for_a_repair() {
    let mut apply_loop = apply_loop(3);
    apply_loop.handle_corruption("a bit turned over".to_owned());
    apply_loop.take_events();

    let mebibyte = Bytes::from(vec![0; 1 << 20]);
    let entry = |index| CommittedEntry { index, term: 1, payload: Payload::Commands(mebibyte.clone()) };
    apply_loop.admit(Task::Entries((1..=1024).map(entry).collect()));
    assert_eq!(reported(&mut apply_loop), [""; 0]);
    apply_loop.admit(Task::Entries(vec![put(1025)]));
    assert_eq!(reported(&mut apply_loop), ["BacklogOverflow"]);
}

#[test]
fn a_single_node_keeps_serving_a_damaged_store() {
    let mut apply_loop = apply_loop(1);
    apply_loop.handle_corruption("a bit turned over".to_owned());
    assert_eq!(reported(&mut apply_loop), ["Unrepaired(\"a bit turned over\")", "Node(StoreDamaged)"]);
    assert!(matches!(apply_loop.admit(Task::Entries(vec![put(1)])), Some(Step::Apply)));
    assert_eq!(apply_all(&mut apply_loop), Some(1));
}

#[test]
fn a_report_of_damage_counts_only_while_the_store_is_damaged() {
    for members in [1, 3] {
        let mut apply_loop = apply_loop(members);
        for overtaken in [Task::FoundCorruption("a bit turned over".to_owned()), Task::RecordsLost] {
            assert!(apply_loop.admit(overtaken).is_none());
            assert_eq!(reported(&mut apply_loop), [""; 0]);
            assert!(apply_loop.can_modify_store());
        }
    }

    let mut apply_loop = apply_loop(3);
    apply_loop.store.quarantine("a bit turned over");
    apply_loop.admit(Task::FoundCorruption("a bit turned over".to_owned()));
    assert_eq!(reported(&mut apply_loop), ["Quarantined(\"a bit turned over\")", "Node(StoreQuarantined)"]);
}

#[test]
fn what_a_new_store_holds_already_is_not_applied_again() {
    let mut apply_loop = apply_loop(3);
    apply_loop.admit(Task::Entries(vec![put(1), put(2)]));
    apply_all(&mut apply_loop);
    assert!(matches!(apply_loop.admit(Task::Entries(vec![put(1), put(2)])), Some(Step::Apply)));
    assert_eq!((apply_all(&mut apply_loop), keys(&apply_loop)), (Some(2), 2));
}

#[test]
fn tasks_wait_behind_an_entry_that_waits_for_a_record() {
    let mut apply_loop = apply_loop(3);
    apply_loop.is_stalled = true;
    apply_loop.entries.push_back(put(1));
    assert!(apply_loop.admit(Task::Ordered("a checkpoint")).is_none());
    assert!(apply_loop.admit(Task::Entries(vec![put(2)])).is_none());
    assert!(apply_loop.next_postponed().is_none() && apply_loop.next_entry().is_none());
    assert!(matches!(apply_loop.admit(Task::Immediate("a stop")), Some(Step::Custom("a stop"))));
    assert!(matches!(apply_loop.admit(Task::RecordsRepaired), Some(Step::Apply)));
    assert_eq!(apply_all(&mut apply_loop), Some(1));
    let next = apply_loop.next_postponed().expect("a checkpoint");
    assert!(matches!(apply_loop.admit(next), Some(Step::Custom("a checkpoint"))));
    let next = apply_loop.next_postponed().expect("entries");
    assert!(matches!(apply_loop.admit(next), Some(Step::Apply)));
    assert_eq!((apply_all(&mut apply_loop), keys(&apply_loop)), (Some(2), 2));
}

/// Applies an alarm that the cluster raises for a member.
fn raise(apply_loop: &mut ApplyLoop<&'static str>, member_id: u64, alarm: AlarmType) {
    let request = AlarmRequest { action: AlarmAction::Activate as i32, member_id, alarm: alarm as i32 };
    let operation = Some(Operation::Alarm(request));
    let batch = CommandBatch {
        commands: vec![Command { id: 1, operation, caller: Some(cluster_caller()), ..Command::default() }],
    };
    let index = apply_loop.store.reader().applied_index() + 1;
    let entry = CommittedEntry { index, term: 1, payload: Payload::Commands(batch.encode_to_vec().into()) };
    apply_loop.admit(Task::Entries(vec![entry]));
    apply_all(apply_loop);
}

/// A store that has just replaced a corrupt one still holds the alarm. If all members stop then, none has a better one.
#[test]
fn a_sound_store_that_holds_its_members_alarm_is_trusted_at_a_start() {
    let mut before = apply_loop(3);
    raise(&mut before, 1, AlarmType::Corrupt);

    let mut restarted = ApplyLoop::new(before.store, 1);
    restarted.begin();
    assert_eq!(reported(&mut restarted), ["Node(OwnAlarm { is_active: true })"]);
}

/// Such an alarm was on its way when its member was removed, and nobody would take it back.
#[test]
fn the_cluster_raises_no_alarm_for_a_member_that_it_no_longer_has() {
    let mut apply_loop = apply_loop(3);
    raise(&mut apply_loop, 4, AlarmType::Nospace);
    assert!(apply_loop.store.reader().health().alarms().is_empty());

    raise(&mut apply_loop, 3, AlarmType::Nospace);
    assert_eq!(apply_loop.store.reader().health().alarms().len(), 1);
}
