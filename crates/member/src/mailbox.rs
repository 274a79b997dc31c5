//! The node thread's inbox. It collects all input for the node's next turn, that is, the next iteration of its event
//! loop.
//!
//! Posting takes one short lock, and wakes the node thread only if it sleeps. Each turn takes the whole content at
//! once.
//!
//! The mailbox has no overall limit, because each source is bounded:
//! - The tables in `waiting` bound local commands, reads and lease requests.
//! - When the messages from peers reach [`PEER_BYTES_MAX`], the member pauses reading from the peers' connections.
//! - Other inputs are infrequent, or report on work that the node has requested, such as a write to the log file.

use parking_lot::Mutex;
use quorate_node::api::Input;
use quorate_proto::quoratepb::{Command, PeerMessage};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Maximum total size of the peer messages that wait for the node, in bytes.
pub(crate) const PEER_BYTES_MAX: usize = 64 << 20;

/// Maximum capacity, in elements, that each vector in a [`Turn`] keeps when it is cleared for reuse.
const KEPT_CAPACITY_MAX: usize = 4096;

/// The input for one turn of the node, that is, one iteration of its event loop.
#[derive(Default)]
pub struct Turn {
    /// All inputs except commands, in order of arrival.
    pub inputs: Vec<Input>,
    /// Callers' commands, in the order of arrival.
    pub commands: Vec<Command>,
    /// Ids of commands whose callers have stopped waiting. The commands may already be in the node.
    pub given_up: Vec<u64>,
    /// Whether the node thread must exit after this turn.
    pub is_stopped: bool,
}

impl Turn {
    /// Empties the vectors for reuse in the next turn, and frees excess capacity.
    pub fn clear(&mut self) {
        self.inputs.clear();
        self.commands.clear();
        self.given_up.clear();
        self.inputs.shrink_to(KEPT_CAPACITY_MAX);
        self.commands.shrink_to(KEPT_CAPACITY_MAX);
        self.given_up.shrink_to(KEPT_CAPACITY_MAX);
    }
}

#[derive(Default)]
struct State {
    inputs: Vec<Input>,
    commands: Vec<Command>,
    given_up: Vec<u64>,
    peer_bytes: usize,
    is_asleep: bool,
    is_stopped: bool,
    awaits_applied: bool,
}

/// The node's inbox. Any thread may post to it, and only the node thread takes from it.
#[derive(Default)]
pub struct Mailbox {
    state: Mutex<State>,
    wake: Notify,
}

impl Mailbox {
    /// Posts an input, and wakes the node thread if it sleeps.
    pub fn post(&self, input: Input) {
        self.with(|state| state.inputs.push(input));
    }

    /// Posts an input that reports the store's progress. This wakes the node thread only if the node waits for such
    /// progress ([`Self::set_awaits_applied`]). Otherwise the input stays queued until the thread next wakes up.
    pub fn post_quietly(&self, input: Input) {
        let mut state = self.state.lock();
        state.inputs.push(input);
        let wake = state.awaits_applied && std::mem::take(&mut state.is_asleep);
        drop(state);
        if wake {
            self.wake.notify_one();
        }
    }

    /// Records whether the node has reads or commands that wait for the store to apply more entries. While this flag is
    /// set, [`Self::post_quietly`] wakes the node thread.
    ///
    /// An input that is posted just before the flag is set causes no wake-up, but it is not missed: the node thread
    /// sets the flag first, and then sleeps only if the mailbox is empty.
    pub fn set_awaits_applied(&self, awaits: bool) {
        self.state.lock().awaits_applied = awaits;
    }

    /// Posts commands to be replicated.
    pub fn propose(&self, commands: impl IntoIterator<Item = Command>) {
        self.with(|state| state.commands.extend(commands));
    }

    /// Records that the caller of a command has stopped waiting, so that the node stops trying to replicate the
    /// command. That is not urgent, so this method does not wake the node thread.
    pub fn give_up(&self, id: u64) {
        self.state.lock().given_up.push(id);
    }

    /// Returns whether a peer message of size `bytes` may be posted. If not, the task that reads the peer's connection
    /// must pause and try again, which puts back-pressure on the peer. If the mailbox holds no peer message, a message
    /// of any size is accepted.
    pub fn has_room_for_peer(&self, bytes: usize) -> bool {
        let state = self.state.lock();
        state.peer_bytes == 0 || state.peer_bytes + bytes <= PEER_BYTES_MAX
    }

    /// Posts a peer message of size `bytes`. The caller must have checked [`Self::has_room_for_peer`].
    pub fn post_peer(&self, from: u64, message: PeerMessage, bytes: usize) {
        self.with(|state| {
            state.peer_bytes += bytes;
            state.inputs.push(Input::Peer { from, message });
        });
    }

    /// Makes the node thread exit after it has handled all earlier input.
    pub fn stop(&self) {
        self.with(|state| state.is_stopped = true);
    }

