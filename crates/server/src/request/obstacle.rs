//! Says whether this member can serve a write, and why not.
//!
//! Admission and the probes ask here. `ctl health`, `top` and the dashboard read the same answer in the errors of a status.

use super::Gate;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::AlarmMember;
use std::borrow::Cow;

const UNAUDITED: Status = Status {
    code: Code::Unavailable,
    message: Cow::Borrowed("quorate: this member refuses writes, because it cannot write its audit log"),
};

/// A reason why writes through this member fail.
pub(crate) enum Obstacle {
    NoLeader,
    /// An alarm of any member. The store decides which writes it stops.
    Alarm(AlarmMember),
    /// This member turns writes away that others may take.
    Refusal(Status),
}

impl Gate {
    /// Returns every obstacle that is known without trying a write. A disk that hangs shows only when one is tried.
    pub(crate) fn obstacles(&self) -> Vec<Obstacle> {
        let no_leader = (self.handle.status().leader == 0).then_some(Obstacle::NoLeader);
        let alarms = self.handle.reader().alarms().into_iter().map(Obstacle::Alarm);
        no_leader.into_iter().chain(alarms).chain(self.write_refusal().map(Obstacle::Refusal)).collect()
    }

    /// Returns the obstacle that the log and the store do not enforce. It takes no lock, since every write asks.
    pub(crate) fn write_refusal(&self) -> Option<Status> {
        self.audit.as_ref().is_some_and(|audit| audit.refuses_writes()).then_some(UNAUDITED)
    }
}
