//! Says whether this member can serve a write, and why not.
//!
//! Admission and the probes ask here. `ctl health`, `top` and the dashboard read the same answer in the errors of a status.

use super::Gate;
use quorate_member::CallError;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::{AlarmMember, AlarmType};
use std::borrow::Cow;

const UNAUDITED: Status = Status {
    code: Code::Unavailable,
    message: Cow::Borrowed("quorate: this member refuses writes, because it cannot write its audit log"),
};

/// The answer to a caller that requires a leader, and so would rather turn to another member than wait.
pub(super) const LEFT_BEHIND: Status = Status {
    code: Code::Unavailable,
    message: Cow::Borrowed("quorate: this member is left behind: its disk hangs, or its store is being repaired"),
};

/// A reason why writes through this member fail.
pub enum Obstacle {
    NoLeader,
    /// Writes are taken, but they wait for this member's disk or store.
    Stall,
    /// One of [`Gate::alarms`]. The store decides which writes it stops.
    Alarm(AlarmMember),
    /// This member turns writes away that others may take.
    Refusal(Status),
}

impl Gate {
    /// Returns every obstacle that is known without trying a write. A disk that hangs shows once an entry has waited for it.
    pub fn obstacles(&self) -> Vec<Obstacle> {
        let status = self.handle.status();
        let own = [(status.leader == 0).then_some(Obstacle::NoLeader), status.is_stalled.then_some(Obstacle::Stall)];
        let alarms = self.alarms().into_iter().map(Obstacle::Alarm);
        own.into_iter().flatten().chain(alarms).chain(self.write_refusal().map(Obstacle::Refusal)).collect()
    }

    /// Returns the alarms that concern this member: all, but for those that the cluster raised over another one's data.
    pub fn alarms(&self) -> Vec<AlarmMember> {
        let reader = self.handle.reader();
        let (own_id, own_alarms) = (self.handle.identity().member_id, reader.health().own_alarms());
        let corrupt = AlarmType::Corrupt as i32;
        let concerns_another = |alarm: &AlarmMember| {
            alarm.alarm == corrupt && alarm.member_id != 0 && alarm.member_id != own_id && own_alarms.contains(alarm)
        };

        let mut alarms = reader.health().alarms();
        alarms.retain(|alarm| !concerns_another(alarm));
        if reader.health().is_quarantined() && !alarms.iter().any(|alarm| alarm.alarm == corrupt) {
            alarms.push(AlarmMember { member_id: own_id, alarm: corrupt });
        }
        alarms
    }

    /// Returns whether this member applies nothing while the others may go on without it.
    pub(crate) fn is_left_behind(&self) -> bool {
        let status = self.handle.status();
        let hangs = status.is_stalled && status.commit > self.handle.reader().applied_index();
        !status.sole_voter && (hangs || self.handle.is_displaced()) || self.is_quarantined()
    }

    /// Returns the obstacle that the log and the store do not enforce. It takes no lock, since every write asks.
    pub fn write_refusal(&self) -> Option<Status> {
        if self.handle.is_displaced() {
            return Some(CallError::Displaced.into());
        }
        self.audit.as_ref().is_some_and(|audit| audit.refuses_writes()).then_some(UNAUDITED)
    }
}
