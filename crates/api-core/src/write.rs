//! Admits writes. A write waits until it has a [`WritePermit`], which holds a share of the limit on work in flight, and a
//! reservation of the storage quota.
//!
//! If the cost of a write depends on the stored data, the member measures it first, and adds a margin. The result is the
//! write's allowance. It goes into the log with the write, so that the apply loop can enforce it.

use super::{Authorized, RepairWait};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::Either;
use quorate_consensus::api::Refusal;
use quorate_member::{CallError, WritePermit};
use quorate_net::fair::{CALL_WORK, Permit, Window};
use quorate_net::scheduler;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::quoratepb::Command;
use quorate_proto::quoratepb::command::Operation;
use quorate_store::apply::cost::{self, ATTEMPTS_MAX, Cost, WORK_MAX};
use quorate_store::apply::outcome::{Reply, ReplyBody};
use quorate_store::auth::AuthAction;
use quorate_store::error::Error;
use quorate_store::meta::command::Footprint;
use quorate_store::meta::quota::stored_bytes;
use quorate_store::mvcc::scan::SHORT_WORK_MAX;
use quorate_store::reader::NeededValues;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tokio::time::timeout;

/// The work in flight that each window allows: about 2,000 small puts. That is enough to fill the batches of a slow disk. It is
/// also the most that a write of another connection has to wait for.
const WINDOW_WORK: u64 = 8 << 20;
/// A write with more work than this is heavy.
const LIGHT_WORK_MAX: u64 = 64 << 10;
/// Maximum work of reading a write's values on the connection's thread. A longer read moves to a blocking thread.
const INLINE_READ_WORK_MAX: u64 = 256 << 10;

/// The windows that limit the work of the writes in flight. With a single window, a light write would wait behind the heavy
/// writes of its own connection. On a proxy's connection, those belong to other clients.
pub(super) struct WriteWindows {
    light: Window,
    heavy: Window,
    /// The window for light writes that change no keys: leases and administration.
    vital: Window,
}

impl WriteWindows {
    pub(super) fn new() -> Self {
        let [light, heavy, vital] = [WINDOW_WORK; 3].map(Window::new);
        Self { light, heavy, vital }
    }

    fn of(&self, operation: &Operation, work: u64) -> &Window {
        if work > LIGHT_WORK_MAX {
            &self.heavy
        } else if Footprint::of(operation).writes_keys() {
            &self.light
        } else {
            &self.vital
        }
    }
}

