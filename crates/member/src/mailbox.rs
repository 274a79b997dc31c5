//! The node thread's inbox. It collects all input for the next iteration of the node's event loop.
//!
//! Posting takes one short lock, and wakes the node thread only if it sleeps. Each iteration takes the whole content at
//! once.
//!
//! The mailbox has no overall limit, because each source is bounded:
//! - The tables in `waiting` bound local commands, reads and lease requests.
//! - When the messages from peers reach [`PEER_BYTES_MAX`], the member pauses reading from the peers' connections.
//! - Other inputs are infrequent, or report on work that the node has requested, such as a write to the log file.

use parking_lot::Mutex;
use quorate_consensus::api::Input;
use quorate_proto::quoratepb::{Command, LeaseRequest, PeerMessage};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Maximum total size of the peer messages that wait for the node, in bytes.
pub(crate) const PEER_BYTES_MAX: usize = 64 << 20;

/// Maximum capacity, in elements, that each vector in a [`InputBatch`] keeps when it is cleared for reuse.
const KEPT_CAPACITY_MAX: usize = 4096;

/// The input for one iteration of the node's event loop.
#[derive(Default)]
pub struct InputBatch {
    /// All inputs except commands, in order of arrival.
    pub inputs: Vec<Input>,
    /// Callers' commands, in the order of arrival.
    pub commands: Vec<Command>,
    /// Ids of commands whose callers have stopped waiting. The commands may already be in the node.
    pub abandoned: Vec<u64>,
    /// Whether the node thread must exit after this iteration.
    pub is_stopped: bool,
}

impl InputBatch {
    /// Empties the vectors for reuse in the next iteration, and frees excess capacity.
    pub fn clear(&mut self) {
        self.inputs.clear();
        self.commands.clear();
        self.abandoned.clear();
        self.inputs.shrink_to(KEPT_CAPACITY_MAX);
        self.commands.shrink_to(KEPT_CAPACITY_MAX);
        self.abandoned.shrink_to(KEPT_CAPACITY_MAX);
    }
}

#[derive(Default)]
struct State {
    inputs: Vec<Input>,
    commands: Vec<Command>,
    abandoned: Vec<u64>,
    peer_bytes: usize,
    is_asleep: bool,
    /// Whether the node thread must run an iteration even without input.
    is_due: bool,
    is_stopped: bool,
    awaits_applied: bool,
}

