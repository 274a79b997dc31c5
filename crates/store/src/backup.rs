//! The cluster's continuous backup, as far as all members agree on it: where it goes, who uploads, and how far that is.
//!
//! Uploads nothing. Invariant: the position of a backup never goes back, so that what a member gives up of its log is uploaded.

use quorate_proto::quoratepb::{BackupMark, BackupOrder, BackupState};

/// The backup.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Backup(BackupState);

/// What a member that may have to upload looks at, all of one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BackupView {
    /// The backup.
    pub state: BackupState,
    /// The last applied entry.
    pub applied_index: u64,
    /// The store's revision behind it.
    pub revision: i64,
    /// The store's digest behind it.
    pub digest: u64,
    /// Differs when data does: keys, v2 keys, users and roles. Renewals of leases and the like change only the digest.
    pub changes: (i64, u64, u64),
}

impl BackupView {
    /// The running order and its mark; `None`: nothing is to be uploaded.
    pub fn running(&self) -> Option<(&BackupOrder, &BackupMark)> {
        let BackupState { order: Some(order), mark: Some(mark) } = &self.state else { return None };
        (order.run != 0).then_some((order, mark))
    }

    /// Whether a mark stands behind all changes of data.
    pub fn is_covered_by(&self, mark: &BackupMark) -> bool {
        self.changes == (mark.revision, mark.v2_index, mark.auth_revision)
    }

    /// Whether everything is uploaded that has to be.
    pub fn is_up_to_date(&self) -> bool {
        self.running().is_none_or(|(_, mark)| self.is_covered_by(mark))
    }
}

impl Backup {
    pub(crate) fn load(record: Option<&BackupState>) -> Self {
        Self(record.cloned().unwrap_or_default())
    }

    /// `None`: there was never one.
    pub(crate) fn record(&self) -> Option<BackupState> {
        self.0.order.is_some().then(|| self.0.clone())
    }

    /// An order counts from its own entry on. `index`: that entry.
    pub(crate) fn begin(&mut self, order: &BackupOrder, index: u64) {
        let current = self.0.order.as_ref().map_or(0, |order| order.run);
        // Of one that stops, or that changes only how long things are kept, what was uploaded stays known.
        if order.run != 0 && order.run != current {
            self.0.mark = Some(BackupMark { run: order.run, index, ..BackupMark::default() });
        }
        self.0.order = Some(order.clone());
    }

    /// Takes the word of a member, unless it is of another order, or behind what is known.
    pub(crate) fn mark(&mut self, mark: &BackupMark) {
        // While members are upgraded one by one, an order may come to some that pass over it.
        if self.0.order.is_none() {
            self.0.order.clone_from(&mark.order);
        }
        let (order, current) = (&self.0.order, &self.0.mark);
        let is_of_order = order.as_ref().is_some_and(|order| order.run != 0 && order.run == mark.run);
        if is_of_order && current.as_ref().is_none_or(|current| current.index <= mark.index) {
            self.0.mark = Some(BackupMark { order: None, ..mark.clone() });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_count_for_their_order_and_never_go_back() {
        let mut backup = Backup::default();
        let mark = |run, index| BackupMark { run, index, member: 7, ..BackupMark::default() };
        let order = |run| BackupOrder { run, url: "file:///b".to_owned(), ..BackupOrder::default() };
        backup.mark(&mark(1, 5));
        assert_eq!(backup.record(), None);
        let mut upgraded = Backup::default();
        upgraded.mark(&BackupMark { order: Some(order(1)), ..mark(1, 12) });
        backup.begin(&order(1), 10);
        for ignored in [mark(2, 20), mark(1, 9)] {
            backup.mark(&ignored);
            assert_eq!(backup.0.mark.as_ref().map(|mark| (mark.index, mark.member)), Some((10, 0)));
        }
        backup.mark(&mark(1, 12));
        assert_eq!(backup, upgraded, "whoever missed the order learns it from a mark");
        backup.begin(&order(1), 15);
        assert_eq!(backup.0.mark, Some(mark(1, 12)), "the same order once more goes on");
        assert_eq!(Backup::load(backup.record().as_ref()), backup);
        let running = |backup: &Backup| {
            let view = BackupView { state: backup.record().unwrap_or_default(), ..BackupView::default() };
            view.running().is_some()
        };
        assert!(running(&backup));
        backup.begin(&order(0), 16);
        backup.mark(&mark(1, 17));
        assert!(!running(&backup) && backup.0.mark == Some(mark(1, 12)));
        backup.begin(&order(3), 18);
        assert_eq!(backup.0.mark.as_ref().map(|mark| mark.index), Some(18));
    }
}
