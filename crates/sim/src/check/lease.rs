//! Checks that no lease ends before its TTL, and that every lease ends soon after it.
//!
//! The check uses the simulator's time. It allows for the drift of members' clocks up to the scenario's bound.

use crate::check::log::LeaseEvent;
use crate::history::{Call, Observed, Outcome, Request, Violation};
use crate::model::LeaseStep;
use std::collections::BTreeMap;

const NAME: &str = "lease";

/// The tolerances of the check.
#[derive(Clone, Copy, Debug)]
pub struct LeaseBounds {
    /// The maximum drift of a member's clock, parts per million.
    pub drift_ppm: u64,
    /// The time at which the last fault ended, us.
    pub healthy_since_us: u64,
    /// How late a lease may expire in a healthy cluster, us. This covers an election, a round of Raft and a tick.
    pub late_us_max: u64,
    /// When the run ended, us.
    pub ended_us: u64,
}

/// Returns the shortest time that a lease lives after a grant or renewal if clocks drift by up to `drift_ppm`, us.
pub fn shortest_us(ttl_s: i64, drift_ppm: u64) -> u64 {
    let ttl_us = ttl_s as u64 * 1_000_000;
    ttl_us - ttl_us / 1_000_000 * drift_ppm
}

/// Checks all steps of all leases, in the order of the log.
pub fn check(events: &[LeaseEvent], calls: &[Call], bounds: LeaseBounds) -> Result<(), Violation> {
    // Since when each living lease counts, and its TTL.
    let mut running: BTreeMap<i64, (u64, i64)> = BTreeMap::new();
    for event in events {
        match event.step {
            LeaseStep::Granted(id) | LeaseStep::Renewed(id) => {
                running.insert(id, (event.applied_us, event.ttl_s));
            }
            LeaseStep::Revoked(id) => {
                running.remove(&id);
            }
            LeaseStep::Expired(id) => {
                let (since_us, ttl_s) = running.remove(&id).expect("the model expires living leases only");
                if event.proposed_us < since_us + shortest_us(ttl_s, bounds.drift_ppm) {
                    return Err(Violation::new(
                        NAME,
                        format!(
                            "lease {id:x} with a TTL of {ttl_s} s began at {since_us} us and was ended after only {} us",
                            event.proposed_us.saturating_sub(since_us)
                        ),
                    ));
                }
            }
        }
    }
    for (id, (since_us, ttl_s)) in running {
        let ttl_us = ttl_s as u64 * 1_000_000;
        let longest_us = ttl_us + ttl_us / 1_000_000 * bounds.drift_ppm + bounds.late_us_max;
        if since_us.max(bounds.healthy_since_us) + longest_us < bounds.ended_us {
            return Err(Violation::new(
                NAME,
                format!(
                    "lease {id:x} with a TTL of {ttl_s} s began at {since_us} us and still lives at {} us, though all \
                     was well since {} us",
                    bounds.ended_us, bounds.healthy_since_us
                ),
            ));
        }
    }
    remaining(events, calls)?;
    promises(events, calls, bounds.drift_ppm)
}

/// One lease from its grant to its end, if it had one.
struct Life<'a> {
    granted: &'a LeaseEvent,
    ended: Option<&'a LeaseEvent>,
}

/// What the leader says of a lease holds: it lives as long as was said, and one that is said to be gone was gone.
fn promises(events: &[LeaseEvent], calls: &[Call], drift_ppm: u64) -> Result<(), Violation> {
    let mut lives: BTreeMap<i64, Vec<Life<'_>>> = BTreeMap::new();
    for event in events {
        match event.step {
            LeaseStep::Granted(id) => lives.entry(id).or_default().push(Life { granted: event, ended: None }),
            LeaseStep::Revoked(id) | LeaseStep::Expired(id) => {
                lives.get_mut(&id).and_then(|lives| lives.last_mut()).expect("only living leases end").ended =
                    Some(event);
            }
            LeaseStep::Renewed(_) => {}
        }
    }

    for call in calls {
        let (Request::LeaseAtLeader { id, .. }, Outcome::Answered(Observed::Remaining(told_ms))) =
            (&call.request, &call.outcome)
        else {
            continue;
        };
        let mut lives = lives.get(id).into_iter().flatten();
        let is_true = match told_ms {
            Some(told_ms) => lives.any(|life| keeps(life, call, told_ms * 1000, drift_ppm)),
            None => !lives.any(|life| {
                life.granted.applied_us < call.invoked_us
                    && life.ended.is_none_or(|end| end.proposed_us > call.completed_us)
            }),
        };
        if !is_true {
            return Err(Violation::new(NAME, format!("lease {id:x} does not live as it was told: {call:?}")));
        }
    }
    Ok(())
}