/// The node's inbox. Any thread may post to it, and only the thread that runs the node's iteration takes from it.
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
    /// An input that was posted just before the flag is set wakes the node thread now.
    pub fn set_awaits_applied(&self, awaits: bool) {
        let mut state = self.state.lock();
        state.awaits_applied = awaits;
        let is_missed = awaits && !state.inputs.is_empty();
        drop(state);
        if is_missed {
            self.wake();
        }
    }

    /// Ends the node thread's sleep, so that it runs an iteration.
    pub fn wake(&self) {
        self.with(|state| state.is_due = true);
    }

    /// Posts a client thread's batch: commands to be replicated, the ticket of its linearizable reads, and lease requests.
    pub fn post_calls(
        &self,
        commands: impl IntoIterator<Item = Command>,
        ticket: Option<u64>,
        leases: Vec<LeaseRequest>,
    ) {
        self.with(|state| {
            state.commands.extend(commands);
            state.inputs.extend(ticket.map(|ticket| Input::Read { ticket }));
            state.inputs.extend((!leases.is_empty()).then_some(Input::LeaseRequests(leases)));
        });
    }

    /// Records that the caller of a command has stopped waiting, so that the node stops trying to replicate the
    /// command. That is not urgent, so this method does not wake the node thread.
    pub fn abandon(&self, id: u64) {
        self.state.lock().abandoned.push(id);
    }

    /// Returns whether a peer message of size `bytes` may be posted. If not, the task that reads the peer's connection
    /// must pause and try again, which puts backpressure on the peer. If the mailbox holds no peer message, a message
    /// of any size is accepted.
    pub fn has_peer_capacity(&self, bytes: usize) -> bool {
        let state = self.state.lock();
        state.peer_bytes == 0 || state.peer_bytes + bytes <= PEER_BYTES_MAX
    }

    /// Posts a peer message of size `bytes`. The caller must have checked [`Self::has_peer_capacity`].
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

    /// Waits until there is input or `deadline` passes. It may also return earlier. Only the node thread may call this.
    pub async fn wait(&self, deadline: Instant) {
        if self.try_sleep() {
            // The iteration that follows finds out whether the time has passed.
            let _ = timeout_at(deadline, self.wake.notified()).await;
            self.state.lock().is_asleep = false;
        }
    }

    /// Marks the node thread as asleep unless the node has work, so that the next post wakes it.
    fn try_sleep(&self) -> bool {
        let mut state = self.state.lock();
        let has_input = !state.inputs.is_empty() || !state.commands.is_empty() || state.is_stopped;
        state.is_asleep = !std::mem::take(&mut state.is_due) && !has_input;
        state.is_asleep
    }

    /// Moves all input into `batch`, which must be empty.
    pub fn take(&self, batch: &mut InputBatch) {
        debug_assert!(batch.inputs.is_empty() && batch.commands.is_empty(), "the previous turn was not cleared");
        let mut state = self.state.lock();
        std::mem::swap(&mut state.inputs, &mut batch.inputs);
        std::mem::swap(&mut state.commands, &mut batch.commands);
        std::mem::swap(&mut state.abandoned, &mut batch.abandoned);
        state.peer_bytes = 0;
        batch.is_stopped = state.is_stopped;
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

    fn next_batch(mailbox: &Mailbox, timeout: Duration) -> InputBatch {
        let mut batch = InputBatch::default();
        run(mailbox.wait(Instant::now() + timeout));
        mailbox.take(&mut batch);
        batch
    }

    #[test]
    fn a_deadline_ends_the_wait() {
        let mailbox = Mailbox::default();
        let batch = next_batch(&mailbox, Duration::from_millis(2));
        assert!(batch.inputs.is_empty() && !batch.is_stopped && !mailbox.state.lock().is_asleep);
    }

    #[test]
    fn abandoned_commands_come_with_the_next_batch_without_a_wake_up() {
        let mailbox = Mailbox::default();
        mailbox.abandon(1);
        assert!(mailbox.try_sleep(), "nothing to do");
        mailbox.abandon(2);
        assert!(mailbox.state.lock().is_asleep);
        assert_eq!(next_batch(&mailbox, Duration::from_millis(2)).abandoned, [1, 2]);
    }

    /// The disk thread may run an iteration that begins to wait for the store while the node thread sleeps.
    #[test]
    fn progress_that_came_just_before_it_was_awaited_wakes_the_node() {
        let mailbox = Mailbox::default();
        assert!(mailbox.try_sleep());
        mailbox.post_quietly(Input::Applied { index: 1, leases: Vec::new() });
        assert!(mailbox.state.lock().is_asleep);

        mailbox.set_awaits_applied(true);
        assert!(!mailbox.state.lock().is_asleep);
    }

    #[test]
    fn a_wake_up_before_the_sleep_is_not_lost() {
        let mailbox = Mailbox::default();
        mailbox.wake();
        assert_eq!([mailbox.try_sleep(), mailbox.try_sleep()], [false, true]);
    }

    fn command(id: u64) -> Command {
        Command { id, operation: None, ..Command::default() }
    }

    #[test]
    fn a_batch_takes_all_input_in_order() {
        let mailbox = Mailbox::default();
        mailbox.post_calls([command(1)], Some(7), Vec::new());
        mailbox.post_calls([command(2), command(3)], None, Vec::new());
        mailbox.post(Input::Tick);
        let mut batch = InputBatch::default();
        mailbox.take(&mut batch);
        assert_eq!(batch.commands.iter().map(|command| command.id).collect::<Vec<_>>(), [1, 2, 3]);
        assert!(matches!(batch.inputs[..], [Input::Read { ticket: 7 }, Input::Tick]));
        batch.clear();
        mailbox.take(&mut batch);
        assert!(batch.inputs.is_empty() && batch.commands.is_empty() && !batch.is_stopped);
    }

    #[test]
    fn a_sleeping_reader_is_woken() {
        let mailbox = Arc::new(Mailbox::default());
        let reader = std::thread::spawn({
            let mailbox = mailbox.clone();
            move || {
                let begin = Instant::now();
                (next_batch(&mailbox, Duration::from_secs(60)).commands.len(), begin.elapsed())
            }
        });
        let deadline = Instant::now() + Duration::from_secs(30);
        while !mailbox.state.lock().is_asleep {
            assert!(Instant::now() < deadline, "the reader never slept");
            std::thread::yield_now();
        }
        mailbox.post_calls([command(1)], None, Vec::new());
        let (taken, waited) = reader.join().expect("reader");
        assert_eq!(taken, 1);
        assert!(waited < Duration::from_secs(30), "{waited:?}");
    }

    #[test]
    fn peers_are_slowed_down_beyond_the_bound() {
        let mailbox = Mailbox::default();
        assert!(mailbox.has_peer_capacity(PEER_BYTES_MAX + 1), "one message always fits");
        mailbox.post_peer(2, PeerMessage::default(), PEER_BYTES_MAX);
        assert!(!mailbox.has_peer_capacity(1));
        let mut batch = InputBatch::default();
        mailbox.take(&mut batch);
        assert_eq!(batch.inputs.len(), 1);
        assert!(mailbox.has_peer_capacity(1));
    }

    #[test]
    fn a_stop_ends_the_wait() {
        let mailbox = Mailbox::default();
        mailbox.stop();
        assert!(next_batch(&mailbox, Duration::from_secs(60)).is_stopped);
    }
}
