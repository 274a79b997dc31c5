//! Checks that a full store does not grow, and that the NOSPACE alarm and the cluster version settle correctly.
//!
//! The model already checks which commands the alarm refuses. This checker adds two rules: a full member refuses writes
//! even before the alarm is raised, and the alarm is cleared once there is room.

use crate::check::log::CommittedLog;
use crate::history::{Call, Request, Violation};
use crate::model::{grows, lower};
use std::collections::BTreeMap;

const NAME: &str = "limits";

/// Records when members were over their quota.
#[derive(Default)]
pub struct LimitsCheck {
    /// The running members, each with whether its store is full.
    running: BTreeMap<u64, bool>,
    full_since_us: Option<u64>,
    /// Spans in which all members that ran were full, us.
    spans: Vec<(u64, u64)>,
}

impl LimitsCheck {
    /// Records whether a running member is full.
    pub fn observe(&mut self, member: u64, is_full: bool, now_us: u64) {
        if self.running.insert(member, is_full) != Some(is_full) {
            self.update_full_spans(now_us);
        }
    }

    /// Records that a member has stopped.
    pub fn ended(&mut self, member: u64, now_us: u64) {
        self.running.remove(&member);
        self.update_full_spans(now_us);
    }

    fn update_full_spans(&mut self, now_us: u64) {
        let all_full = !self.running.is_empty() && self.running.values().all(|is_full| *is_full);
        match (all_full, self.full_since_us) {
            (true, None) => self.full_since_us = Some(now_us),
            (false, Some(since_us)) => {
                self.spans.push((since_us, now_us));
                self.full_since_us = None;
            }
            _ => {}
        }
    }

    /// Whether any member that runs is full.
    pub fn is_any_full(&self) -> bool {
        self.running.values().any(|is_full| *is_full)
    }

    /// Checks that a write that began while all members were full entered no log before there was room.
    pub fn check(&mut self, log: &CommittedLog, calls: &[Call], now_us: u64) -> Result<(), Violation> {
        self.spans.extend(self.full_since_us.take().map(|since_us| (since_us, now_us)));
        for (number, call) in calls.iter().enumerate() {
            let Request::Command(operation) = &call.request else { continue };
            let Some(committed) = call.command_id.and_then(|id| log.command(id)) else { continue };
            let overlooked = |(from_us, to_us): &&(u64, u64)| {
                *from_us < call.invoked_us && call.invoked_us < *to_us && committed.proposed_us < *to_us
            };
            if grows(operation)
                && committed.result.is_ok()
                && let Some((from_us, _)) = self.spans.iter().find(overlooked)
            {
                return Err(Violation::new(
                    NAME,
                    format!(
                        "call {number} made the store grow, though every member was full since {from_us} us: {call:?}"
                    ),
                ));
            }
        }
        Ok(())
    }

    /// Checks the alarm and the cluster version after a long healthy period. `own_version` is the version of all
    /// members.
    pub fn check_settled(&self, log: &CommittedLog, own_version: &str) -> Result<(), Violation> {
        let limits = log.model().limits();
        if limits.is_full() && !self.is_any_full() {
            return Err(Violation::new(NAME, "the alarm for want of space stands, though there is room"));
        }
        let (version, target) = limits.versions();
        // A cluster downgrades at most one minor version below its members, whatever the target is.
        let wanted = match target {
            "" => Some(own_version.to_owned()),
            _ => lower(own_version).filter(|lower| lower == target),
        };
        if wanted.is_some_and(|wanted| wanted != version) {
            return Err(Violation::new(
                NAME,
                format!("the cluster speaks {version:?}, and is to go down to {target:?}"),
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::log::tests::{entry, put};
    use crate::history::Outcome;
    use quorate_consensus::api::Payload;
    use quorate_proto::quoratepb::LogEntry;

    #[test]
    fn growth_that_began_when_all_were_full_is_found() {
        let mut log = CommittedLog::new();
        let entry = entry(1, 1, vec![(7, put("a", "1"))]);
        let Payload::Commands(data) = &entry.payload else { panic!("a batch") };
        log.observe_write(&LogEntry { index: 1, term: 1, data: data.clone(), ..LogEntry::default() }, 60);
        log.observe_apply(1, &entry, 70).unwrap();
        let call = |invoked_us| Call {
            client: 0,
            member: 1,
            request: Request::Command(put("a", "1")),
            caller: None,
            invoked_us,
            completed_us: 80,
            command_id: Some(7),
            outcome: Outcome::Unknown,
        };
        let judged = |invoked_us, room_us| {
            let mut check = LimitsCheck::default();
            check.observe(1, true, 10);
            check.observe(2, false, 10);
            check.observe(2, true, 40);
            check.observe(2, false, room_us);
            check.check(&log, &[call(invoked_us)], 100)
        };
        judged(30, 90).unwrap();
        judged(50, 55).unwrap();
        assert!(judged(50, 90).is_err());
    }
}
