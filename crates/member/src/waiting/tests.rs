//! Tests that each caller gets its own result and is then removed from its table.

use super::*;
use crate::permit::PendingBytes;
use quorate_net::fair::Window;
use quorate_store::apply::outcome::ReplyBody;

fn reply(revision: i64) -> CommandResult {
    Ok(Reply { revision, body: ReplyBody::Done })
}

#[test]
fn each_command_gets_its_own_answer() {
    let waiting = Waiting::new(u64::MAX, 1);
    let (first, mut first_answer) = waiting.register_command(None, 5).expect("room");
    let (second, mut second_answer) = waiting.register_command(None, 5).expect("room");
    assert!(first != 0 && second == first + 1);
    assert!(waiting.is_local(first) && waiting.is_local(second) && !waiting.is_local(second + 1));
    assert!(!waiting.is_local(0));

    waiting.complete_commands([(second, reply(2)), (77, reply(9)), (first, reply(1))]);
    assert!(first_answer.try_recv().is_err(), "told on the callers' thread only");
    waiting.deliver(&mut Vec::new());
    assert_eq!(first_answer.try_recv().expect("answered").expect("reply").revision, 1);
    assert_eq!(second_answer.try_recv().expect("answered").expect("reply").revision, 2);
    assert_eq!(waiting.commands(), 0);
}

#[test]
fn expired_callers_leave_the_table() {
    let waiting = Waiting::new(1, 1);
    let (_, mut late) = waiting.register_command(None, 5).expect("room");
    let (id, mut early) = waiting.register_command(None, 6).expect("room");
    let (_, mut late_read) = waiting.register_read(5).expect("room");
    let (_, mut late_lease) = waiting.register_lease(5).expect("room");

    assert_eq!(waiting.expire(5), 6);
    assert_eq!(late.try_recv().expect("told").expect_err("late"), CallError::TimedOut);
    assert_eq!(late_read.try_recv().expect("told"), Err(CallError::TimedOut));
    assert_eq!(late_lease.try_recv(), Err(oneshot::error::TryRecvError::Closed));
    assert_eq!(early.try_recv().err(), Some(oneshot::error::TryRecvError::Empty));
    assert_eq!(waiting.commands(), 1);
    assert_eq!(waiting.reads.own().lock().waiting(), 0);

    waiting.complete_commands([(id, reply(1))]);
    waiting.deliver(&mut Vec::new());
    assert!(early.try_recv().expect("answered").is_ok());
    assert_eq!(waiting.expire(5), u64::MAX);
}

#[test]
fn reads_share_a_ticket_until_it_is_sent() {
    let waiting = Waiting::new(1, 1);
    let (first_opens, mut first) = waiting.register_read(5).expect("room");
    let (second_opens, mut second) = waiting.register_read(5).expect("room");
    assert_eq!((first_opens, second_opens), (true, false));

    let ticket = waiting.close_read_group().expect("two reads wait");
    assert_eq!(waiting.close_read_group(), None);
    let (third_opens, mut third) = waiting.register_read(5).expect("room");
    assert!(third_opens, "a read after the round began needs its own");

    waiting.complete_reads(&[ticket], Ok(()));
    waiting.deliver(&mut Vec::new());
    assert_eq!((first.try_recv(), second.try_recv()), (Ok(Ok(())), Ok(Ok(()))));
    assert_eq!(third.try_recv(), Err(oneshot::error::TryRecvError::Empty));
    assert_eq!(waiting.reads.own().lock().waiting(), 1);
}

#[test]
fn a_sleeping_caller_is_woken_by_the_delivery() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().expect("runtime");
    runtime.block_on(async {
        let waiting = std::sync::Arc::new(Waiting::new(1, 1));
        let (id, answer) = waiting.register_command(None, 9).expect("room");
        let (_, read) = waiting.register_read(9).expect("room");
        let ticket = waiting.close_read_group();
        let delivering = tokio::spawn({
            let waiting = waiting.clone();
            async move { waiting.run_delivery().await }
        });
        std::thread::spawn(move || {
            waiting.complete_commands([(id, reply(7))]);
            waiting.complete_reads(&[ticket.expect("a read waits")], Ok(()));
        });
        assert_eq!(answer.await.expect("answered").expect("reply").revision, 7);
        assert_eq!(read.await, Ok(Ok(())));
        delivering.abort();
    });
}

