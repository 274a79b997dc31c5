//! The apply loop: committed entries go into the store one after the other, and all other work with it has its place among them.
//!
//! Owns the store, and what waits when an entry needs a record that is broken here, or when the store is not to be trusted. Inputs
//! in, effects out: a thread of the server drives it, a turn of the simulator drives the same code. Not here: snapshots on their way,
//! the writing of checkpoints, the asking of other members (`node`).
//!
//! Invariants: tasks keep their order, but for those that an entry may wait for. While an entry is applied in part, nothing of the
//! store is made durable, sent or applied but the rest of that entry. A store in quarantine is never made durable, sent or applied to.

#[cfg(test)]
mod tests;
mod waiting_entries;

use crate::api::{CommittedEntry, Input, Payload, SnapshotPoint};
use quorate_proto::etcdserverpb::AlarmType;
use quorate_proto::quoratepb::RecordsReply;
use quorate_store::error::DiskError;
use quorate_store::feature_level::FeatureLevel;
use quorate_store::outcome::Outcome;
use quorate_store::store::Store;
use std::collections::VecDeque;
use waiting_entries::WaitingEntries;

/// Tasks that may wait for a record; beyond it the store is given up. The log in memory shares their entries.
const POSTPONED_MAX: usize = 100_000;

/// Something to be done with the store. `W`: work that is the driver's own.
#[derive(Debug)]
pub enum Task<W> {
    /// Apply committed entries, in order.
    Entries(Vec<CommittedEntry>),
    /// Make a snapshot to send.
    BuildSnapshot,
    /// Become the snapshot that arrived.
    Install(SnapshotPoint),
    /// A reader found a broken record, for this reason, and it can't be repaired alone.
    FoundBroken(String),
    /// Nobody has another store to give, should this one wait for it.
    GiveUpRepair,
    /// Another member sent records that are broken here.
    RepairRecords {
        /// The member.
        from: u64,
        /// What it has.
        reply: RecordsReply,
    },
    /// What was found broken is whole, or of no use to anybody.
    RecordsRepaired,
    /// No other member has the records that are broken here.
    RecordsLost,
    /// Work with the store as it is behind everything that came before. It is dropped while the store is in quarantine.
    InTurn(W),
    /// Work that waits for no entry.
    AtOnce(W),
}

impl<W> Task<W> {
    /// Whether it may be done while an entry is applied in part.
    fn can_overtake(&self) -> bool {
        match self {
            Self::FoundBroken(_)
            | Self::GiveUpRepair
            | Self::RepairRecords { .. }
            | Self::RecordsRepaired
            | Self::RecordsLost
            | Self::AtOnce(_) => true,
            Self::Entries(_) | Self::BuildSnapshot | Self::Install(_) | Self::InTurn(_) => false,
        }
    }
}

/// What the driver does next.
#[derive(Debug)]
pub enum Step<W> {
    /// [`Applier::apply`] each [`Applier::next_entry`], tell of [`Applier::take_reached`], and [`Applier::conclude`].
    Apply,
    /// Build a snapshot, and tell the node.
    BuildSnapshot,
    /// Install the snapshot that arrived, and call [`Applier::installed`].
    Install(SnapshotPoint),
    /// Its own work.
    Own(W),
}

/// What came of a task.
#[derive(Debug)]
pub enum News {
    /// For the node.
    Node(Box<Input>),
    /// An entry needs a record that cannot be read: it waits until that is repaired.
    Stalled(String),
    /// Another member sent records.
    RecordsRepaired {
        /// The member.
        from: u64,
        /// Records that were repaired.
        records: u64,
        /// Their bytes.
        bytes: u64,
        /// Records that are still broken.
        left: usize,
    },
    /// The store applies nothing more, for this reason: it waits for another one.
    Quarantined(String),
    /// The same reason, at the only member: it goes on, since nobody could give it another store.
    BrokenAlone(String),
    /// The store was replaced by another member's, which had applied this index.
    Replaced(u64),
    /// This member's data differs from the majority's (0: there is no majority).
    Differs(u64),
    /// The store is in quarantine, and nobody has another one. To serve it all the same is not the process's decision.
    NobodyToRepair,
    /// While the store waited to be replaced, more entries came than may wait in memory: the process must restart and read them
    /// from its log.
    TooMuchHeld,
}

/// Applies an entry to a store.
pub(crate) fn apply_to(
    store: &mut Store,
    entry: CommittedEntry,
    is_awaited: &dyn Fn(u64) -> bool,
) -> Result<Outcome, DiskError> {
    let CommittedEntry { index, term, payload } = entry;
    match payload {
        Payload::Empty => {
            store.apply_empty(index, term);
            Ok(Outcome::default())
        }
        Payload::Commands(batch) => store.apply_commands(index, term, batch, is_awaited),
        Payload::Members { verdict, change } => Ok(store.apply_members(index, term, verdict, &change, is_awaited)),
    }
}

