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
    // For each live lease, the time of its last grant or renewal, and its TTL.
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
    check_remaining_ttls(events, calls)?;
    check_reported_ttls(events, calls, bounds.drift_ppm)
}

/// One lease from its grant to its end, if it had one.
struct Lifetime<'a> {
    granted: &'a LeaseEvent,
    ended: Option<&'a LeaseEvent>,
}

/// Checks the leader's replies: a lease lives at least for the reported time, and a lease that is reported as missing did not
/// exist.
fn check_reported_ttls(events: &[LeaseEvent], calls: &[Call], drift_ppm: u64) -> Result<(), Violation> {
    let mut lifetimes: BTreeMap<i64, Vec<Lifetime<'_>>> = BTreeMap::new();
    for event in events {
        match event.step {
            LeaseStep::Granted(id) => lifetimes.entry(id).or_default().push(Lifetime { granted: event, ended: None }),
            LeaseStep::Revoked(id) | LeaseStep::Expired(id) => {
                lifetimes
                    .get_mut(&id)
                    .and_then(|lifetimes| lifetimes.last_mut())
                    .expect("only living leases end")
                    .ended = Some(event);
            }
            LeaseStep::Renewed(_) => {}
        }
    }

    for call in calls {
        let (Request::LeaseAtLeader { id, .. }, Outcome::Answered(Observed::Remaining(reported_ms))) =
            (&call.request, &call.outcome)
        else {
            continue;
        };
        let mut lifetimes = lifetimes.get(id).into_iter().flatten();
        let is_true = match reported_ms {
            Some(reported_ms) => {
                lifetimes.any(|lifetime| lasts_as_reported(lifetime, call, reported_ms * 1000, drift_ppm))
            }
            None => !lifetimes.any(|lifetime| {
                lifetime.granted.applied_us < call.invoked_us
                    && lifetime.ended.is_none_or(|end| end.proposed_us > call.completed_us)
            }),
        };
        if !is_true {
            return Err(Violation::new(NAME, format!("lease {id:x} does not live as it was told: {call:?}")));
        }
    }
    Ok(())
}

/// Returns whether the lease existed during the call, and did not expire before the reported time.
fn lasts_as_reported(lifetime: &Lifetime<'_>, call: &Call, reported_us: u64, drift_ppm: u64) -> bool {
    let promised_us = call.invoked_us + reported_us - reported_us * 2 * drift_ppm / 1_000_000;
    let lasts = |end: &LeaseEvent| {
        let is_early = matches!(end.step, LeaseStep::Expired(_)) && reported_us > 0 && end.proposed_us < promised_us;
        end.applied_us >= call.invoked_us && !is_early
    };
    lifetime.granted.proposed_us <= call.completed_us
        && reported_us <= lifetime.granted.ttl_s as u64 * 1_000_000
        && lifetime.ended.is_none_or(lasts)
}

/// Checks that no reported TTL exceeds the granted TTL.
fn check_remaining_ttls(events: &[LeaseEvent], calls: &[Call]) -> Result<(), Violation> {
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
    fn a_lease_that_never_expires_is_found_in_a_healthy_cluster() {
        let granted = event(LeaseStep::Granted(1), 100);
        assert!(check(&[granted], &[], BOUNDS).is_err());
        check(&[granted], &[], LeaseBounds { healthy_since_us: 2_000_000, ..BOUNDS }).unwrap();
        check(&[granted, event(LeaseStep::Revoked(1), 200)], &[], BOUNDS).unwrap();
    }
}
