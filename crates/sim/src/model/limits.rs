//! A model of the NOSPACE alarms and the cluster version.

use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmType, TxnRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_store::error::Error;
use std::collections::BTreeMap;

/// The limits at one moment.
#[derive(Clone, Debug, Default)]
pub struct Limits {
    /// Members whose store is full, and whether the cluster found that by itself.
    full: BTreeMap<u64, bool>,
    version: String,
    /// Where a downgrade leads; empty: there is none.
    target: String,
}

/// Whether a command makes the store grow.
pub fn grows(operation: &Operation) -> bool {
    fn puts(request: &TxnRequest) -> bool {
        request.success.iter().chain(&request.failure).any(|operation| match &operation.request {
            Some(Request::RequestPut(_)) => true,
            Some(Request::RequestTxn(nested)) => puts(nested),
            _ => false,
        })
    }
    match operation {
        Operation::Put(_) | Operation::LeaseGrant(_) => true,
        Operation::Txn(request) => puts(request),
        _ => false,
    }
}

/// The minor version one below; of "3.7.0" it is "3.6.0".
pub fn lower(version: &str) -> Option<String> {
    let minor: u32 = version.strip_prefix("3.")?.strip_suffix(".0")?.parse().ok()?;
    Some(format!("3.{}.0", minor.checked_sub(1)?))
}

impl Limits {
    /// Returns the error for a command that would grow the store during a NOSPACE alarm.
    pub fn refuse(&self, operation: &Operation) -> Option<Error> {
        (!self.full.is_empty() && grows(operation)).then_some(Error::NoSpace)
    }

    /// Returns whether a NOSPACE alarm is active.
    pub fn is_full(&self) -> bool {
        !self.full.is_empty()
    }

    /// Returns the cluster version and the target of a downgrade. Each is empty if it is not set.
    pub fn versions(&self) -> (&str, &str) {
        (&self.version, &self.target)
    }

    /// Raises or clears an alarm. The cluster clears only alarms that it raised itself.
    pub fn alarm(&mut self, request: &AlarmRequest, by_cluster: bool) {
        if request.alarm() != AlarmType::Nospace {
            return;
        }
        match request.action() {
            AlarmAction::Activate => {
                let own = self.full.entry(request.member_id).or_insert(by_cluster);
                *own &= by_cluster;
            }
            AlarmAction::Deactivate => {
                self.full.retain(|member, own| *member != request.member_id || (by_cluster && !*own));
            }
            AlarmAction::Get => {}
        }
    }

    /// Drops the alarms of removed members, except those that a client raised.
    pub fn keep_members(&mut self, is_member: impl Fn(u64) -> bool) {
        self.full.retain(|member, own| !*own || is_member(*member));
    }

    /// Sets the cluster version.
    pub fn set_version(&mut self, version: &str) {
        version.clone_into(&mut self.version);
    }

    /// Begins a downgrade, or ends it if `target` is empty.
    pub fn set_target(&mut self, target: &str) -> Result<(), Error> {
        if target.is_empty() && self.target.is_empty() {
            return Err(Error::NoInflightDowngrade);
        }
        if !target.is_empty() {
            let next = lower(&self.version).ok_or(Error::ClusterVersionUnavailable)?;
            if target != next {
                return Err(Error::InvalidDowngradeTarget);
            }
            if !self.target.is_empty() {
                return Err(Error::DowngradeInProcess);
            }
        }
        target.clone_into(&mut self.target);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_store_stops_what_grows_until_whoever_raised_the_alarm_takes_it_back() {
        let alarm = |action| AlarmRequest { action: action as i32, member_id: 2, alarm: AlarmType::Nospace as i32 };
        let grant = Operation::LeaseGrant(Default::default());
        let delete = Operation::DeleteRange(Default::default());
        let mut limits = Limits::default();
        limits.alarm(&alarm(AlarmAction::Activate), false);
        assert_eq!((limits.refuse(&grant), limits.refuse(&delete)), (Some(Error::NoSpace), None));
        limits.alarm(&alarm(AlarmAction::Deactivate), true);
        assert!(limits.is_full(), "a client raised it");
        limits.alarm(&alarm(AlarmAction::Deactivate), false);
        limits.alarm(&alarm(AlarmAction::Activate), true);
        limits.keep_members(|member| member != 2);
        assert!(!limits.is_full());
    }

    #[test]
    fn a_cluster_goes_down_one_version_at_a_time() {
        let mut limits = Limits::default();
        assert_eq!(limits.set_target("3.6.0"), Err(Error::ClusterVersionUnavailable));
        limits.set_version("3.7.0");
        assert_eq!(limits.set_target("3.5.0"), Err(Error::InvalidDowngradeTarget));
        assert_eq!(limits.set_target(""), Err(Error::NoInflightDowngrade));
        assert_eq!(limits.set_target("3.6.0"), Ok(()));
        assert_eq!(limits.set_target("3.6.0"), Err(Error::DowngradeInProcess));
        assert_eq!(limits.set_target(""), Ok(()));
    }
}
