//! Tests that a v2 key lives for its TTL, whatever the members' wall clocks show.

use super::cluster::Cluster;
use crate::api::Input;
use quorate_proto::quoratepb::command::Operation;
use quorate_proto::quoratepb::{Command, V2Change};

const SECOND: i64 = 1_000_000_000;
const HOUR: i64 = 3_600 * SECOND;
const BEGUN: i64 = 1_800_000_000 * SECOND;

/// Advances time by half a second, and gives every member a wall clock reading that is off by `off_ns`.
fn pass(cluster: &mut Cluster, off_ns: i64) {
    (0..5).for_each(|_| cluster.tick_all());
    let at_ms = cluster.now_ms;
    for id in cluster.running() {
        let v2_deadline_ns = cluster.member(id).store.v2_deadlines_ns.iter().min().copied();
        cluster
            .input(id, Input::TimeOfDay { unix_ns: BEGUN + at_ms as i64 * 1_000_000 + off_ns, at_ms, v2_deadline_ns });
    }
    cluster.settle();
}

/// Sets a key with a TTL of 20 s through a follower whose clock is off by `follower_off_ns`. After 5 s, `event` runs,
/// and from then on all wall clocks are off by `step_ns`. Returns how long the key lives, in milliseconds.
fn life_ms(follower_off_ns: i64, step_ns: i64, event: fn(&mut Cluster)) -> u64 {
    let mut cluster = Cluster::new(&[1, 2, 3], &[], |config| config.early_election = true);
    cluster.elect(1);
    pass(&mut cluster, 0);

    let (begun_ms, time_ns) = (cluster.now_ms, BEGUN + follower_off_ns);
    let change = V2Change { time_ns, expiration_ns: time_ns + 20 * SECOND, ..V2Change::default() };
    let command = Command { id: 1, operation: Some(Operation::V2Change(Box::new(change))), ..Command::default() };
    cluster.input(2, Input::Propose(vec![command]));
    cluster.settle();
    (0..10).for_each(|_| pass(&mut cluster, 0));

    event(&mut cluster);
    for _ in 0..100 {
        pass(&mut cluster, step_ns);
        if cluster.member(3).store.v2_deadlines_ns.is_empty() {
            break;
        }
    }
    cluster.now_ms - begun_ms
}

#[test]
fn no_clock_shortens_or_prolongs_a_key() {
    let events: [fn(&mut Cluster); 3] = [
        |_| {},
        |cluster| cluster.crash(1),
        |cluster| {
            for id in [1, 2, 3] {
                cluster.checkpoint(id);
                cluster.crash(id);
                cluster.start(id);
            }
        },
    ];
    for (number, event) in events.into_iter().enumerate() {
        for (follower_off_ns, step_ns) in [(0, 0), (-HOUR, 0), (HOUR, 0), (0, -HOUR), (0, HOUR)] {
            let life_ms = life_ms(follower_off_ns, step_ns, event);
            assert!((20_000..=21_500).contains(&life_ms), "{life_ms} ms: {number} {follower_off_ns} {step_ns}");
        }
    }
}
