//! Tests of lease renewals, which bypass the log: later leaders must learn of them, and they must work while disks
//! hang.

use super::cluster::{Cluster, change, grant, member, put, revoke};
use super::stalled_disks::{Part, settle_without, ticks_without};
use crate::api::{Input, Refusal};
use quorate_proto::quoratepb::LeaseRequest;
use quorate_proto::quoratepb::member_change::Action;

/// Number of leases. In tests, they do not fit into one message, so every transfer of deadlines takes several pages.
const LEASES: i64 = 11;

/// Returns a cluster that member 1 leads, with the leases 1 to [`LEASES`] granted for 10 s each.
fn with_leases(voters: &[u64]) -> Cluster {
    let mut cluster = Cluster::new(voters, &[], |_| {});
    cluster.elect(1);
    cluster.input(1, Input::Propose((1..=LEASES).map(|id| grant(id as u64, id, 10)).collect()));
    cluster.settle();
    ticks(&mut cluster, 2);
    cluster
}

fn ticks(cluster: &mut Cluster, count: u64) {
    (0..count).for_each(|_| cluster.tick_all());
}

/// Sends a request, and returns its ticket.
fn send(cluster: &mut Cluster, at: u64, id: i64, renews: bool) -> u64 {
    let ticket = cluster.now_ms * 1_000 + id as u64 * 2 + u64::from(renews);
    cluster.input(at, Input::LeaseRequests(vec![LeaseRequest { ticket, id, renews }]));
    ticket
}

/// Sends a request, and returns the reply if it arrives without any tick.
fn request_lease(cluster: &mut Cluster, at: u64, id: i64, renews: bool) -> Option<Option<u64>> {
    let ticket = send(cluster, at, id, renews);
    cluster.settle();
    cluster.member(at).lease_replies.remove(&ticket)
}

fn remaining_ms(cluster: &mut Cluster, at: u64, id: i64) -> u64 {
    request_lease(cluster, at, id, false).expect("a reply").expect("the lease")
}

fn isolate(cluster: &mut Cluster, ids: &[u64]) {
    let all = cluster.running();
    cluster.cut = ids.iter().flat_map(|&id| all.iter().flat_map(move |&other| [(id, other), (other, id)])).collect();
}

/// Crashes the leader `from`, and makes `to` the new leader.
fn fail_over(cluster: &mut Cluster, from: u64, to: u64) {
    cluster.crash(from);
    cluster.cut.clear();
    for id in cluster.running() {
        cluster.input(id, Input::PeerLost { peer: from, refused: true });
    }
    cluster.settle();
    ticks(cluster, 2);
    cluster.elect(to);
    ticks(cluster, 2);
}

#[test]
fn a_renewal_writes_nothing() {
    let mut cluster = with_leases(&[1, 2, 3]);
    ticks(&mut cluster, 30);
    cluster.notes.clear();
    for at in [1, 2, 3] {
        assert_eq!(request_lease(&mut cluster, at, at as i64, true), Some(Some(10_000)));
        assert_eq!(request_lease(&mut cluster, at, 99, true), Some(None));
    }
    assert!(!cluster.notes.iter().any(|note| note.contains("persist")), "{:#?}", cluster.notes);
}

/// The client sleeps for a whole TTL between renewals, so each of them arrives after the deadline.
#[test]
fn a_lease_outlasts_its_ttl_by_as_much_as_in_etcd() {
    let mut cluster = with_leases(&[1, 2, 3]);
    for at in [1, 2, 3] {
        assert_eq!(request_lease(&mut cluster, at, 1, true), Some(Some(10_000)));
        ticks(&mut cluster, 103);
        assert_eq!(remaining_ms(&mut cluster, at, 1), 0);
    }
    ticks(&mut cluster, 2);
    assert_eq!(request_lease(&mut cluster, 1, 1, true), Some(None));
}

#[test]
fn a_renewal_waits_for_a_quorum() {
    let mut cluster = with_leases(&[1, 2, 3]);
    isolate(&mut cluster, &[1]);
    let ticket = send(&mut cluster, 1, 1, true);
    ticks(&mut cluster, 60);
    assert!(cluster.member(1).lease_replies.is_empty());
    assert_eq!(cluster.member(1).refused, [(ticket, Refusal::NoLeader)]);
}

#[test]
fn a_leader_that_missed_a_renewal_learns_it_from_the_quorum() {
    let mut cluster = with_leases(&[1, 2, 3]);
    ticks(&mut cluster, 60);
    isolate(&mut cluster, &[2]);
    assert_eq!(request_lease(&mut cluster, 1, LEASES, true), Some(Some(10_000)));

    fail_over(&mut cluster, 1, 2);
    assert!(remaining_ms(&mut cluster, 2, LEASES) >= 9_600);
    assert!(remaining_ms(&mut cluster, 2, 1) <= 4_000, "the others go on where they were");
}

