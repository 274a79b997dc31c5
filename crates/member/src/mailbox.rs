//! The node thread's letter box: everything that waits for its next turn.
//!
//! Posting is one short lock, and wakes the thread only when it sleeps; a turn takes everything at once. Bounds: local
//! commands and reads are bounded by the waiting table (`backend`); what peers say by [`PEER_BYTES_MAX`], beyond which
//! their connections are not read; everything else are answers to the node's own effects.

use parking_lot::Mutex;
use quorate_node::api::Input;
use quorate_proto::quoratepb::{Command, PeerMessage};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Bytes of messages from peers that wait for the node, at the most.
pub const PEER_BYTES_MAX: usize = 64 << 20;

/// Room that a turn's vectors keep for the next one, elements.
const KEPT_CAPACITY_MAX: usize = 4096;

/// What one turn of the node works on.
#[derive(Default)]
pub struct Turn {
    /// In the order of arrival.
    pub inputs: Vec<Input>,
    /// Callers' commands, in the order of arrival.
    pub commands: Vec<Command>,
    /// Ids of such, of this turn or earlier ones, that nobody waits for any more.
    pub given_up: Vec<u64>,
    /// Whether the thread is to end.
    pub is_stopped: bool,
}

impl Turn {
    /// Makes it fit for the next turn.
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

/// Shared by everybody who has something for the node.
#[derive(Default)]
pub struct Mailbox {
    state: Mutex<State>,
    wake: Notify,
}

impl Mailbox {
    /// Something happened.
    pub fn post(&self, input: Input) {
        self.with(|state| state.inputs.push(input));
    }

    /// What the store has applied: wakes the node only when something waits for it ([`Self::set_awaits_applied`]); else it
    /// is taken with whatever comes next.
    pub fn post_quietly(&self, input: Input) {
        let mut state = self.state.lock();
        state.inputs.push(input);
        let wake = state.awaits_applied && std::mem::take(&mut state.is_asleep);
        drop(state);
        if wake {
            self.wake.notify_one();
        }
    }

    /// Whether reads wait for the store to apply more, or commands for it to catch up. Told by the node's thread before
    /// it sleeps; it never sleeps while anything is in the box, so nothing that came meanwhile is missed.
    pub fn set_awaits_applied(&self, awaits: bool) {
        self.state.lock().awaits_applied = awaits;
    }

    /// A caller wants these replicated.
    pub fn propose(&self, commands: impl IntoIterator<Item = Command>) {
        self.with(|state| state.commands.extend(commands));
    }

    /// The caller of a command is gone. That wakes nobody: it matters only while commands wait for a leader.
    pub fn give_up(&self, id: u64) {
        self.state.lock().given_up.push(id);
    }

    /// Whether a peer's message of `bytes` may be posted; if not, ask again later, and let the connection slow the sender
    /// down. A message of any length may be when nothing waits.
    pub fn has_room_for_peer(&self, bytes: usize) -> bool {
        let state = self.state.lock();
        state.peer_bytes == 0 || state.peer_bytes + bytes <= PEER_BYTES_MAX
    }

    /// A peer's message of `bytes`, for which there is room.
    pub fn post_peer(&self, from: u64, message: PeerMessage, bytes: usize) {
        self.with(|state| {
            state.peer_bytes += bytes;
            state.inputs.push(Input::Peer { from, message });
        });
    }

    /// Ends the node thread after what was posted before.
    pub fn stop(&self) {
        self.with(|state| state.is_stopped = true);
    }

    /// Waits until something is there or `deadline`, and takes all of it. `turn` must be clear. One taker at a time.
    pub async fn take(&self, deadline: Instant, turn: &mut Turn) {
        debug_assert!(turn.inputs.is_empty() && turn.commands.is_empty());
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

    /// Takes what is there; answers whether that was anything. If not, whoever posts next wakes the taker that
    /// `falls_asleep`.
    fn take_now(&self, turn: &mut Turn, falls_asleep: bool) -> bool {
        let mut state = self.state.lock();
        let found = !state.inputs.is_empty() || !state.commands.is_empty() || state.is_stopped;
        std::mem::swap(&mut state.inputs, &mut turn.inputs);
        std::mem::swap(&mut state.commands, &mut turn.commands);
        // They end no wait, so some may be there from the look before.
        turn.given_up.append(&mut state.given_up);
        state.peer_bytes = 0;
        turn.is_stopped = state.is_stopped;
        state.is_asleep = falls_asleep && !found;
        found
    }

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
    fn what_is_given_up_comes_with_the_next_turn_and_wakes_nobody() {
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
        Command { id, operation: None, caller: None, allowance: None }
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
