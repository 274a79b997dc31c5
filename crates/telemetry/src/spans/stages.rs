//! Records where the time of a sampled call goes: its operation, and below that the stages that it waits for.
//!
//! This module holds the stages of the running task's call, and the times that other threads report for its commands. Invariants:
//! a call that is not sampled only reads an empty task-local and one atomic. Memory is bounded for each call, and for all
//! commands together.

use super::now_nanoseconds;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum number of stages of one call. A call that proposes repeatedly, such as a lock, shows only its first ones.
const STAGES_MAX: usize = 32;
/// Maximum number of commands that are traced at once.
const COMMANDS_MAX: usize = 1_024;

/// etcd's name of the wait for a linearizable read.
pub const READ_BARRIER: &str = "agreement among raft nodes before linearized reading";
/// etcd's events around a command.
const PROPOSED: &str = "Send raft proposal";
const RESULT_RECEIVED: &str = "Receive raft result";

tokio::task_local! {
    static CURRENT: Arc<Stages>;
}

/// A part of a call's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stage {
    pub(super) name: &'static str,
    pub(super) begin_nanoseconds: u64,
    pub(super) end_nanoseconds: u64,
}

/// A point in time within the operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) name: &'static str,
    pub(super) nanoseconds: u64,
}

/// Records the stages and events of one call.
#[derive(Debug, Default)]
pub struct Stages {
    recorded: Mutex<Recorded>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Recorded {
    pub(super) operation: Option<Stage>,
    pub(super) stages: Vec<Stage>,
    pub(super) events: Vec<Event>,
}

impl Recorded {
    fn stage(&mut self, name: &'static str, begin_nanoseconds: u64, end_nanoseconds: u64) {
        if self.stages.len() < STAGES_MAX {
            self.stages.push(Stage { name, begin_nanoseconds, end_nanoseconds });
        }
    }

    fn event(&mut self, name: &'static str, nanoseconds: u64) {
        if self.events.len() < STAGES_MAX {
            self.events.push(Event { name, nanoseconds });
        }
    }
}

impl Stages {
    /// Runs the call's handler, and attributes the stages that it records to this call. `operation` is etcd's name for the
    /// work.
    pub async fn run<T>(self: Arc<Self>, operation: Option<&'static str>, handler: impl Future<Output = T>) -> T {
        let begin_nanoseconds = now_nanoseconds();
        let result = CURRENT.scope(self.clone(), handler).await;
        let end_nanoseconds = now_nanoseconds();
        self.recorded.lock().operation = operation.map(|name| Stage { name, begin_nanoseconds, end_nanoseconds });
        result
    }

    pub(super) fn take(&self) -> Recorded {
        std::mem::take(&mut self.recorded.lock())
    }
}

/// A stage that ends when this is dropped. `None`: the call is not sampled.
pub fn stage(name: &'static str) -> Option<Box<OpenStage>> {
    let stages = CURRENT.try_with(Arc::clone).ok()?;
    Some(Box::new(OpenStage { stages, name, begin_nanoseconds: now_nanoseconds() }))
}

/// See [`stage`].
pub struct OpenStage {
    stages: Arc<Stages>,
    name: &'static str,
    begin_nanoseconds: u64,
}

impl Drop for OpenStage {
    fn drop(&mut self) {
        self.stages.recorded.lock().stage(self.name, self.begin_nanoseconds, now_nanoseconds());
    }
}

/// The timestamps of one command. A timestamp is 0 if the step was not reached, or happened on another member.
#[derive(Clone, Copy, Debug)]
struct CommandTimes {
    submitted: u64,
    taken: u64,
    applying: u64,
    applied: u64,
}

/// Commands of sampled calls, by their ids.
#[derive(Debug, Default)]
pub struct TracedCommands {
    count: AtomicUsize,
    times: Mutex<HashMap<u64, CommandTimes>>,
}

impl TracedCommands {
    /// Follows a command from here on, if its call is sampled.
    pub fn follow(self: &Arc<Self>, id: u64) -> Option<Box<TracedCommand>> {
        let stages = CURRENT.try_with(Arc::clone).ok()?;
        let submitted = now_nanoseconds();
        let mut times = self.times.lock();
        if times.len() >= COMMANDS_MAX {
            return None;
        }
        times.insert(id, CommandTimes { submitted, taken: 0, applying: 0, applied: 0 });
        self.count.store(times.len(), Ordering::Release);
        drop(times);
        Some(Box::new(TracedCommand { commands: self.clone(), stages, id }))
    }

    /// Records that the node has taken these commands from its mailbox.
    pub fn taken(&self, ids: impl IntoIterator<Item = u64>) {
        self.record(ids, |times, now| times.taken = now);
    }