#[test]
fn a_member_that_lost_its_memory_answers_for_the_worst_case() {
    let mut cluster = with_leases(&[1, 2, 3]);
    ticks(&mut cluster, 60);
    isolate(&mut cluster, &[2]);
    assert_eq!(request_lease(&mut cluster, 1, 1, true), Some(Some(10_000)));

    // Member 3 is asked for its deadlines before its store has reapplied the grant.
    cluster.crash(3);
    cluster.crash(1);
    cluster.start(3);
    cluster.cut.clear();
    cluster.input(2, Input::PeerLost { peer: 1, refused: true });
    let ticket = send(&mut cluster, 2, 1, false);
    ticks_without(&mut cluster, 4, &[3], Part::Store);
    assert!(cluster.member(2).lease_replies[&ticket] >= Some(9_600));
}

/// Each member is killed while it leads, and then restarts. The leases of dead clients still expire at their original
/// deadlines.
#[test]
fn elections_and_restarts_give_no_new_ttl() {
    let mut cluster = with_leases(&[1, 2, 3]);
    let begun_ms = cluster.now_ms;
    for (from, to) in [(1, 2), (2, 3), (3, 1), (1, 2)] {
        ticks(&mut cluster, 10);
        fail_over(&mut cluster, from, to);
        cluster.start(from);
        ticks(&mut cluster, 3);
        let left_ms = 10_000 - (cluster.now_ms - begun_ms);
        let told_ms = remaining_ms(&mut cluster, from, LEASES);
        assert!(told_ms.abs_diff(left_ms) <= 600, "{told_ms} ms, not {left_ms}");
    }
    ticks(&mut cluster, 40);
    assert!(cluster.member(2).store.leases.is_empty());
}

#[test]
fn a_follower_that_was_cut_off_prolongs_nothing() {
    let mut cluster = with_leases(&[1, 2, 3]);
    isolate(&mut cluster, &[3]);
    ticks(&mut cluster, 60);
    cluster.cut.clear();
    ticks(&mut cluster, 3);
    fail_over(&mut cluster, 1, 3);
    assert!(remaining_ms(&mut cluster, 3, 1) <= 3_600);
}

#[test]
fn time_without_a_leader_does_not_count() {
    let mut cluster = with_leases(&[1, 2, 3]);
    ticks(&mut cluster, 48);
    isolate(&mut cluster, &[1, 2, 3]);
    ticks(&mut cluster, 150);
    cluster.cut.clear();
    cluster.elect(2);
    ticks(&mut cluster, 2);
    assert!((4_000..6_000).contains(&remaining_ms(&mut cluster, 3, 1)));
}

/// The new leader's store hangs before it applies the first entry of the term. So that leader renews no lease, and
/// eventually transfers leadership.
#[test]
fn time_under_a_leader_that_never_served_does_not_count() {
    let mut cluster = with_leases(&[1, 2, 3]);
    ticks(&mut cluster, 48);
    cluster.input(1, Input::TransferLeader { to: 2 });
    settle_without(&mut cluster, &[1, 2, 3], Part::Store);
    assert_eq!(ticks_without(&mut cluster, 150, &[1, 2, 3], Part::Store), [2]);

    let successor = *ticks_without(&mut cluster, 5, &[2], Part::Store).last().expect("a leader");
    assert_ne!(successor, 2);
    assert!((4_000..6_000).contains(&remaining_ms(&mut cluster, successor, 1)));
}

#[test]
fn planned_transfers_prolong_nothing() {
    let mut cluster = with_leases(&[1, 2, 3]);
    let begun_ms = cluster.now_ms;
    for to in [2, 3, 1, 2, 3, 1] {
        ticks(&mut cluster, 10);
        cluster.elect(to);
    }
    ticks(&mut cluster, 2);
    assert!(remaining_ms(&mut cluster, 1, 1) <= 10_000 - (cluster.now_ms - begun_ms) + 300);
}

#[test]
fn sessions_live_while_every_disk_or_store_stands_still() {
    for part in [Part::Disk, Part::Store] {
        let mut cluster = with_leases(&[1, 2, 3]);
        cluster.input(1, Input::Propose(vec![put(100, 10)]));
        for round in 0..10 {
            ticks_without(&mut cluster, 30, &[1, 2, 3], part);
            let at = round % 3 + 1;
            let ticket = send(&mut cluster, at, 1, true);
            settle_without(&mut cluster, &[1, 2, 3], part);
            assert_eq!(cluster.member(at).lease_replies[&ticket], Some(10_000));
        }
        ticks(&mut cluster, 5);
        assert_eq!(cluster.member(2).store.leases.keys().collect::<Vec<_>>(), [&1]);
    }
}