/// Whether this is a lease that existed during the call, and did not expire before the time that was told.
fn keeps(life: &Life<'_>, call: &Call, told_us: u64, drift_ppm: u64) -> bool {
    let promised_us = call.invoked_us + told_us - told_us * 2 * drift_ppm / 1_000_000;
    let lasts = |end: &LeaseEvent| {
        let is_early = matches!(end.step, LeaseStep::Expired(_)) && told_us > 0 && end.proposed_us < promised_us;
        end.applied_us >= call.invoked_us && !is_early
    };
    life.granted.proposed_us <= call.completed_us
        && told_us <= life.granted.ttl_s as u64 * 1_000_000
        && life.ended.is_none_or(lasts)
}

/// Nobody is told of more time than the lease was granted.
fn remaining(events: &[LeaseEvent], calls: &[Call]) -> Result<(), Violation> {
    let mut granted: BTreeMap<i64, i64> = BTreeMap::new();
    for event in events {
        if let LeaseStep::Granted(id) = event.step {
            let ttl_s = granted.entry(id).or_insert(0);
            *ttl_s = event.ttl_s.max(*ttl_s);
        }
    }
    for call in calls {
        let (Request::LeaseRemaining(id), Outcome::Answered(Observed::Remaining(Some(remaining_ms)))) =
            (&call.request, &call.outcome)
        else {
            continue;
        };
        if granted.get(id).is_none_or(|ttl_s| *remaining_ms > *ttl_s as u64 * 1000) {
            return Err(Violation::new(NAME, format!("lease {id:x} is said to have {remaining_ms} ms left")));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: LeaseBounds =
        LeaseBounds { drift_ppm: 10_000, healthy_since_us: 0, late_us_max: 500_000, ended_us: 3_000_000 };

    fn event(step: LeaseStep, time_us: u64) -> LeaseEvent {
        LeaseEvent { step, ttl_s: 1, proposed_us: time_us, applied_us: time_us }
    }

    #[test]
    fn an_end_in_time_passes_and_an_early_one_is_found() {
        let granted = event(LeaseStep::Granted(1), 100);
        check(&[granted, event(LeaseStep::Expired(1), 1_000_100)], &[], BOUNDS).unwrap();
        check(&[granted, event(LeaseStep::Expired(1), 990_100)], &[], BOUNDS).unwrap();
        assert!(check(&[granted, event(LeaseStep::Expired(1), 900_000)], &[], BOUNDS).is_err());
        let renewed = event(LeaseStep::Renewed(1), 800_000);
        assert!(check(&[granted, renewed, event(LeaseStep::Expired(1), 1_000_100)], &[], BOUNDS).is_err());
        check(&[granted, renewed, event(LeaseStep::Expired(1), 1_800_000)], &[], BOUNDS).unwrap();
    }

    #[test]
    fn a_lease_that_never_ends_is_found_unless_the_cluster_was_ill() {
        let granted = event(LeaseStep::Granted(1), 100);
        assert!(check(&[granted], &[], BOUNDS).is_err());
        check(&[granted], &[], LeaseBounds { healthy_since_us: 2_000_000, ..BOUNDS }).unwrap();
        check(&[granted, event(LeaseStep::Revoked(1), 200)], &[], BOUNDS).unwrap();
    }
}
