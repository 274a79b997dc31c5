//! Records when commands were taken up by consensus and applied, to show where a slow command spent its time.
//!
//! Any command may turn out to be slow, so all are covered, but without a record for each. Command ids increase, so one
//! *mark* says that all commands up to an id had reached a stage at a given time. The number of marks is bounded.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Events within this time of a mark's start are merged into that mark.
const RESOLUTION: Duration = Duration::from_millis(2);
/// The most marks kept for each stage. They cover more time than a call may take.
const MARKS_MAX: usize = 5_000;

#[derive(Clone, Copy, Debug)]
struct Mark {
    /// The highest id among this member's own commands that the mark covers.
    last_id: u64,
    began: Instant,
    ended: Instant,
}

/// The timing of this member's most recent commands.
#[derive(Debug, Default)]
pub struct CommandTimes {
    taken: Mutex<VecDeque<Mark>>,
    applied: Mutex<VecDeque<Mark>>,
}

/// The time that a command spent in each stage. `None` means that the command has not completed the stage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stages {
    /// The time until consensus took up the command.
    pub queue: Option<Duration>,
    /// The time for replication to a quorum, including disk writes, until the command began to be applied.
    pub log: Option<Duration>,
    /// The time to apply the command and the other commands of its batch.
    pub apply: Option<Duration>,
}

fn mark(marks: &Mutex<VecDeque<Mark>>, last_id: u64, began: Instant, ended: Instant) {
    let mut marks = marks.lock();
    if let Some(last) = marks.back_mut() {
        if ended.saturating_duration_since(last.began) < RESOLUTION {
            last.last_id = last.last_id.max(last_id);
            last.ended = ended;
            return;
        }
        if last_id <= last.last_id {
            return;
        }
    }

    if marks.len() >= MARKS_MAX {
        marks.pop_front();
    }
    marks.push_back(Mark { last_id, began, ended });
}

fn find(marks: &Mutex<VecDeque<Mark>>, id: u64) -> Option<Mark> {
    let marks = marks.lock();
    marks.get(marks.partition_point(|mark| mark.last_id < id)).copied()
}

impl CommandTimes {
    /// Records that consensus has taken up all commands up to `last_id`.
    pub fn taken(&self, last_id: u64, now: Instant) {
        mark(&self.taken, last_id, now, now);
    }

    /// Records that an entry was applied whose last command is `last_id`.
    pub fn applied(&self, last_id: u64, began: Instant, ended: Instant) {
        mark(&self.applied, last_id, began, ended);
    }

    /// Returns the time per stage of command `id`, whose call began at `started`. The id 0 means no command.
    pub fn stages(&self, id: u64, started: Instant) -> Stages {
        let Some(taken) = find(&self.taken, id).filter(|_| id > 0) else { return Stages::default() };
        let applied = find(&self.applied, id);
        Stages {
            queue: Some(taken.ended.saturating_duration_since(started)),
            log: applied.map(|applied| applied.began.saturating_duration_since(taken.ended)),
            apply: applied.map(|applied| applied.ended.saturating_duration_since(applied.began)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_reports_its_time_per_stage() {
        let (command_times, start) = (CommandTimes::default(), Instant::now());
        let at = |milliseconds| start + Duration::from_millis(milliseconds);
        let spent = |milliseconds| Some(Duration::from_millis(milliseconds));
        command_times.taken(5, at(10));
        command_times.taken(9, at(100));
        command_times.applied(5, at(20), at(25));
        assert_eq!(command_times.stages(4, start), Stages { queue: spent(10), log: spent(10), apply: spent(5) });
        assert_eq!(command_times.stages(6, at(50)), Stages { queue: spent(50), log: None, apply: None });
        assert_eq!(command_times.stages(10, start), Stages::default());
        assert_eq!(command_times.stages(0, start), Stages::default());
    }

    #[test]
    fn marks_are_bounded() {
        let (command_times, start) = (CommandTimes::default(), Instant::now());
        for id in 0..2 * MARKS_MAX as u64 {
            command_times.taken(id, start + RESOLUTION * u32::try_from(id).expect("small"));
        }
        assert_eq!(command_times.taken.lock().len(), MARKS_MAX);
    }
}
