//! Admission control for writes. Before the member proposes a write, it limits the write's cost and reserves space for
//! it within the storage quota.
//!
//! If the cost of a write depends on the stored data, the member measures the cost first, and adds a margin. The result
//! is the write's allowance: the most that it may cost when it is applied. The write then waits in a fair queue until
//! it gets a permit for that much work. Its log entry includes the allowance, so that the apply loop can enforce it.
//! This bounds the work that waits for the apply loop, no matter how many such writes clients send.

use super::fair_queue::Permit;
use super::space::Reserved;
use super::{Authorized, RepairWait};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::Either;
use quorate_member::CallError;
use quorate_member::MemberHandle;
use quorate_net::turns;
use quorate_node::api::Refusal;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::quoratepb::Command;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::apply::cost::{self, ATTEMPTS_MAX, Cost, WORK_MAX};
use quorate_store::apply::outcome::{Reply, ReplyBody};
use quorate_store::auth::Act;
use quorate_store::error::Error;
use quorate_store::meta::quota::stored_bytes;
use quorate_store::mvcc::scan::SHORT_WORK_MAX;
use quorate_store::reader::NeededValues;
use quorate_store::reader::upkeep::Ceiling;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tokio::runtime::Handle;
use tokio::time::timeout;

/// Approximate ratio of the time to apply a write to the time to measure its cost. `await_turn` uses it to tell the
/// thread's scheduler (`turns`) how much work the measuring took.
const MEASURING_PART: u64 = 4;
/// The most work of reading the values for a write on the thread of its connection.
const READ_AT_ONCE_WORK: u64 = 256 << 10;

impl Authorized {
    /// Proposes an operation on the client's behalf, and waits for its result. The apply loop authorizes the operation
    /// again, in log order.
    ///
    /// This method and [`Self::send`] are not `async fn`, in order to keep the future of every put small. An `async fn`
    /// stores its arguments in its future, so each of the two methods would add the size of an `Operation`.
    pub(crate) fn propose(&self, operation: Operation) -> impl Future<Output = Result<Reply, CallError>> + Send {
        let needed = NeededValues::of(&operation);
        if needed.is_some() || cost::needs_allowance(&operation) {
            Either::Left(Box::pin(self.prepare_and_propose(operation, needed)))
        } else {
            Either::Right(self.send(operation, None))
        }
    }

    /// Proposes a write that first needs stored values read, or its cost measured, or both.
    async fn prepare_and_propose(
        &self,
        operation: Operation,
        needed: Option<NeededValues>,
    ) -> Result<Reply, CallError> {
        if let Some(needed) = needed {
            self.ensure_readable(needed).await?;
        }
        if cost::needs_allowance(&operation) {
            return self.propose_measured(Arc::new(operation)).await;
        }
        self.send(operation, None).await
    }

    /// Fails if one of the values is broken and no repair comes in time. The values of a reply are read only as far as the
    /// work of one write allows.
    async fn ensure_readable(&self, needed: NeededValues) -> Result<(), Error> {
        let mut repair = RepairWait::default();
        loop {
            let mut read = needed.read(self.reader(), READ_AT_ONCE_WORK);
            if read == Ok(false) {
                let (reader, needed) = (self.reader().clone(), needed.clone());
                read = self.read_on_blocking_thread(false, move || needed.read(&reader, WORK_MAX)).await;
            }
            match read {
                Err(_) if repair.should_retry(self.reader().repair().awaits_repair()) => repair.wait().await,
                read => return read.map(drop),
            }
        }
    }

    /// Proposes a write with an allowance, which is an upper bound on its cost. The apply loop refuses the write if the
    /// stored data has meanwhile grown so that the cost exceeds the allowance. The write is then measured and proposed
    /// again, up to `ATTEMPTS_MAX` attempts in all.
    async fn propose_measured(&self, operation: Arc<Operation>) -> Result<Reply, CallError> {
        for attempt in 0..ATTEMPTS_MAX {
            let admitted = timeout(self.member().call_timeout(), self.await_turn(&operation, attempt)).await;
            let (allowance, permit) = admitted.map_err(|_| CallError::Refused(Refusal::TooManyRequests))??;

            let mut work = WorkUnderWay { member: self.member(), permit: Some(permit) };
            let outcome = self.send(Operation::clone(&operation), Some(allowance)).await;
            // Release the permit now, except after a timeout. A write that timed out may still be applied, so its
            // permit stays in `work`. `WorkUnderWay::drop` releases it later, when the write is no longer in flight.
            if !matches!(outcome, Err(CallError::TimedOut)) {
                work.permit = None;
            }
            if !matches!(outcome, Err(CallError::Store(Error::OverAllowance))) {
                return outcome;
            }
        }
        Err(Error::OverAllowance.into())
    }