#[tokio::test]
async fn a_read_takes_no_lock_of_another_thread() {
    let threads = client_threads::ClientThreads::start(2, tokio::runtime::Handle::current()).expect("threads");
    let waiting = Arc::new(Waiting::new(1, 2));
    let (_, mut own_read) = waiting.register_read(9).expect("room");
    let (sender, results) = std::sync::mpsc::channel();

    let held = waiting.reads.own().lock();
    threads.spawn_on_each(|| {
        let (waiting, sender) = (waiting.clone(), sender.clone());
        async move {
            let (_, mut read) = waiting.register_read(9).expect("room");
            waiting.complete_reads(waiting.close_read_group().as_slice(), Ok(()));
            waiting.deliver(&mut Vec::new());
            sender.send(read.try_recv()).expect("the test waits");
        }
    });
    assert_eq!(results.recv_timeout(std::time::Duration::from_secs(30)), Ok(Ok(Ok(()))));

    drop(held);
    waiting.deliver(&mut Vec::new());
    assert_eq!(own_read.try_recv(), Err(oneshot::error::TryRecvError::Empty), "each thread has its own tickets");
}

#[test]
fn a_full_table_refuses_callers() {
    let waiting = Waiting::new(1, 1);
    assert!((0..COMMANDS_MAX).all(|_| waiting.register_command(None, 9).is_ok()));
    assert_eq!(waiting.register_command(None, 9).map(drop), Err(CallError::Refused(Refusal::TooManyRequests)));
}

/// Abandons a command in term 1, and returns whether it still has its permit after `then`.
fn keeps_permit(then: impl FnOnce(&Waiting, u64)) -> bool {
    let (waiting, window, pending) = (Waiting::new(1, 1), Window::new(1), Arc::default());
    let permit = WritePermit { work: window.try_enter(1).unwrap(), stored: PendingBytes::add(&pending, 7).0 };
    let (id, _) = waiting.register_command(Some(permit), 100).expect("room");
    waiting.abandon_command(id);
    assert!(waiting.release_lost(0, BEHIND));

    then(&waiting, id);
    let is_kept = window.try_enter(1).is_none();
    assert_eq!(pending.load(Ordering::SeqCst), if is_kept { 7 } else { 0 });
    is_kept
}

const BEHIND: Progress = Progress { has_leader: true, term: 1, last_index: 9, applied_term: 1, applied_index: 8 };

#[test]
fn a_permit_lasts_until_the_fate_of_its_command_is_known() {
    assert!(!keeps_permit(|waiting, id| waiting.complete_commands([(id, reply(1))])));
    assert!(!keeps_permit(|waiting, id| waiting.complete_commands([(id, Err(CallError::Refused(Refusal::Stopped)))])));

    let caught_up = Progress { applied_index: 9, ..BEHIND };
    for (now_ms, progress, is_open) in [
        (900, BEHIND, true),
        (99, caught_up, true),
        (900, Progress { has_leader: false, ..caught_up }, true),
        (1, Progress { term: 2, ..BEHIND }, true),
        (1, Progress { term: 2, applied_term: 2, ..BEHIND }, false),
        (100, caught_up, false),
    ] {
        let is_kept = keeps_permit(|waiting, _| assert_eq!(waiting.release_lost(now_ms, progress), is_open));
        assert_eq!(is_kept, is_open, "{progress:?} at {now_ms}");
    }
}

#[test]
fn a_stop_fails_all_callers() {
    let waiting = Waiting::new(1, 1);
    let (_, mut command) = waiting.register_command(None, 5).expect("room");
    let (_, mut read) = waiting.register_read(5).expect("room");
    waiting.stop();
    waiting.deliver(&mut Vec::new());
    assert_eq!(command.try_recv().expect("told").expect_err("stopped"), CallError::TimedOut);
    assert_eq!(read.try_recv().expect("told"), Err(CallError::Refused(Refusal::Stopped)));
    assert!(waiting.register_command(None, 5).is_err());
}
