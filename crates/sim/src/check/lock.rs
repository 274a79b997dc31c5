//! Checks that a lock never has two holders at once, and that no earlier holder writes after a later one.
//!
//! The check uses the simulator's time. A client holds the lock from the reply that grants it until it unlocks, or
//! until its lease may have expired by its own clock. Two holders are allowed only if another client deleted the holder's
//! key, which a member's clean-up must not do. Writes with a fencing token have no such exception.

use crate::check::log::{Committed, CommittedLog};
use crate::history::{Call, Violation};
use crate::model::Body;
use quorate_proto::mvccpb::event::EventType;

const NAME: &str = "lock";

/// The client number of the commands with which members clean up after a call.
pub const CLEANER: usize = usize::MAX - 2;

/// The time in which a client relied on the lock.
#[derive(Clone, Copy, Debug)]
pub struct Tenure {
    /// The client.
    pub client: usize,
    /// The revision that created the lock's key: larger with each holder.
    pub token: i64,
    /// Since when, us.
    pub from_us: u64,
    /// Until when, us.
    pub until_us: u64,
}

/// A write that was to take effect only while the lock had this token.
#[derive(Clone, Copy, Debug)]
pub struct GuardedWrite {
    /// The token.
    pub token: i64,
    /// The number of its call.
    pub call: usize,
}

/// Checks all holders of the lock whose keys begin with `key`, in the order in which they got it, and their writes.
pub fn check(
    log: &CommittedLog,
    calls: &[Call],
    key: &[u8],
    tenures: &[Tenure],
    writes: &[GuardedWrite],
) -> Result<(), Violation> {
    for (number, later) in tenures.iter().enumerate() {
        let overlap = |earlier: &&Tenure| earlier.client != later.client && earlier.until_us > later.from_us;
        // The client that got the lock first may receive its reply last.
        let is_lost = |earlier: &&Tenure| {
            let first: &Tenure = if earlier.token < later.token { earlier } else { later };
            earlier.token != later.token && was_deleted_by_another_client(log, calls, key, first)
        };
        if let Some(earlier) = tenures[..number].iter().filter(overlap).find(|earlier| !is_lost(earlier)) {
            return Err(Violation::new(NAME, format!("two clients hold it at once: {earlier:?} and {later:?}")));
        }
    }
    check_token_order(log, calls, writes)
}

fn committed<'a>(log: &'a CommittedLog, call: &Call) -> Option<&'a Committed> {
    call.command_id.and_then(|id| log.command(id))
}

/// Whether the log shows that another client ended a holder's key, by name or by its lease.
fn was_deleted_by_another_client(log: &CommittedLog, calls: &[Call], key: &[u8], tenure: &Tenure) -> bool {
    let ends_it = |event: &quorate_proto::mvccpb::Event| {
        let is_of_token = |record: &quorate_proto::mvccpb::KeyValue| {
            record.key.starts_with(key) && record.create_revision == tenure.token
        };
        event.r#type() == EventType::Delete && event.prev_kv.as_ref().is_some_and(is_of_token)
    };
    let Some((revision, _)) = log.model().events_from(tenure.token).find(|(_, events)| events.iter().any(ends_it))
    else {
        return false;
    };
    calls.iter().any(|call| {
        ![tenure.client, CLEANER].contains(&call.client)
            && committed(log, call)
                .is_some_and(|found| found.revision_before < revision && revision <= found.revision_after)
    })
}

/// Checks that no write with an older fencing token takes effect after one with a newer token, even if its client got no reply.
fn check_token_order(log: &CommittedLog, calls: &[Call], writes: &[GuardedWrite]) -> Result<(), Violation> {
    let in_effect = |write: &GuardedWrite| {
        let found = committed(log, &calls[write.call])?;
        let Ok(Body::Txn(response)) = &found.result else { return None };
        response.succeeded.then_some((found.position, *write))
    };
    let mut in_effect: Vec<(u64, GuardedWrite)> = writes.iter().filter_map(in_effect).collect();
    in_effect.sort_by_key(|(position, _)| *position);
    match in_effect.windows(2).find(|pair| pair[0].1.token > pair[1].1.token) {
        None => Ok(()),
        Some(pair) => Err(Violation::new(
            NAME,
            format!("a write of an earlier holder takes effect behind a later one's: {:?} // {:?}", pair[0], pair[1]),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::log::tests::{entry, put};
    use crate::history::{Outcome, Request};
    use quorate_proto::etcdserverpb::{DeleteRangeRequest, TxnRequest};
    use quorate_proto::quoratepb::command::Operation;

    const KEY: &[u8] = b"lock";

    fn delete() -> Operation {
        Operation::DeleteRange(DeleteRangeRequest { key: KEY.into(), ..Default::default() })
    }

    fn call(client: usize, id: u64, operation: Operation) -> Call {
        Call {
            client,
            member: 1,
            request: Request::Command(operation),
            caller: None,
            invoked_us: 0,
            completed_us: 0,
            command_id: Some(id),
            outcome: Outcome::Unknown,
        }
    }

    /// Client 1 gets the lock at revision 2, somebody deletes it at 3, client 2 gets it at 4.
    fn log() -> CommittedLog {
        let mut log = CommittedLog::new();
        for (index, operation) in [(1, put("lock", "1")), (2, delete()), (3, put("lock", "2"))] {
            log.observe_apply(1, &entry(index, 1, vec![(index, operation)]), index).unwrap();
        }
        log
    }

    fn tenures(until_us: u64) -> [Tenure; 2] {
        [
            Tenure { client: 1, token: 2, from_us: 10, until_us },
            Tenure { client: 2, token: 4, from_us: 50, until_us: 90 },
        ]
    }

    #[test]
    fn two_holders_are_found_unless_somebody_else_deleted_the_key() {
        let deleted_by = |client| [call(client, 2, delete())];
        check(&log(), &[], KEY, &tenures(50), &[]).unwrap();
        assert!(check(&log(), &[], KEY, &tenures(51), &[]).is_err());
        assert!(check(&log(), &deleted_by(1), KEY, &tenures(51), &[]).is_err());
        assert!(check(&log(), &deleted_by(CLEANER), KEY, &tenures(51), &[]).is_err());
        check(&log(), &deleted_by(3), KEY, &tenures(51), &[]).unwrap();
        // Nobody has deleted the key of this holder.
        let last = [Tenure { client: 1, token: 4, from_us: 10, until_us: 90 }, tenures(0)[1]];
        assert!(check(&log(), &deleted_by(3), KEY, &last, &[]).is_err());
    }

    #[test]
    fn a_write_of_an_earlier_holder_behind_a_later_ones_is_found() {
        let operation = || Operation::Txn(TxnRequest::default());
        let mut log = log();
        log.observe_apply(1, &entry(4, 1, vec![(4, operation()), (5, operation())]), 4).unwrap();
        let calls = [call(1, 4, operation()), call(2, 5, operation()), call(1, 6, operation())];
        let write = |token, call| GuardedWrite { token, call };
        check(&log, &calls, KEY, &[], &[write(2, 0), write(4, 1), write(2, 2)]).unwrap();
        assert!(check(&log, &calls, KEY, &[], &[write(4, 0), write(2, 1)]).is_err());
    }
}
