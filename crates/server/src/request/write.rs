//! The admission of a write to the log: its cost, its turn and its room.
//!
//! A write whose cost depends on the data is measured, waits in a fair queue for that much work, and carries it into the log as its
//! allowance. So the work that waits for the apply loop is bounded, however many such writes clients send.

use super::Authorized;
use super::fair_queue::Permit;
use super::space::Reserved;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::Either;
use quorate_member::backend::Backend;
use quorate_member::board::CallError;
use quorate_net::turns;
use quorate_node::api::Refusal;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::quoratepb::Command;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::auth::Act;
use quorate_store::cost::{self, ATTEMPTS_MAX, Cost, WORK_MAX};
use quorate_store::error::Error;
use quorate_store::outcome::Reply;
use quorate_store::quota::stored_bytes;
use quorate_store::ranges::SHORT_WORK_MAX;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::time::timeout;

/// Measuring takes a small part of the time of the work that it counts.
const MEASURING_PART: u64 = 4;

impl Authorized {
    /// Replicates an operation in the caller's name. The apply loop authorizes it again, in the order of the log.
    ///
    /// This and [`Self::send`] are no `async fn`: each would keep a copy of the operation in the future of every put.
    pub(crate) fn propose(&self, operation: Operation) -> impl Future<Output = Result<Reply, CallError>> + Send {
        if cost::needs_allowance(&operation) {
            Either::Left(Box::pin(self.propose_measured(Arc::new(operation))))
        } else {
            Either::Right(self.send(operation, None))
        }
    }

    async fn propose_measured(&self, operation: Arc<Operation>) -> Result<Reply, CallError> {
        for attempt in 0..ATTEMPTS_MAX {
            let admitted = timeout(self.member().call_timeout(), self.await_turn(&operation, attempt)).await;
            let (allowance, permit) = admitted.map_err(|_| CallError::Refused(Refusal::TooManyRequests))??;

            let mut work = WorkUnderWay { member: self.member(), permit: Some(permit) };
            let outcome = self.send(Operation::clone(&operation), Some(allowance)).await;
            if !matches!(outcome, Err(CallError::TimedOut)) {
                work.permit = None;
            }
            if !matches!(outcome, Err(CallError::Store(Error::OverAllowance))) {
                return outcome;
            }
        }
        Err(Error::OverAllowance.into())
    }

    async fn await_turn(&self, operation: &Arc<Operation>, attempt: u32) -> Result<(Cost, Permit), Error> {
        let connection = self.connection().number();
        turns::next(connection).await;
        let short = self.cost(operation, SHORT_WORK_MAX);
        turns::made(short.map_or(SHORT_WORK_MAX, |cost| cost.work) / MEASURING_PART);

        let measured = match short {
            Some(cost) => Some(cost),
            None => {
                let (call, operation) = (self.clone(), operation.clone());
                self.read_aside(false, move || call.cost(&operation, WORK_MAX)).await
            }
        };

        let allowance = cost::allowance(measured.ok_or(Error::TooCostly)?, attempt);
        // Light writes have a line of their own, since one connection may be a proxy with many clients.
        let line = 2 * connection + u32::from(allowance.work > SHORT_WORK_MAX);
        Ok((allowance, self.gate().costly_writes.acquire(line, allowance.work).await))
    }

    /// The cost of a write, as far as the caller may know it.
    pub(crate) fn cost(&self, operation: &Operation, work_max: u64) -> Option<Cost> {
        let largest = self.gate().message_bytes_max() as u64;
        self.reader().cost(operation, work_max, &|key| (!self.may_read(key)).then_some(largest))
    }

    fn send(&self, operation: Operation, allowance: Option<Cost>) -> impl Future<Output = Result<Reply, CallError>> {
        let (member, space) = (self.member(), &self.gate().space);
        let bytes = allowance.map_or_else(|| stored_bytes(&operation), |allowance| allowance.stored);
        match space.try_reserve(member, bytes) {
            Some(room) => Either::Left(self.send_within(room, operation, allowance)),
            None => Either::Right(Box::pin(async move {
                let room = space.reserve(member, bytes, || self.is_upkeep(&operation)).await?;
                self.send_within(room, operation, allowance).await
            })),
        }
    }

    fn send_within<'a>(
        &'a self,
        mut room: Reserved<'a>,
        operation: Operation,
        allowance: Option<Cost>,
    ) -> impl Future<Output = Result<Reply, CallError>> {
        let member = self.member();
        let command =
            Command { id: 0, operation: Some(operation), caller: self.who.caller(member.reader()), allowance };
        let proposed = member.propose_noted(self.connection().number(), Some(&self.request.command), command);
        proposed.inspect(move |outcome| room.settle_unless(matches!(outcome, Err(CallError::TimedOut))))
    }

    fn is_upkeep(&self, operation: &Operation) -> bool {
        self.reader().is_upkeep(operation, &|key| self.may_read(key))
    }

    fn may_read(&self, key: &[u8]) -> bool {
        let range = RangeRequest { key: Bytes::copy_from_slice(key), ..RangeRequest::default() };
        self.check(Act::Range(&range)).is_ok()
    }
}

/// The permit of a command without an outcome yet. The command may still be applied after its caller has given up.
struct WorkUnderWay<'a> {
    member: &'a Backend,
    permit: Option<Permit>,
}

impl Drop for WorkUnderWay<'_> {
    fn drop(&mut self) {
        let (Some(permit), Ok(runtime)) = (self.permit.take(), Handle::try_current()) else { return };
        let member = self.member.clone();
        runtime.spawn(async move {
            // If the probe fails, other writes fail, too.
            let _ = member.probe_log().await;
            drop(permit);
        });
    }
}
