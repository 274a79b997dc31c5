//! Reports whether this member can serve a write, and if not, why.
//!
//! Admission and the health checks use this module. `ctl health`, `top` and the dashboard get the same information from the
//! `errors` of a status response.

use super::ApiState;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::{AlarmMember, AlarmType};
use std::borrow::Cow;

const AUDIT_LOG_FAILED: Status = Status {
    code: Code::Unavailable,
    message: Cow::Borrowed("quorate: this member refuses writes, because it cannot write its audit log"),
};

/// The error of a quarantined member. Clients try another member, and resume their streams, only after the code Unavailable.
pub(super) const QUARANTINED: Status = Status {
    code: Code::Unavailable,
    message: Cow::Borrowed(
        "quorate: this member is left behind, because its data is corrupt: use another member, and read this one's log",
    ),
};

/// The error for a client that requires a leader. Such a client prefers another member to waiting for this one.
pub(super) const APPLY_STALLED: Status = Status {
    code: Code::Unavailable,
    message: Cow::Borrowed("quorate: this member is left behind: its disk hangs, or its store is being repaired"),
};

/// A reason why writes through this member fail.
pub enum WriteBlocker {
    NoLeader,
    /// Writes are accepted, but they wait for this member's disk or store.
    Stall,
    /// One of [`ApiState::alarms`]. The store decides which writes it stops.
    Alarm(AlarmMember),
    /// This member refuses writes that other members may accept.
    Refusal(Status),
}

impl ApiState {
    /// Returns every blocker that is known without trying a write. A hanging disk is detected only after an entry has waited for
    /// it.
    pub fn write_blockers(&self) -> Vec<WriteBlocker> {
        let status = self.handle.status();
        // A displaced member looks stalled, but its refusal names the true reason.
        let is_stalled = status.is_stalled && !self.handle.is_displaced();
        let local = [(status.leader == 0).then_some(WriteBlocker::NoLeader), is_stalled.then_some(WriteBlocker::Stall)];
        let alarms = self.alarms().into_iter().map(WriteBlocker::Alarm);
        local.into_iter().flatten().chain(alarms).chain(self.write_refusal().map(WriteBlocker::Refusal)).collect()
    }

    /// Returns the alarms that affect this member. These are all alarms, except for the CORRUPT alarms that the cluster itself
    /// has raised for another member's data. A quarantined member always reports a CORRUPT alarm.
    pub fn alarms(&self) -> Vec<AlarmMember> {
        let reader = self.handle.reader();
        let (own_id, automatic_alarms) = (self.handle.identity().member_id, reader.health().automatic_alarms());
        let corrupt = AlarmType::Corrupt as i32;
        let is_about_other_member = |alarm: &AlarmMember| {
            alarm.alarm == corrupt
                && alarm.member_id != 0
                && alarm.member_id != own_id
                && automatic_alarms.contains(alarm)
        };

        let mut alarms = reader.health().alarms();
        alarms.retain(|alarm| !is_about_other_member(alarm));
        if reader.health().is_quarantined() && !alarms.iter().any(|alarm| alarm.alarm == corrupt) {
            alarms.push(AlarmMember { member_id: own_id, alarm: corrupt });
        }
        alarms
    }

    /// Returns whether this member has stopped applying entries, while the other members may continue without it.
    pub(crate) fn is_apply_stalled(&self) -> bool {
        let status = self.handle.status();
        let has_backlog = status.is_stalled && status.commit > self.handle.reader().applied_index();
        !status.sole_voter && has_backlog || self.is_quarantined()
    }

    /// Returns this member's warnings for `ctl health`, about its peer port, its part in a recovery and its audit log.
    pub fn warnings(&self) -> Vec<String> {
        let peers = self.peers.config();
        let audit = self.audit.as_ref().and_then(|audit| audit.warning());
        [peers.trust.warnings(&peers.dialer), self.backup.recovery_warnings(), Vec::from_iter(audit)].concat()
    }

    /// Returns the error for the blockers that neither the log nor the store enforces. It takes no lock, because every write
    /// calls it.
    pub fn write_refusal(&self) -> Option<Status> {
        if let Err(error) = self.handle.ensure_in_place() {
            return Some(error.into());
        }
        self.audit.as_ref().is_some_and(|audit| audit.refuses_writes()).then_some(AUDIT_LOG_FAILED)
    }
}
