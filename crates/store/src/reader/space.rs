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

/// The most revisions that [`SpaceReader::revision_freeing`] considers. That bounds its memory, and its time under the lock.
const REVISIONS_MAX: usize = 1 << 18;
/// The cost of looking at one version, in the unit of [`TURN_WORK`].
const VERSION_WORK: u64 = 256;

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
        Space { current_bytes, history_bytes }
    }

    /// Returns the revision for a compaction that frees at least `needed_bytes`, and beyond those only what fits into `spare_bytes`.
    /// Returns `None` if none frees anything. A need of very many revisions is met in part.
    ///
    /// This visits every key, so do not call it on a network thread.
    pub fn revision_freeing(&self, needed_bytes: u64, spare_bytes: u64) -> Option<i64> {
        let (newest, wanted_bytes) = (self.core.state.read().revision, needed_bytes + spare_bytes);

        // The oldest revisions at which a compaction frees something, with their bytes. None after `limit` is wanted.
        let (mut freed, mut total_bytes, mut limit) = (BTreeMap::<i64, u64>::new(), 0, newest);
        let mut rest = Some(KeyRange::all());
        while let Some(range) = rest.take() {
            let mut work = 0;
            self.core.state.read().index.walk(&range, &mut |key, versions| {
                if work >= TURN_WORK {
                    rest = Some(KeyRange { start: Bytes::copy_from_slice(key), ..range.clone() });
                    return ControlFlow::Break(());
                }
                work += key_work(key);

                for number in 0..versions.len() {
                    let version = versions.get(number);
                    // A compaction keeps the deletions of its own revision.
                    let revision = match version.is_deletion() {
                        true => version.main + 1,
                        false if number + 1 < versions.len() => versions.get(number + 1).main,
                        false => break,
                    };
                    if revision > limit {
                        break;
                    }

                    work += VERSION_WORK;
                    *freed.entry(revision).or_default() += u64::from(version.location.length);
                    total_bytes += u64::from(version.location.length);
                    while let Some((&last, &bytes)) = freed.last_key_value()
                        && (total_bytes - bytes >= wanted_bytes || freed.len() > REVISIONS_MAX)
                    {
                        freed.remove(&last);
                        (total_bytes, limit) = (total_bytes - bytes, last - 1);
                    }
                }
                ControlFlow::Continue(())
            });
        }

        // The last revision may be a large deletion, which only the history can undo.
        let (last, bytes) = freed.pop_last()?;
        let is_spared = total_bytes > wanted_bytes && total_bytes - bytes >= needed_bytes;
        if is_spared { freed.into_keys().next_back() } else { Some(last) }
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
