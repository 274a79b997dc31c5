//! A v2 tree and log as etcd 3.4 writes them, read into ours.

use super::*;
use crate::messages::{ConfChange, Entry, RaftSnapshot, SnapshotFile, SnapshotMetadata, V2Request};
use prost::Message;
use quorate_proto::quoratepb::V2Node;
use quorate_testing::SeededRandom;

/// A tree as etcd 3.4 writes it: one member, `/a/b` with a time to live, and a ring of four events that began anew.
const TREE: &str = r#"{"Root":{"Path":"/","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","Value":"",
"Children":{"0":{"Path":"/0","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":
{"members":{"Path":"/0/members","CreatedIndex":1,"ModifiedIndex":1,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":
{"a1":{"Path":"/0/members/a1","CreatedIndex":1,"ModifiedIndex":1,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":{}}}}}},
"1":{"Path":"/1","CreatedIndex":0,"ModifiedIndex":0,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":
{"a":{"Path":"/1/a","CreatedIndex":4,"ModifiedIndex":4,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":
{"b":{"Path":"/1/a/b","CreatedIndex":4,"ModifiedIndex":6,"ExpireTime":"2030-01-01T00:00:00.5Z","Value":"x\u003c","Children":null}}}}}}},
"WatcherHub":{"EventHistory":{"Queue":{"Events":[
{"action":"set","node":{"key":"/1/a/b","value":"2","modifiedIndex":5,"createdIndex":5},"prevNode":{"key":"/1/a/b","value":"1","modifiedIndex":4,"createdIndex":4}},
{"action":"update","node":{"key":"/1/a/b","value":"x\u003c","expiration":"2030-01-01T00:00:00.5Z","ttl":9,"modifiedIndex":6,"createdIndex":4},"refresh":true},
{"action":"set","node":{"key":"/0/version","value":"3.4.0","modifiedIndex":3,"createdIndex":3}},
{"action":"set","node":{"key":"/1/a/b","value":"1","modifiedIndex":4,"createdIndex":4}}],
"Size":4,"Front":2,"Back":2,"Capacity":4},"StartIndex":3,"LastIndex":6}},"CurrentIndex":6,"Stats":{},"CurrentVersion":2}"#;

fn file(json: &str, index: u64) -> Vec<u8> {
    let data = json.as_bytes().to_vec().into();
    let data = RaftSnapshot { data, metadata: Some(SnapshotMetadata { index, conf_state: None }) }.encode_to_vec();
    SnapshotFile { crc: crc32c::crc32c(&data), data: data.into() }.encode_to_vec()
}

fn request(method: &str, path: &str, value: &str) -> V2Request {
    let [method, path, value] = [method, path, value].map(|text| text.to_owned().into());
    V2Request { method, path, value, ..V2Request::default() }
}

fn entry(kind: i32, message: &impl Message) -> Entry {
    Entry { kind, term: 1, index: 9, data: message.encode_to_vec().into() }
}

fn node(path: &str, value: &str, modified_index: u64, created_index: u64) -> V2Node {
    let dir = value.is_empty();
    let (path, value) = (path.to_owned().into(), value.to_owned().into());
    V2Node { path, dir, value, modified_index, created_index, ..V2Node::default() }
}

#[test]
fn a_snapshot_and_the_log_behind_it_become_the_tree_that_was() {
    let snapshot = Snapshot::read(&file(TREE, 12)).expect("whole");
    assert_eq!((snapshot.index, snapshot.record.index), (12, 6));
    let dying = V2Node { expiration_ns: 1_893_456_000_500_000_000, ..node("/1/a/b", "x<", 6, 4) };
    assert_eq!(snapshot.record.nodes[1..], [node("/1/a", "", 4, 4), dying]);
    let add = |node_id, context: &str| ConfChange { kind: 0, node_id, context: context.to_owned().into() };
    let remove = ConfChange { kind: 1, node_id: 0xb2, ..ConfChange::default() };
    let steps = [
        entry(0, &request("PUT", "/0/members/a1/attributes", "{}")), // 7
        entry(1, &add(0xb2, "{}")),                                  // 8
        entry(1, &add(0xb2, "{}")),                                  // it is there
        entry(1, &add(0xb2, r#"{"isPromote":true}"#)),               // 9
        entry(1, &remove),                                           // 10, 11
        entry(0, &request("PUT", "/0/members/b2/attributes", "{}")), // it is gone
        entry(0, &request("PUT", "/0/version", "3.4.0")),            // 12
        entry(0, &request("PUT", "/1/c", "c")),                      // 13
        entry(0, &V2Request { prev_exist: Some(false), ..request("PUT", "/1/c", "d") }),
        entry(0, &V2Request { time: 1_893_456_000_500_000_000, ..request("SYNC", "", "") }), // 14
        entry(0, &request("QGET", "/1/c", "")),
    ];
    let record = tree(snapshot, steps.iter().filter_map(step_of), 0);
    assert_eq!(record.index, 14);
    assert_eq!(record.nodes[1..], [node("/1/a", "", 4, 4), node("/1/c", "c", 13, 13)]);
    let indexes = record.events.iter().map(|event| event.node.as_ref().map_or(0, |node| node.modified_index));
    assert!(indexes.eq(3..=14), "the history goes on where it ended");
    assert!(record.events[3].refresh && !record.events[2].refresh);
}

#[test]
fn a_history_with_a_gap_is_left_out() {
    let snapshot =
        Snapshot::read(&file(&TREE.replace(r#""CurrentIndex":6"#, r#""CurrentIndex":7"#), 12)).expect("whole");
    assert_eq!(snapshot.record.events.len(), 4);
    let record = tree(snapshot, [Step::Version], 0);
    assert_eq!((record.index, record.events.len()), (8, 1));
}

#[test]
fn requests_of_the_v3_api_are_no_steps() {
    use crate::messages::InternalRequest;
    use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
    let put = PutRequest { key: "PUT".into(), ..PutRequest::default() };
    let delete_range = DeleteRangeRequest { key: "DELETE".into(), ..DeleteRangeRequest::default() };
    for request in [
        InternalRequest { put: Some(put), ..InternalRequest::default() },
        InternalRequest { delete_range: Some(delete_range), ..InternalRequest::default() },
    ] {
        assert_eq!(step_of(&entry(0, &request)), None);
    }
}

#[test]
fn damage_and_depth_are_told() {
    let whole = file(TREE, 12);
    for seed in 0..500 {
        let mut random = SeededRandom::new(seed);
        let mut bytes = whole.clone();
        let at = random.below(bytes.len() as u64) as usize;
        bytes[at] ^= 1 << random.below(8);
        let _ = Snapshot::read(&bytes);
        bytes.truncate(at);
        assert!(matches!(Snapshot::read(&bytes), Err(SnapshotError::Damaged)), "seed {seed}");
    }
    assert!(matches!(Snapshot::read(&file("{}", 1)), Err(SnapshotError::Unknown(_))));
    let directory = r#"{"CreatedIndex":1,"ModifiedIndex":1,"ExpireTime":"0001-01-01T00:00:00Z","Value":"","Children":"#;
    let deep = |levels| {
        let (begin, end) = (format!("{directory}{{\"1\":").repeat(levels), "}}".repeat(levels));
        let json = format!(r#"{{"Root":{begin}{directory}null}}{end},"CurrentIndex":1}}"#);
        Snapshot::read(&file(&json, 1)).map(|snapshot| snapshot.record.nodes.len())
    };
    assert_eq!(deep(60).expect("deep, but whole"), 60);
    let refused = deep(1_000).expect_err("too deep").to_string();
    assert!(refused.contains("quorate ctl --v2 copy"), "{refused}");
}
