//! Reads what fills the store.

use crate::kv::range::KeyRange;
use crate::meta::limits::Tracked;
use crate::meta::quota::{QUOTA_ALARM, Space};
use crate::mvcc::state::{Core, TURN_WORK, key_work, visible};
use bytes::Bytes;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmType};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering::Relaxed;

/// The most versions of one key that [`SpaceReader::revision_keeping`] reads, so that it holds the lock only briefly.
const SAMPLES_MAX: usize = 1_024;
/// The cost of reading one of them, in the unit of [`TURN_WORK`].
const SAMPLE_WORK: u64 = 256;
/// That function groups versions by this many leading bits of their age.
const AGE_BITS: u32 = 5;

/// Reads the space that the store uses. Each call sees the newest applied state.
#[derive(Clone, Copy)]
pub struct SpaceReader<'a> {
    pub(super) core: &'a Core,
}

impl SpaceReader<'_> {
    /// Returns the bytes that count toward the quota, including keys, values and uncompacted history. Takes no lock.
    pub fn live_bytes(&self) -> u64 {
        self.core.counters.live_bytes.load(Relaxed)
    }

    /// Returns the parts of the live bytes. Takes no lock.
    pub fn parts(&self) -> Space {
        let current_bytes = self.core.counters.current_bytes.load(Relaxed);
        let history_bytes = self.live_bytes().saturating_sub(current_bytes);
        Space { current_bytes, history_bytes, has_alarm: self.has_quota_alarm() }
    }

    /// Returns the revision at which a compaction leaves about `history_bytes` of history, or `None` if the compactions so far
    /// leave no more than that. This visits every key, so do not call it on a network thread.
    pub fn revision_keeping(&self, history_bytes: u64) -> Option<i64> {
        let (newest, compacted) = {
            let state = self.core.state.read();
            (state.revision, state.compact_revision)
        };

        // A histogram of the history's bytes, by the number of revisions since they were replaced or deleted.
        let mut by_age = BTreeMap::<i64, u64>::new();
        let mut rest = Some(KeyRange::all());
        while let Some(range) = rest.take() {
            let mut work = 0;
            self.core.state.read().index.walk(&range, &mut |key, versions| {
                if work >= TURN_WORK {
                    rest = Some(KeyRange { start: Bytes::copy_from_slice(key), ..range.clone() });
                    return ControlFlow::Break(());
                }
                work += key_work(key);

                let stride = versions.len().div_ceil(SAMPLES_MAX).max(1);
                for number in (0..versions.len()).step_by(stride) {
                    let version = versions.get(number);
                    let last = if version.is_deletion() { number } else { number + 1 };
                    let Some(ended) = (last < versions.len()).then(|| versions.get(last).main) else { break };

                    let age = (newest - ended).max(0);
                    let shift = (age.max(1).ilog2() + 1).saturating_sub(AGE_BITS);
                    let bytes = u64::from(version.location.length) * stride as u64;
                    *by_age.entry(age >> shift << shift).or_default() += bytes;
                    work += SAMPLE_WORK;
                }
                ControlFlow::Continue(())
            });
        }

        let mut kept = 0;
        let (age, _) = by_age.into_iter().find(|(_, bytes)| {
            kept += bytes;
            kept > history_bytes
        })?;

        // A compaction keeps the deletions of its own revision, so go one further.
        Some((newest - age + 1).min(newest)).filter(|&revision| revision > compacted)
    }

    /// Returns the size of a key with its value, or `None` if the key does not exist.
    pub fn bytes_of(&self, key: &[u8]) -> Option<u64> {
        let state = self.core.state.read();
        visible(state.index.get(key), state.revision).map(|version| version.stored_bytes(key))
    }

    /// Returns how many versions of a key the store holds.
    pub fn versions_of(&self, key: &[u8]) -> usize {
        self.core.state.read().index.get(key).len()
    }

    /// Returns whether a key lies below a prefix that has a quota. Takes no lock while there are no limits.
    pub fn has_quota(&self, key: &[u8]) -> bool {
        let covers = |tracked: &Tracked| tracked.bounds_storage() && key.starts_with(&tracked.limit.name);
        self.core.limits_generation.load(Relaxed) != 0 && self.core.state.read().limits.0.iter().any(covers)
    }

    /// Returns whether any member has raised the quota alarm. Members then admit only maintenance writes. Takes no lock.
    pub fn has_quota_alarm(&self) -> bool {
        self.core.counters.has_quota_alarm.load(Relaxed)
    }
}

/// Converts alarms to the form that clients see: `QUOTA_ALARM` becomes NOSPACE, and duplicates are removed.
pub fn client_alarms(alarms: impl IntoIterator<Item = AlarmMember>) -> Vec<AlarmMember> {
    let mut visible: Vec<AlarmMember> = Vec::new();
    for mut alarm in alarms {
        if alarm.alarm == QUOTA_ALARM {
            alarm.alarm = AlarmType::Nospace as i32;
        }
        if !visible.contains(&alarm) {
            visible.push(alarm);
        }
    }
    visible
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_see_the_quota_alarm_as_nospace() {
        let alarm = |member_id, alarm| AlarmMember { member_id, alarm };
        let raised = [alarm(1, 1), alarm(1, QUOTA_ALARM), alarm(2, QUOTA_ALARM), alarm(2, 2)];
        assert_eq!(client_alarms(raised), [alarm(1, 1), alarm(2, 1), alarm(2, 2)]);
    }
}