/// The loop's state.
pub struct Applier<W> {
    /// The store. Its driver leaves it as it is unless [`Self::is_at_rest`], but for what a [`Step`] asks for.
    pub store: Store,
    own_id: u64,
    /// Entries that were handed in and are not applied.
    entries: VecDeque<CommittedEntry>,
    /// The last index that is done with, if the node was not told.
    reached: Option<u64>,
    /// Why no more entries are applied, until [`Self::conclude`] draws the consequence.
    doubt: Option<String>,
    /// Whether the first entry waits for a record.
    is_stalled: bool,
    postponed: VecDeque<Task<W>>,
    /// What the next store has to apply. `None`: this one is trusted.
    held: Option<WaitingEntries>,
    news: Vec<News>,
}

impl<W> Applier<W> {
    /// The loop of the member with this id.
    pub fn new(store: Store, own_id: u64) -> Self {
        Self {
            store,
            own_id,
            entries: VecDeque::new(),
            reached: None,
            doubt: None,
            is_stalled: false,
            postponed: VecDeque::new(),
            held: None,
            news: Vec::new(),
        }
    }

    /// Whether the store waits for another one to take its place.
    pub fn is_quarantined(&self) -> bool {
        self.held.is_some()
    }

    /// Whether an entry waits for a record.
    pub fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// Whether the store may be compacted, and made durable.
    pub fn is_at_rest(&self) -> bool {
        !self.is_quarantined() && !self.is_stalled && self.doubt.is_none()
    }

    /// Whether another member could have a store to give.
    pub fn has_others(&self) -> bool {
        self.store.reader().members().len() > 1
    }

    /// What there is to tell, in order.
    pub fn take_news(&mut self) -> Vec<News> {
        std::mem::take(&mut self.news)
    }

    /// To be called before anything is applied. The alarm over this member may stand in the store since its last life. That store came
    /// from another member then, since one in quarantine is never made durable: it is whole, and the alarm goes.
    pub fn begin(&mut self) {
        self.tell_own_alarm();
        let reader = self.store.reader();
        if reader.is_quarantined() {
            self.quarantine(reader.corrupt_reason().unwrap_or_default());
        } else if let Some(reason) = reader.corrupt_reason()
            && !self.has_others()
        {
            self.found_broken(reason);
        }
    }

    /// A task that was put off and whose turn has come. To be asked for before new ones are taken.
    pub fn next_postponed(&mut self) -> Option<Task<W>> {
        if self.is_stalled { None } else { self.postponed.pop_front() }
    }

    /// Takes a task; answers what the driver is to do for it now.
    pub fn admit(&mut self, task: Task<W>) -> Option<Step<W>> {
        if self.is_stalled && !task.can_overtake() {
            self.postponed.push_back(task);
            if self.postponed.len() > POSTPONED_MAX {
                self.lose_records();
            }
            return None;
        }
        let is_trusted = !self.is_quarantined();
        match task {
            Task::Entries(entries) => return self.take_entries(entries),
            Task::BuildSnapshot if is_trusted => return Some(Step::BuildSnapshot),
            // The node asks again when there is another store.
            Task::BuildSnapshot => self.tell(Input::SnapshotBuilt(None)),
            Task::Install(point) => return Some(Step::Install(point)),
            Task::FoundBroken(reason) => self.found_broken(reason),
            Task::GiveUpRepair if is_trusted => {}
            Task::GiveUpRepair => self.news.push(News::NobodyToRepair),
            Task::RepairRecords { from, reply } if is_trusted => return self.repair_records(from, reply),
            Task::RecordsRepaired if is_trusted => return self.records_repaired(),
            Task::RecordsLost => self.lose_records(),
            Task::InTurn(work) if is_trusted => return Some(Step::Own(work)),
            Task::AtOnce(work) => return Some(Step::Own(work)),
            Task::RepairRecords { .. } | Task::RecordsRepaired | Task::InTurn(_) => {}
        }
        None
    }

    fn take_entries(&mut self, entries: Vec<CommittedEntry>) -> Option<Step<W>> {
        let last = entries.last()?.index;
        if self.is_quarantined() {
            self.hold(entries);
            return None;
        }
        // A store that was installed may hold more than was handed out until then.
        let applied = self.store.reader().applied_index();
        self.entries.extend(entries.into_iter().filter(|entry| entry.index > applied));
        if self.entries.is_empty() {
            self.reached = Some(last);
        }
        Some(Step::Apply)
    }

    /// The entry that is to be applied next, unless something was found wrong.
    pub fn next_entry(&self) -> Option<CommittedEntry> {
        if self.is_at_rest() { self.entries.front().cloned() } else { None }
    }

