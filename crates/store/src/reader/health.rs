//! Read access to the alarms and the known damage of the store.

use super::space;
use crate::mvcc::scrub::Scrub;
use crate::mvcc::state::Core;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmType};
use std::sync::Arc;

/// Reads the alarms and the known damage of the store. Each call sees the newest applied state.
#[derive(Clone, Copy)]
pub struct HealthReader<'a> {
    pub(super) core: &'a Arc<Core>,
}

impl HealthReader<'_> {
    /// Returns the active alarms as clients see them: Quorate's own quota alarm, `QUOTA_ALARM`, appears as NOSPACE.
    pub fn alarms(&self) -> Vec<AlarmMember> {
        space::client_alarms(self.core.state.read().alarm_members())
    }

    /// Returns the alarms that the cluster raised automatically, without a client's request, sorted by member id.
    pub fn automatic_alarms(&self) -> Vec<AlarmMember> {
        self.core.state.read().automatic_alarm_members()
    }

    /// Returns whether a CORRUPT alarm that the cluster raised automatically is active for `member_id`. An alarm that a
    /// client raised does not count.
    pub fn has_corrupt_alarm(&self, member_id: u64) -> bool {
        self.automatic_alarms().iter().any(|alarm| alarm.member_id == member_id && alarm.alarm() == AlarmType::Corrupt)
    }

    /// Returns whether the store is quarantined: its state cannot be trusted and must not be served to clients. Takes
    /// no lock.
    pub fn is_quarantined(&self) -> bool {
        self.core.health.is_quarantined()
    }

    /// Returns why the store is damaged or quarantined, or `None` if it is sound.
    pub fn corrupt_reason(&self) -> Option<String> {
        self.core.health.reason()
    }

    /// Starts a scrub, which reads all records to find corrupt ones.
    pub fn scrub(&self) -> Scrub {
        Scrub::new(self.core.clone())
    }
}