    /// Waits until there is input or `deadline` passes, and moves all input into `turn`, which must be empty. Only one
    /// task may call this at a time.
    pub async fn take(&self, deadline: Instant, turn: &mut Turn) {
        debug_assert!(turn.inputs.is_empty() && turn.commands.is_empty(), "the previous turn was not cleared");
        if self.take_now(turn, true) {
            return;
        }
        while timeout_at(deadline, self.wake.notified()).await.is_ok() {
            if self.take_now(turn, true) {
                return;
            }
        }

        self.take_now(turn, false);
    }

    /// Moves all input into `turn` without waiting, and returns whether the node has work. If it has none and
    /// `falls_asleep` is set, the node thread is marked as asleep, so that the next post wakes it.
    fn take_now(&self, turn: &mut Turn, falls_asleep: bool) -> bool {
        let mut state = self.state.lock();
        let found = !state.inputs.is_empty() || !state.commands.is_empty() || state.is_stopped;
        std::mem::swap(&mut state.inputs, &mut turn.inputs);
        std::mem::swap(&mut state.commands, &mut turn.commands);
        // `take` may call this method several times with the same `turn`, so `turn.given_up` may already hold ids.
        // Append to them, because a swap would move them back into the mailbox.
        turn.given_up.append(&mut state.given_up);
        state.peer_bytes = 0;
        turn.is_stopped = state.is_stopped;
        state.is_asleep = falls_asleep && !found;
        found
    }

    /// Changes the state under the lock, and wakes the node thread if it sleeps.
    fn with(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        let wake = std::mem::take(&mut state.is_asleep);
        drop(state);
        if wake {
            self.wake.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::time::Duration;

    fn run<T>(task: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().enable_time().build().expect("runtime").block_on(task)
    }

    #[test]
    fn a_deadline_ends_the_wait() {
        let mailbox = Mailbox::default();
        let mut turn = Turn::default();
        run(mailbox.take(Instant::now() + Duration::from_millis(2), &mut turn));
        assert!(turn.inputs.is_empty() && !turn.is_stopped && !mailbox.state.lock().is_asleep);
    }

    #[test]
    fn abandoned_commands_come_with_the_next_turn_without_a_wake_up() {
        let mailbox = Mailbox::default();
        let mut turn = Turn::default();
        mailbox.give_up(1);
        assert!(!mailbox.take_now(&mut turn, true), "nothing to do");
        mailbox.give_up(2);
        assert!(mailbox.state.lock().is_asleep);
        run(mailbox.take(Instant::now() + Duration::from_millis(2), &mut turn));
        assert_eq!(turn.given_up, [1, 2]);
    }

    fn command(id: u64) -> Command {
        Command { id, operation: None, ..Command::default() }
    }

    #[test]
    fn a_turn_takes_everything_in_order() {
        let mailbox = Mailbox::default();
        mailbox.propose([command(1)]);
        mailbox.post(Input::Read { ticket: 7 });
        mailbox.propose([command(2), command(3)]);
        mailbox.post(Input::Tick);
        let mut turn = Turn::default();
        assert!(mailbox.take_now(&mut turn, false));
        assert_eq!(turn.commands.iter().map(|command| command.id).collect::<Vec<_>>(), [1, 2, 3]);
        assert!(matches!(turn.inputs[..], [Input::Read { ticket: 7 }, Input::Tick]));
        turn.clear();
        assert!(!mailbox.take_now(&mut turn, false));
        assert!(turn.inputs.is_empty() && turn.commands.is_empty() && !turn.is_stopped);
    }

    #[test]
    fn a_sleeping_reader_is_woken() {
        let mailbox = Arc::new(Mailbox::default());
        let reader = std::thread::spawn({
            let mailbox = mailbox.clone();
            move || {
                let mut turn = Turn::default();
                let begin = Instant::now();
                run(mailbox.take(begin + Duration::from_secs(60), &mut turn));
                (turn.commands.len(), begin.elapsed())
            }
        });
        let deadline = Instant::now() + Duration::from_secs(30);
        while !mailbox.state.lock().is_asleep {
            assert!(Instant::now() < deadline, "the reader never slept");
            std::thread::yield_now();
        }
        mailbox.propose([command(1)]);
        let (taken, waited) = reader.join().expect("reader");
        assert_eq!(taken, 1);
        assert!(waited < Duration::from_secs(30), "{waited:?}");
    }

    #[test]
    fn peers_are_slowed_down_beyond_the_bound() {
        let mailbox = Mailbox::default();
        assert!(mailbox.has_room_for_peer(PEER_BYTES_MAX + 1), "one message always fits");
        mailbox.post_peer(2, PeerMessage::default(), PEER_BYTES_MAX);
        assert!(!mailbox.has_room_for_peer(1));
        let mut turn = Turn::default();
        mailbox.take_now(&mut turn, false);
        assert_eq!(turn.inputs.len(), 1);
        assert!(mailbox.has_room_for_peer(1));
    }

    #[test]
    fn a_stop_ends_the_wait() {
        let mailbox = Mailbox::default();
        mailbox.stop();
        let mut turn = Turn::default();
        run(mailbox.take(Instant::now() + Duration::from_secs(60), &mut turn));
        assert!(turn.is_stopped);
    }
}