    /// Computes a write's allowance, and waits until the `costly_writes` queue grants a permit for that much work. The
    /// allowance is the measured cost plus a margin. The apply loop refuses the write if it costs more than that.
    async fn await_turn(&self, operation: &Arc<Operation>, attempt: u32) -> Result<(Cost, Permit), Error> {
        // While this thread measures the cost, its other connections have to wait. So it measures only in this
        // connection's turn, and only up to `SHORT_WORK_MAX`. A more costly write is measured on a blocking thread.
        let connection = self.connection().number();
        turns::next(connection).await;
        let short = self.cost(operation, SHORT_WORK_MAX);
        turns::made(short.map_or(SHORT_WORK_MAX, |cost| cost.work) / MEASURING_PART);

        let measured = match short {
            Some(cost) => Some(cost),
            None => {
                let (call, operation) = (self.clone(), operation.clone());
                self.read_on_blocking_thread(false, move || call.cost(&operation, WORK_MAX)).await
            }
        };

        self.request.note_txn_work(measured.map_or(WORK_MAX, |cost| cost.work));
        let allowance = cost::allowance(measured.ok_or(Error::TooCostly)?, attempt);
        // The `costly_writes` queue shares its capacity fairly between connections. Queue a connection's light writes
        // and its heavy writes as if they came from two connections, so that light writes do not wait behind heavy
        // ones. This matters for a proxy, whose one connection carries the writes of many clients.
        let line = 2 * connection + u32::from(allowance.work > SHORT_WORK_MAX);
        Ok((allowance, self.gate().costly_writes.acquire(line, allowance.work).await))
    }

    /// Estimates the cost of a write, or returns `None` if the estimated work exceeds `work_max`. If the user may not
    /// read a stored value, the estimate assumes the largest possible size for it, so as not to reveal the real size.
    pub(crate) fn cost(&self, operation: &Operation, work_max: u64) -> Option<Cost> {
        let largest = self.gate().message_bytes_max() as u64;
        self.reader().cost(operation, work_max, &|key| (!self.may_read(key)).then_some(largest))
    }

    /// Reserves room below the storage quota for the bytes that the operation stores, and then proposes the operation.
    /// Waits for that room if necessary.
    ///
    /// If the connection floods the member with calls, the write may also have to wait for a place in `write_window`.
    /// That window limits how many writes of such connections are in flight.
    fn send(&self, operation: Operation, allowance: Option<Cost>) -> impl Future<Output = Result<Reply, CallError>> {
        let (member, gate) = (self.member(), self.gate());
        let bytes = allowance.map_or_else(|| stored_bytes(&operation), |allowance| allowance.stored);
        let gives_way = self.gives_way(&operation);
        let room = match gate.space.try_reserve(member, bytes) {
            Some(room) if !gives_way => return Either::Left(self.send_within(room, operation, allowance)),
            room => room,
        };

        Either::Right(Box::pin(async move {
            let room = match room {
                Some(room) => room,
                None => gate.space.reserve(member, bytes, || self.ceiling(&operation)).await?,
            };
            // Enter the write window only after the space is reserved. Otherwise a write that waits for space would
            // occupy a place in the window, and keep other writes out.
            let _place = if gives_way { self.enter_window(bytes).await } else { None };
            self.send_within(room, operation, allowance).await
        }))
    }

    /// Proposes the operation. `room` is its reservation in the storage quota, and is kept until the outcome is known.
    fn send_within<'a>(
        &'a self,
        mut room: Reserved<'a>,
        operation: Operation,
        allowance: Option<Cost>,
    ) -> impl Future<Output = Result<Reply, CallError>> {
        let member = self.member();
        let writes_keys = matches!(
            operation,
            Operation::Put(_) | Operation::DeleteRange(_) | Operation::Txn(_) | Operation::LeaseRevoke(_)
        );
        let author = if writes_keys { self.request.author() } else { Bytes::new() };
        let command =
            Command { id: 0, operation: Some(operation), caller: self.who.caller(member.reader()), allowance, author };

        let proposed = member.propose_noted(self.connection().number(), Some(&self.request.command), command);
        proposed.inspect(move |outcome| {
            room.settle_unless(matches!(outcome, Err(CallError::TimedOut)));
            if let Ok(reply) = outcome {
                let revision =
                    if let ReplyBody::V2(change) = &reply.body { change.index.cast_signed() } else { reply.revision };
                self.request.notes.revision.store(revision, Relaxed);
            }
        })
    }

    fn ceiling(&self, operation: &Operation) -> Ceiling {
        self.reader().space().ceiling(operation, &|key| self.may_read(key))
    }

    fn may_read(&self, key: &[u8]) -> bool {
        let range = RangeRequest { key: Bytes::copy_from_slice(key), ..RangeRequest::default() };
        self.check(Act::Range(&range)).is_ok()
    }
}

/// Holds a proposed write's permit from `Gate::costly_writes`, the queue that limits how much work waits for the apply
/// loop.
///
/// A write that timed out or was cancelled may still be applied, so it must keep its permit. `drop` therefore proposes
/// a no-op command, and releases the permit afterwards. Once the no-op is applied, the earlier write has been applied
/// or never will be.
struct WorkUnderWay<'a> {
    member: &'a MemberHandle,
    permit: Option<Permit>,
}

impl Drop for WorkUnderWay<'_> {
    fn drop(&mut self) {
        let (Some(permit), Ok(runtime)) = (self.permit.take(), Handle::try_current()) else { return };
        let member = self.member.clone();
        runtime.spawn(async move {
            // The write timed out or was cancelled, but may still be applied. `probe_log` replicates a no-op command.
            // Once the no-op is applied, the write has been applied or never will be, so its permit can be released.
            //
            // If the no-op fails, release the permit anyway. Such a failure means that the cluster is not replicating
            // commands, so new writes cannot overload the apply loop.
            let _ = member.probe_log().await;
            drop(permit);
        });
    }
}