/// A follower may answer its client before the leader's store has applied the entry.
#[test]
fn a_renewal_comes_after_a_committed_grant_or_revocation() {
    let mut cluster = with_leases(&[1, 2, 3]);
    cluster.input(2, Input::Propose(vec![grant(100, 50, 5), revoke(101, 1)]));
    settle_without(&mut cluster, &[1], Part::Store);
    let tickets = [send(&mut cluster, 2, 50, true), send(&mut cluster, 2, 1, true)];
    settle_without(&mut cluster, &[1], Part::Store);
    assert!(cluster.member(2).lease_replies.is_empty());
    cluster.settle();
    assert_eq!(tickets.map(|ticket| cluster.member(2).lease_replies[&ticket]), [Some(5_000), None]);
}

#[test]
fn a_lease_whose_expiry_is_proposed_is_not_renewed() {
    let mut cluster = with_leases(&[1, 2, 3]);
    ticks_without(&mut cluster, 104, &[1, 2, 3], Part::Disk);
    let ticket = send(&mut cluster, 1, 1, true);
    settle_without(&mut cluster, &[1, 2, 3], Part::Disk);
    assert!(cluster.member(1).lease_replies.is_empty());
    cluster.settle();
    assert_eq!(cluster.member(1).lease_replies[&ticket], None);
}

/// A follower may have applied the expiry, and told a client that the lease is gone.
#[test]
fn a_query_comes_after_a_committed_expiry() {
    let mut cluster = with_leases(&[1, 2, 3]);
    ticks_without(&mut cluster, 104, &[1, 2, 3], Part::Disk);
    settle_without(&mut cluster, &[1], Part::Store);
    let ticket = send(&mut cluster, 2, 1, false);
    settle_without(&mut cluster, &[1], Part::Store);
    assert!(cluster.member(2).lease_replies.is_empty());
    cluster.settle();
    assert_eq!(cluster.member(2).lease_replies[&ticket], None);
}

/// Renewals of a lease whose expiry is already proposed are resent for as long as their callers wait. The copies add up
/// to several times the leader's limit of waiting requests.
#[test]
fn late_renewals_in_a_stall_keep_no_other_lease_from_being_renewed() {
    let mut cluster = with_leases(&[1, 2, 3]);
    cluster.input(1, Input::Propose(vec![grant(100, 50, 60)]));
    cluster.settle();
    ticks_without(&mut cluster, 104, &[1, 2, 3], Part::Disk);

    let late = (1..=600).map(|ticket| LeaseRequest { ticket, id: 1, renews: true });
    cluster.input(2, Input::LeaseRequests(late.collect()));
    ticks_without(&mut cluster, 20, &[1, 2, 3], Part::Disk);

    let ticket = send(&mut cluster, 3, 50, true);
    settle_without(&mut cluster, &[1, 2, 3], Part::Disk);
    assert_eq!(cluster.member(3).lease_replies.get(&ticket), Some(&Some(60_000)));
}

/// Only members 1, 2 and 3 have the renewal. After 2 and 3 are removed, members 4 and 5 form a quorum, so they must get
/// the renewal first.
#[test]
fn voters_change_only_while_their_quorum_has_every_renewal() {
    let mut cluster = with_leases(&[1, 2, 3, 4, 5]);
    ticks(&mut cluster, 60);
    isolate(&mut cluster, &[4, 5]);
    assert_eq!(request_lease(&mut cluster, 1, 1, true), Some(Some(10_000)));
    cluster.cut.clear();

    let removal = |id| change(100 + id, Action::Remove, member(id, false), false);
    cluster.input(1, Input::Propose(vec![removal(2), removal(3)]));
    cluster.settle();
    assert_eq!(cluster.member(1).store.conf_state.voters, [1, 3, 4, 5]);
    ticks(&mut cluster, 2);
    assert_eq!(cluster.member(1).store.conf_state.voters, [1, 4, 5]);

    fail_over(&mut cluster, 1, 4);
    assert!(remaining_ms(&mut cluster, 4, 1) >= 9_000);
}

/// etcd may renew a lease for three election timeouts, so a lease of 2 s must last for 5 s, whichever member leads by then.
#[test]
fn leases_count_down_only_after_the_grace_period_of_a_takeover() {
    for failover_ms in [None, Some(1_000), Some(2_500), Some(3_500)] {
        let tick_until = |cluster: &mut Cluster, until_ms| {
            while cluster.now_ms < until_ms {
                cluster.tick_all();
            }
        };
        let mut cluster = Cluster::new(&[1, 2, 3], &[], |config| config.etcd_may_lead = true);
        let begun_ms = cluster.now_ms;
        cluster.elect(1);
        cluster.input(1, Input::Propose(vec![grant(1, 1, 2)]));
        cluster.settle();

        if let Some(failover_ms) = failover_ms {
            tick_until(&mut cluster, begun_ms + failover_ms);
            fail_over(&mut cluster, 1, 2);
        }

        tick_until(&mut cluster, begun_ms + 4_900);
        assert!(remaining_ms(&mut cluster, 2, 1) >= 100, "{failover_ms:?}");
        tick_until(&mut cluster, begun_ms + 6_000);
        assert_eq!(request_lease(&mut cluster, 2, 1, false), Some(None), "{failover_ms:?}");
    }
}