impl Authorized {
    /// Proposes an operation on the client's behalf, and waits for its result. The apply loop authorizes the operation
    /// again, in log order.
    ///
    /// This method and `send` are not `async fn`, in order to keep the future of every put small. An `async fn`
    /// stores its arguments in its future, so each of the two methods would add the size of an `Operation`.
    pub fn propose(&self, operation: Operation) -> impl Future<Output = Result<Reply, CallError>> + Send {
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

    /// Fails if one of the values is corrupt and no repair comes in time. The values of a reply are read only as far as the
    /// work of one write allows.
    async fn ensure_readable(&self, needed: NeededValues) -> Result<(), Error> {
        let mut repair = RepairWait::default();
        loop {
            scheduler::acquire_slot(self.connection()).await;
            let mut read = needed.read(self.reader(), INLINE_READ_WORK_MAX);
            scheduler::record_work(if read == Ok(false) { INLINE_READ_WORK_MAX } else { CALL_WORK });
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
            let allowance = cost::allowance(self.measure(&operation).await?, attempt);
            let outcome = self.send(Operation::clone(&operation), Some(allowance)).await;
            if !matches!(outcome, Err(CallError::Store(Error::OverAllowance))) {
                return outcome;
            }
        }
        Err(Error::OverAllowance.into())
    }

    async fn measure(&self, operation: &Arc<Operation>) -> Result<Cost, Error> {
        // While this thread measures the cost, its other connections have to wait. So it measures only in this
        // connection's turn, and only up to `SHORT_WORK_MAX`. A more costly write is measured on a blocking thread.
        scheduler::acquire_slot(self.connection()).await;
        let short = self.cost(operation, SHORT_WORK_MAX);
        scheduler::record_work(short.map_or(SHORT_WORK_MAX, |cost| cost.work));

        let measured = match short {
            Some(cost) => Some(cost),
            None => {
                let (call, operation) = (self.clone(), operation.clone());
                self.read_on_blocking_thread(false, move || call.cost(&operation, WORK_MAX)).await
            }
        };

        self.request.note_txn_work(measured.map_or(WORK_MAX, |cost| cost.work));
        measured.ok_or(Error::TooCostly)
    }

    /// Estimates the cost of a write, or returns `None` if the estimated work exceeds `work_max`. If the user may not
    /// read a stored value, the estimate assumes the largest possible size for it, so as not to reveal the real size.
    pub fn cost(&self, operation: &Operation, work_max: u64) -> Option<Cost> {
        let largest = self.api().message_bytes_max() as u64;
        self.reader().cost(operation, work_max, &|key| (!self.may_read(key)).then_some(largest))
    }

    /// Proposes the operation as soon as it has its permit.
    fn send(&self, operation: Operation, allowance: Option<Cost>) -> impl Future<Output = Result<Reply, CallError>> {
        let (member, api) = (self.member(), self.api());
        let bytes = allowance.map_or_else(|| stored_bytes(&operation), |allowance| allowance.stored);
        let work = CALL_WORK + cost::expected_work(&operation, allowance);
        let window = api.writes.of(&operation, work);
        let entered = match (window.try_enter(work), api.quota.try_reserve(member, bytes)) {
            (Some(work), Some(stored)) => {
                return Either::Left(self.send_with_permit(WritePermit { work, stored }, operation, allowance));
            }
            (entered, _) => entered,
        };

        Either::Right(Box::pin(async move {
            let work = match entered {
                Some(permit) => permit,
                None => self.wait_for_window(window, work).await?,
            };
            let reserving = api.quota.reserve(member, bytes, allowance.is_some(), || self.ceiling(&operation));
            let (stored, limit) = self.request.timing_quota(reserving).await?;
            let reply = self.send_with_permit(WritePermit { work, stored }, operation, allowance).await?;
            if bytes > 0 {
                member.request_room(limit);
            }
            Ok(reply)
        }))
    }

    /// Waits for a permit from the window. Fails when the client's deadline is near, or when the member applies nothing for a
    /// whole call timeout.
    async fn wait_for_window(&self, window: &Window, work: u64) -> Result<Permit, CallError> {
        self.api().metrics.counts.flood_writes.increment();
        let mut entering = pin!(self.request.before_deadline(window.enter(self.connection().number().into(), work)));
        let refusal = loop {
            let applied = self.reader().applied_index();
            match timeout(self.member().call_timeout(), &mut entering).await {
                Ok(Some(permit)) => return Ok(permit),
                Ok(None) => break CallError::Refused(Refusal::TooManyRequests),
                Err(_) if self.reader().applied_index() == applied => break CallError::TimedOut,
                Err(_) => {}
            }
        };
        Err(if self.member().status().leader == 0 { CallError::Refused(Refusal::NoLeader) } else { refusal })
    }

    fn send_with_permit(
        &self,
        permit: WritePermit,
        operation: Operation,
        allowance: Option<Cost>,
    ) -> impl Future<Output = Result<Reply, CallError>> {
        let member = self.member();
        let writes_keys = matches!(
            operation,
            Operation::Put(_) | Operation::DeleteRange(_) | Operation::Txn(_) | Operation::LeaseRevoke(_)
        );
        let author = if writes_keys { self.request.author() } else { Bytes::new() };
        let command = Command {
            id: 0,
            verdict: self.verdict(&operation),
            operation: Some(operation),
            caller: self.principal.caller(member.reader()),
            allowance,
            author,
        };

        let proposed = member.propose_for_client(Some(permit), Some(&self.request.command), command);
        proposed.inspect(move |outcome| {
            if let Ok(reply) = outcome {
                let revision =
                    if let ReplyBody::V2(change) = &reply.body { change.index.cast_signed() } else { reply.revision };
                self.request.stats.revision.store(revision, Relaxed);
            }
        })
    }

    pub(super) fn may_read(&self, key: &[u8]) -> bool {
        let range = RangeRequest { key: Bytes::copy_from_slice(key), ..RangeRequest::default() };
        self.check(AuthAction::Range(&range)).is_ok()
    }
}