    /// The entry that holds these commands was applied, which took this long.
    pub fn applied(&self, ids: impl IntoIterator<Item = u64>, took: std::time::Duration) {
        let nanoseconds = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.record(ids, |times, now| {
            times.applying = now.saturating_sub(nanoseconds);
            times.applied = now;
        });
    }

    fn record(&self, ids: impl IntoIterator<Item = u64>, note: impl Fn(&mut CommandTimes, u64)) {
        if self.count.load(Ordering::Acquire) == 0 {
            return;
        }
        let now = now_nanoseconds();
        let mut times = self.times.lock();
        for id in ids {
            if let Some(times) = times.get_mut(&id) {
                note(times, now);
            }
        }
    }
}

/// A command that is followed until this is dropped: when its caller has the outcome, or gives up.
pub struct TracedCommand {
    commands: Arc<TracedCommands>,
    stages: Arc<Stages>,
    id: u64,
}

impl Drop for TracedCommand {
    fn drop(&mut self) {
        let now = now_nanoseconds();
        let mut all = self.commands.times.lock();
        let times = all.remove(&self.id);
        self.commands.count.store(all.len(), Ordering::Release);
        drop(all);
        let Some(CommandTimes { submitted, taken, applying, applied }) = times else { return };
        let mut recorded = self.stages.recorded.lock();
        recorded.event(PROPOSED, submitted);
        recorded.event(RESULT_RECEIVED, now);
        // A stage begins where the one before it ended; what was not reached is not shown.
        for (name, begin, end) in [
            ("queue", submitted, taken),
            ("log", taken, applying),
            ("apply", applying, applied),
            ("deliver", applied, now),
        ] {
            if begin > 0 && end > 0 {
                recorded.stage(name, begin, end.max(begin));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn block_on<F: Future>(future: F) -> F::Output {
        tokio::runtime::Builder::new_current_thread().build().expect("a runtime").block_on(future)
    }

    #[test]
    fn a_command_shows_where_its_time_went() {
        let commands = Arc::new(TracedCommands::default());
        let stages = Arc::new(Stages::default());
        block_on(stages.clone().run(Some("put"), async {
            let followed = commands.follow(7).expect("sampled");
            commands.taken([6, 7]);
            commands.applied([7, 8], Duration::from_nanos(1));
            drop(followed);
            drop(stage(READ_BARRIER).expect("sampled"));
        }));
        let recorded = stages.take();
        let operation = recorded.operation.expect("an operation");
        assert_eq!(operation.name, "put");
        let names: Vec<&str> = recorded.stages.iter().map(|stage| stage.name).collect();
        assert_eq!(names, ["queue", "log", "apply", "deliver", READ_BARRIER]);
        for pair in recorded.stages[..4].windows(2) {
            assert!(pair[0].begin_nanoseconds <= pair[0].end_nanoseconds);
            assert_eq!(pair[0].end_nanoseconds, pair[1].begin_nanoseconds.max(pair[0].end_nanoseconds));
        }
        assert_eq!(recorded.events.iter().map(|event| event.name).collect::<Vec<_>>(), [PROPOSED, RESULT_RECEIVED]);
        assert_eq!(commands.count.load(Ordering::Relaxed), 0);
    }

    #[test]
    fn a_call_that_is_not_sampled_is_not_followed() {
        let commands = Arc::new(TracedCommands::default());
        assert!(commands.follow(1).is_none() && stage("x").is_none());
    }

    #[test]
    fn what_was_not_reached_is_not_shown() {
        let commands = Arc::new(TracedCommands::default());
        let stages = Arc::new(Stages::default());
        block_on(stages.clone().run(Some("put"), async {
            drop(commands.follow(1));
            let followed = commands.follow(2);
            commands.taken([2]);
            drop(followed);
        }));
        assert_eq!(stages.take().stages.iter().map(|stage| stage.name).collect::<Vec<_>>(), ["queue"]);
    }

    #[test]
    fn both_tables_are_bounded() {
        let commands = Arc::new(TracedCommands::default());
        let stages = Arc::new(Stages::default());
        block_on(stages.clone().run(None, async {
            let followed: Vec<_> = (0..COMMANDS_MAX as u64 + 5).filter_map(|id| commands.follow(id)).collect();
            assert_eq!(followed.len(), COMMANDS_MAX);
            commands.taken(0..COMMANDS_MAX as u64);
        }));
        let recorded = stages.take();
        assert_eq!((recorded.stages.len(), recorded.events.len()), (STAGES_MAX, STAGES_MAX));
    }
}