    /// Applies the next entry, as [`Self::next_entry`] gave it. `None`: that cannot be done now. `is_awaited`: whether somebody here
    /// waits for what becomes of a command.
    pub fn apply(
        &mut self,
        entry: CommittedEntry,
        is_awaited: &dyn Fn(u64) -> bool,
    ) -> Result<Option<Outcome>, DiskError> {
        let index = entry.index;
        match apply_to(&mut self.store, entry, is_awaited) {
            Ok(outcome) => {
                self.entries.pop_front();
                self.reached = Some(index);
                self.heed(&outcome);
                Ok(Some(outcome))
            }
            Err(error @ DiskError::Corrupt { .. }) if self.has_others() => {
                self.reached = Some(index - 1);
                self.doubt = Some(error.to_string());
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// What an entry says of the members' data.
    fn heed(&mut self, outcome: &Outcome) {
        if let Some((index, digest)) = outcome.digest_asked {
            self.tell(Input::DigestAsked { index, digest });
        }
        if let Some(level) = outcome.feature_level {
            self.tell(Input::FeatureLevel(level));
        }
        if let Some(time_ns) = outcome.v2_time_ns {
            self.tell(Input::V2Time(time_ns));
        }
        if outcome.alarms_changed {
            self.tell_own_alarm();
        }
        self.news.extend(outcome.differing.iter().map(|member| News::Differs(*member)));
        if outcome.differing.contains(&self.own_id) && self.has_others() {
            self.doubt = Some("its digest is not that of the majority of the members".to_owned());
        }
    }

    /// The last index that is done with, once.
    pub fn take_reached(&mut self) -> Option<u64> {
        self.reached.take()
    }

    /// Why the entries that are left are not applied, if anything was found wrong.
    pub fn doubt(&self) -> Option<&str> {
        self.doubt.as_deref()
    }

    /// Draws the consequence of what was found wrong, when the callers of the entries before it were answered.
    pub fn conclude(&mut self) {
        let Some(reason) = self.doubt.take() else { return };
        if self.store.is_unfinished() {
            self.is_stalled = true;
            self.news.push(News::Stalled(reason));
        } else {
            self.quarantine(reason);
        }
    }

    /// A reader found a record broken. A member alone goes on with the others: nobody could give it another store.
    fn found_broken(&mut self, reason: String) {
        if self.is_quarantined() {
            return;
        }
        if self.has_others() {
            return self.quarantine(reason);
        }
        self.news.push(News::BrokenAlone(reason));
        self.tell(Input::StoreBroken);
    }

    fn quarantine(&mut self, reason: String) {
        self.store.quarantine(&reason);
        self.news.push(News::Quarantined(reason));
        self.held = Some(WaitingEntries::default());
        (self.is_stalled, self.doubt) = (false, None);
        let entries = std::mem::take(&mut self.entries);
        self.hold(entries);
        self.tell(Input::StoreBroken);
    }

    fn hold(&mut self, entries: impl IntoIterator<Item = CommittedEntry>) {
        let held = self.held.as_mut().expect("only a store in quarantine holds entries back");
        if held.hold(entries).is_err() {
            self.news.push(News::TooMuchHeld);
        }
    }

    /// Another member sent records.
    fn repair_records(&mut self, from: u64, reply: RecordsReply) -> Option<Step<W>> {
        let reader = self.store.reader();
        let repaired = reader.repair_records(from, reply);
        self.news.push(News::RecordsRepaired {
            from,
            records: repaired.records,
            bytes: repaired.bytes,
            left: repaired.left,
        });
        self.tell(Input::RecordsWanted(reader.wanted()));
        if repaired.left == 0 { self.records_repaired() } else { None }
    }

    /// All that lives can be read: what waited goes on, and the broken files are replaced in the background.
    fn records_repaired(&mut self) -> Option<Step<W>> {
        self.tell(Input::RecordsWanted(Vec::new()));
        self.store.renew();
        std::mem::take(&mut self.is_stalled).then_some(Step::Apply)
    }

    /// Nobody can give the records: another store is needed.
    fn lose_records(&mut self) {
        if !self.is_quarantined() {
            let reason = self.store.reader().corrupt_reason().unwrap_or_default();
            self.quarantine(format!("{reason}; no other member could give the broken records"));
        }
    }

    /// The store is that of a snapshot. What waited for another store is applied next, as after [`Step::Apply`].
    pub fn installed(&mut self, point: SnapshotPoint) {
        let position = self.store.position();
        let index = point.index;
        if position.feature_level > FeatureLevel::BASE {
            self.tell(Input::FeatureLevel(position.feature_level));
        }
        if let Some(time_ns) = position.v2_time_ns {
            self.tell(Input::V2Time(time_ns));
        }
        self.tell(Input::SnapshotInstalled { point, leases: position.leases, members: position.members });
        if let Some(held) = self.held.take() {
            self.news.push(News::Replaced(index));
            self.tell_own_alarm();
            self.entries.extend(held.release(index));
        }
    }

    fn tell_own_alarm(&mut self) {
        let own = (self.own_id, AlarmType::Corrupt as i32);
        let stands = self.store.reader().own_alarms().iter().any(|alarm| (alarm.member_id, alarm.alarm) == own);
        self.tell(Input::OwnAlarm { stands });
    }

    fn tell(&mut self, input: Input) {
        self.news.push(News::Node(Box::new(input)));
    }
}
