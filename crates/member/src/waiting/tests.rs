//! Tests that each caller gets its own result and is then removed from its table.

use super::*;
use quorate_net::shares::NO_CONNECTION;
use quorate_store::apply::outcome::ReplyBody;

/// Registers an ordinary command from connection 1.
fn enter(
    waiting: &Waiting,
    bytes: usize,
    deadline_ms: u64,
) -> Result<(u64, oneshot::Receiver<CommandAnswer>), CallError> {
    waiting.enter_command(1, Priority::Ordinary, bytes, deadline_ms)
}

fn reply(revision: i64) -> CommandAnswer {
    Ok(Reply { revision, body: ReplyBody::Done })
}

#[test]
fn each_command_gets_its_own_answer() {
    let waiting = Waiting::new(u64::MAX, 1);
    let (first, mut first_answer) = enter(&waiting, 10, 5).expect("room");
    let (second, mut second_answer) = enter(&waiting, 10, 5).expect("room");
    assert!(first != 0 && second == first + 1);
    assert!(waiting.is_local(first) && waiting.is_local(second) && !waiting.is_local(second + 1));
    assert!(!waiting.is_local(0));

    waiting.answer_commands([(second, reply(2)), (77, reply(9)), (first, reply(1))]);
    assert!(first_answer.try_recv().is_err(), "told on the callers' thread only");
    waiting.deliver(&mut Vec::new());
    assert_eq!(first_answer.try_recv().expect("answered").expect("reply").revision, 1);
    assert_eq!(second_answer.try_recv().expect("answered").expect("reply").revision, 2);
    assert_eq!(waiting.commands.lock().room.bytes.taken(), 0);
}

#[test]
fn what_is_late_leaves_the_table() {
    let waiting = Waiting::new(1, 1);
    let (_, mut late) = enter(&waiting, 10, 5).expect("room");
    let (id, mut early) = enter(&waiting, 10, 6).expect("room");
    let (_, mut late_read) = waiting.enter_read(5).expect("room");
    let (_, mut late_lease) = waiting.enter_lease(5).expect("room");

    assert_eq!(waiting.expire(5), 6);
    assert_eq!(late.try_recv().expect("told").expect_err("late"), CallError::TimedOut);
    assert_eq!(late_read.try_recv().expect("told"), Err(CallError::TimedOut));
    assert_eq!(late_lease.try_recv(), Err(oneshot::error::TryRecvError::Closed));
    assert_eq!(early.try_recv().err(), Some(oneshot::error::TryRecvError::Empty));
    assert_eq!(waiting.commands.lock().room.bytes.taken(), 10);
    assert_eq!(waiting.reads.lock().waiting(), 0);

    waiting.answer_commands([(id, reply(1))]);
    waiting.deliver(&mut Vec::new());
    assert!(early.try_recv().expect("answered").is_ok());
    assert_eq!(waiting.expire(5), u64::MAX);
}

#[test]
fn reads_share_a_ticket_until_the_node_takes_it() {
    let waiting = Waiting::new(1, 1);
    let (ticket, mut first) = waiting.enter_read(5).expect("room");
    let ticket = ticket.expect("the first asks");
    let (none, mut second) = waiting.enter_read(5).expect("room");
    assert_eq!(none, None);

    waiting.close_read_group(ticket);
    let (next, mut third) = waiting.enter_read(5).expect("room");
    assert!(next.is_some_and(|next| next != ticket), "a read after the round began needs its own");

    waiting.answer_reads(&[ticket], Ok(()));
    waiting.deliver(&mut Vec::new());
    assert_eq!((first.try_recv(), second.try_recv()), (Ok(Ok(())), Ok(Ok(()))));
    assert_eq!(third.try_recv(), Err(oneshot::error::TryRecvError::Empty));
    assert_eq!(waiting.reads.lock().waiting(), 1);
}

#[test]
fn a_sleeping_caller_is_woken_by_the_delivery() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("runtime");
    runtime.block_on(async {
        let waiting = std::sync::Arc::new(Waiting::new(1, 1));
        let (id, answer) = enter(&waiting, 1, 9).expect("room");
        let (ticket, read) = waiting.enter_read(9).expect("room");
        let delivering = tokio::spawn({
            let waiting = waiting.clone();
            async move { waiting.run_delivery().await }
        });
        std::thread::spawn(move || {
            waiting.answer_commands([(id, reply(7))]);
            waiting.answer_reads(&[ticket.expect("the first asks")], Ok(()));
        });
        assert_eq!(answer.await.expect("answered").expect("reply").revision, 7);
        assert_eq!(read.await, Ok(Ok(())));
        delivering.abort();
    });
}

#[test]
fn full_means_refuse() {
    let waiting = Waiting::new(1, 1);
    let own = |bytes, deadline_ms| waiting.enter_command(NO_CONNECTION, Priority::Vital, bytes, deadline_ms);
    assert!(own(COMMAND_BYTES_MAX, 5).is_ok());
    let refused = Err(CallError::Refused(Refusal::TooManyRequests));
    assert_eq!(own(1, 5).map(|_| ()), refused);

    waiting.expire(5);
    let kept: Vec<_> = (0..COMMANDS_MAX).map(|_| own(1, 9).expect("room")).collect();
    assert_eq!(own(1, 9).map(|_| ()), refused);
    assert_eq!(kept.len(), COMMANDS_MAX);
}

/// A connection that floods the table, by count or by bytes, is refused. Commands from other connections are still
/// accepted, above all vital commands such as those for leases.
#[test]
fn one_connection_leaves_room_for_others() {
    for bytes in [1, 1 << 20] {
        let waiting = Waiting::new(1, 1);
        let flood: Vec<_> = std::iter::from_fn(|| enter(&waiting, bytes, 9).ok()).collect();
        let half = (COMMANDS_MAX / 2).min(COMMAND_BYTES_MAX / 2 / bytes);
        assert!((half * 9 / 10..=half).contains(&flood.len()), "{} of {bytes} bytes", flood.len());

        for connection in 2..6 {
            assert!(waiting.enter_command(connection, Priority::Ordinary, bytes, 9).is_ok());
            assert!(waiting.enter_command(connection, Priority::Vital, 10, 9).is_ok());
        }

        for (id, _) in flood {
            waiting.forget_command(id);
        }
        assert!(enter(&waiting, bytes, 9).is_ok(), "what is over counts no more");
    }
}

#[test]
fn a_stop_fails_all_callers() {
    let waiting = Waiting::new(1, 1);
    let (_, mut command) = enter(&waiting, 1, 5).expect("room");
    let (_, mut read) = waiting.enter_read(5).expect("room");
    waiting.stop();
    waiting.deliver(&mut Vec::new());
    assert_eq!(command.try_recv().expect("told").expect_err("stopped"), CallError::TimedOut);
    assert_eq!(read.try_recv().expect("told"), Err(CallError::Refused(Refusal::Stopped)));
    assert!(enter(&waiting, 1, 5).is_err());
}
