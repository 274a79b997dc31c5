//! The handlers of the KV service: Range, RangeStream, Put, DeleteRange, Txn and Compact.
//!
//! Many connections share one thread, and a fair scheduler (`scheduler`) divides its time among them. Before
//! expensive work, a handler waits until the scheduler picks its connection (`scheduler::acquire_slot`). Afterwards it tells the
//! scheduler how much work it did (`scheduler::record_work`).

use crate::checks::is_read_only_txn;
use crate::header::header_only;
use crate::range::{range_reply, range_stream_reply, write_reply};
use bytes::Bytes;
use quorate_api_core::{Authorized, Reply, log_if_slow_range};
use quorate_api_core::{RepairWait, may_take_lock};
use quorate_member::CallError;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::scheduler::{self, LARGE_BYTES};
use quorate_net::ticker;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, request_op,
};
use quorate_proto::quoratepb::command::Operation;
use quorate_store::apply::cost::needs_allowance;
use quorate_store::apply::outcome::{Reply as Applied, ReplyBody};
use quorate_store::apply::reply::TxnReply;
use quorate_store::auth::AuthAction;
use quorate_store::error::Error;
use quorate_store::kv::lock_queue::is_queue_key;
use quorate_store::lock_pause;
use quorate_store::meta::timeline::{CLOCK_LEASE, QUEUE_LEASE};
use quorate_store::mvcc::scan::{HELD_BYTES_MAX, SHORT_WORK_MAX};
use quorate_store::reader::{LongRange, RangeReply, RangeStart, ReadOnlyTxn, StoreReader, TxnProgress};
use std::time::Duration;
use std::time::Instant;

/// The interval at which a waiting transaction checks whether the pause of locks after a recovery has ended.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum estimated cost of a transaction that `try_txn_as_read` tries to serve as a read. A more expensive one is
/// proposed without that attempt. The unit is the store's "work" (see its `apply::cost`).
const TXN_AS_READ_WORK_MAX: u64 = 1 << 20;
/// Maximum number of attempts to run a read-only transaction. An attempt fails if compaction removes the revision at
/// which the transaction reads.
const READ_ATTEMPTS_MAX: usize = 8;

pub(super) async fn range(call: &Authorized, request: &RangeRequest) -> Result<Reply, Status> {
    match try_range(call, request).await {
        // Boxing this rare path keeps the future of an ordinary range small.
        Err(status) if status.code == Code::DataLoss => Box::pin(range_when_repaired(call, request)).await,
        outcome => outcome,
    }
}

async fn try_range(call: &Authorized, request: &RangeRequest) -> Result<Reply, Status> {
    let reply = call.reauthorize_read(AuthAction::Range(request), read(call, request).await)?;
    range_reply(&call.header_of_read(reply.revision), reply, call.connection())
}

/// Retries a range request that failed because a stored record has a wrong checksum. Keeps retrying while the member
/// fetches a good copy of the record from another member, up to a timeout.
async fn range_when_repaired(call: &Authorized, request: &RangeRequest) -> Result<Reply, Status> {
    let mut repair = RepairWait::default();
    loop {
        match try_range(call, request).await {
            Err(status)
                if status.code == Code::DataLoss && repair.should_retry(call.reader().repair().awaits_repair()) =>
            {
                repair.wait().await;
            }
            outcome => return outcome,
        }
    }
}

pub(super) async fn range_stream(call: &Authorized, request: RangeRequest) -> Result<Reply, Status> {
    let reply = call.reauthorize_read(AuthAction::Range(&request), read(call, &request).await)?;
    Ok(range_stream_reply(call.header_of_read(reply.revision), reply, call.connection()))
}

/// Reads a key or a range of keys.
///
/// If the reply may be large, this function also waits until the thread's scheduler (`scheduler::acquire_slot`) lets this
/// connection do expensive work. The caller may therefore encode the reply at once.
pub(super) async fn read(call: &Authorized, request: &RangeRequest) -> Result<RangeReply, Error> {
    if !request.range_end.is_empty() {
        return Box::pin(read_many(call, request)).await;
    }

    // A future stores every value that lives across an `await`. So the rare case gets a boxed future of its own, which
    // keeps the future of every other call small.
    let rest = match call.reader().begin_range(request)? {
        RangeStart::Done(reply) if reply.items.encoded_bytes() < LARGE_BYTES => return Ok(reply),
        ranged => Box::pin(finish_large_key(call, ranged)),
    };
    rest.await
}

/// Finishes the read of one key that has a large value.
async fn finish_large_key(call: &Authorized, ranged: RangeStart) -> Result<RangeReply, Error> {
    let reply = match ranged {
        RangeStart::Done(reply) => reply,
        RangeStart::Long(long) => read_long(call, long).await?.ok_or(Error::Compacted)?,
    };

    // Encoding a large value takes long, so wait until the thread's scheduler picks this connection.
    scheduler::acquire_slot(call.connection()).await;
    scheduler::record_work(reply.items.encoded_bytes());
    Ok(reply)
}

/// Reads a range of keys. A long scan runs on another thread, so that it does not block this thread's connections.
async fn read_many(call: &Authorized, request: &RangeRequest) -> Result<RangeReply, Error> {
    scheduler::acquire_slot(call.connection()).await;
    let started = Instant::now();
    let reply = match call.reader().begin_range(request) {
        Ok(RangeStart::Done(reply)) => {
            scheduler::record_work(reply.items.encoded_bytes().max(reply.work));
            Ok(reply)
        }
        Ok(RangeStart::Long(long)) => {
            scheduler::record_work(SHORT_WORK_MAX);
            read_long(call, long).await.and_then(|reply| reply.ok_or(Error::Compacted))
        }
        Err(error) => Err(error),
    };

    reply.iter().for_each(|reply| call.request().note_range(reply));
    log_if_slow_range(call.api(), request, &reply, started.elapsed());
    reply
}

/// Runs a long range scan on another thread. Returns `None` if the scan is part of a transaction, and compaction has
/// removed the revision at which that transaction reads.
async fn read_long(call: &Authorized, long: LongRange) -> Result<Option<RangeReply>, Error> {
    call.read_on_blocking_thread(long.holds_contents(), move || long.run()).await
}

pub(super) async fn put(call: &Authorized, request: PutRequest) -> Result<Reply, Status> {
    let applied = call.propose(Operation::Put(request)).await?;
    let header = call.header(applied.revision);
    match applied.body {
        ReplyBody::Put(result) if result.previous.is_none() => Ok(Reply::Message(header_only(&header))),
        ReplyBody::Put(result) => Box::pin(write_reply(&header, result.into_fields(), call.connection())).await,
        body => Err(unexpected_reply(&body)),
    }
}

pub(super) async fn delete_range(call: &Authorized, request: DeleteRangeRequest) -> Result<Reply, Status> {
    let applied = call.propose(Operation::DeleteRange(request)).await?;
    match applied.body {
        ReplyBody::DeleteRange(result) => {
            call.request().note_deleted(result.deleted);
            write_reply(&call.header(applied.revision), result.into_fields(), call.connection()).await
        }
        body => Err(unexpected_reply(&body)),
    }
}

pub(super) async fn txn(call: &Authorized, request: TxnRequest) -> Result<Reply, Status> {
    let is_read = is_read_only_txn(&request);
    let result = if is_read {
        let mut repair = RepairWait::default();
        let read = loop {
            match read_txn(call, |reader| Some(reader.begin_txn(&request))).await {
                Err(Error::Corrupt) if repair.should_retry(call.reader().repair().awaits_repair()) => {}
                read => break read,
            }
            repair.wait().await;
        };
        call.reauthorize_read(AuthAction::Txn(&request), read)?.expect("it was begun")
    } else {
        // A client's lock recipe takes the lock without a put if its key already exists. A recovery may have restored that key,
        // so refuse the transaction if its lease is frozen.
        if any_lease(&request, &mut |put| call.reader().leases().is_frozen(put.lease)) {
            return Err(Error::LeaseNotFound.into());
        }

        let operation = Operation::Txn(request);
        match try_txn_as_read(call, &operation).await? {
            Some(result) => result,
            None => write_txn(call, operation).await?,
        }
    };

    call.request().note_txn(&result);
    let header = if is_read { call.header_of_read(result.revision) } else { call.header(result.revision) };
    write_reply(&header, result.into_fields(), call.connection()).await
}

/// Returns whether `predicate` holds for a put in any branch that names a lease.
fn any_lease(txn: &TxnRequest, predicate: &mut dyn FnMut(&PutRequest) -> bool) -> bool {
    txn.success.iter().chain(&txn.failure).any(|operation| match &operation.request {
        Some(request_op::Request::RequestPut(put)) => put.lease != 0 && predicate(put),
        Some(request_op::Request::RequestTxn(nested)) => any_lease(nested, predicate),
        _ => false,
    })
}

/// Tries to serve a transaction as a linearizable read, although it contains writes. This works if its comparisons
/// choose only branches without writes, and it saves a Raft log entry.
///
/// The comparisons are evaluated twice:
/// 1. On the local state, which may be stale. This only decides whether to try.
/// 2. After this member has caught up with the leader (the read barrier). This produces the reply, from one revision.
///
/// Returns `None` if the caller must propose the transaction. A failed read of the store also gives `None`: the client
/// sent a write, so it should not get a read error.
async fn try_txn_as_read(call: &Authorized, operation: &Operation) -> Result<Option<TxnReply>, Status> {
    let Operation::Txn(request) = operation else { return Ok(None) };
    // Do not try to serve an expensive transaction as a read, because that work is wasted if the transaction turns out
    // to write. The cost depends on the stored data, which may grow while this call waits for the read barrier. So
    // `is_cheap` runs both before and after that wait.
    let is_cheap = || {
        if !needs_allowance(operation) {
            return true;
        }
        let cost = call.cost(operation, TXN_AS_READ_WORK_MAX);
        scheduler::record_work(cost.map_or(TXN_AS_READ_WORK_MAX, |cost| cost.work));
        cost.is_some()
    };
    if needs_allowance(operation) {
        scheduler::acquire_slot(call.connection()).await;
    }
    if !is_cheap() || !call.reader().txn_only_reads(request) {
        return Ok(None);
    }

    match call.member().read_barrier().await {
        // The read barrier was refused, for example because the cluster has no leader. The client sent a write, so it
        // should not get a read error. Let the caller propose the transaction instead.
        Err(CallError::Refused(_)) => return Ok(None),
        confirmed => confirmed?,
    }

    let read = read_txn(call, |reader| is_cheap().then(|| reader.begin_txn_unless_it_writes(request))?).await;
    // Authorize the transaction again. If either branch has a put with a lease, the user needs write permission for all
    // keys of that lease. Other clients may have attached more keys to the lease since the first check.
    Ok(read.ok().flatten().filter(|_| call.check(AuthAction::Txn(request)).is_ok()))
}

/// Runs a transaction as a read, in steps, and lets other connections run between the steps. Starts again if compaction
/// removes the revision at which the transaction reads.
///
/// `begin` starts an attempt at the current revision. If `begin` returns `None`, so does this function.
async fn read_txn<'a>(
    call: &Authorized,
    begin: impl Fn(&StoreReader) -> Option<ReadOnlyTxn<'a>> + Send + Sync,
) -> Result<Option<TxnReply>, Error> {
    let (reader, connection) = (call.reader(), call.connection());
    for _ in 0..READ_ATTEMPTS_MAX {
        scheduler::acquire_slot(connection).await;
        let Some(mut reading) = begin(reader) else { return Ok(None) };
        loop {
            let turn = reading.turn(reader)?;
            let work = reading.take_work();
            scheduler::record_work(work);
            call.request().note_txn_work(work);
            if reading.held_bytes() > HELD_BYTES_MAX {
                return Err(Error::AnswerTooLarge);
            }

            let _held = connection.charge_response(reading.held_bytes());
            match turn {
                TxnProgress::Done(result) => return Ok(Some(result)),
                TxnProgress::Compacted => break,
                TxnProgress::NeedsRange(long) => match read_long(call, long).await? {
                    Some(reply) => {
                        call.request().note_txn_work(reply.work);
                        reading.found(reply);
                    }
                    None => break,
                },
                TxnProgress::Pending => {}
            }
            scheduler::acquire_chunk_slot(connection, true).await;
        }
    }
    Err(Error::Compacted)
}

/// Proposes a valid transaction, and returns its result once it is applied.
pub(super) async fn write_txn(call: &Authorized, txn: Operation) -> Result<TxnReply, Status> {
    // Wait while locks are paused, because clients' lock recipes expect to wait but give up on an error. If the pause begins
    // after this check, the store refuses the transaction.
    while let Operation::Txn(request) = &txn
        && is_paused(call, request).await?
    {
        ticker::tick(PAUSE_POLL_INTERVAL).await;
    }

    match call.propose(txn).await?.body {
        ReplyBody::Txn(result) => Ok(*result),
        body => Err(unexpected_reply(&body)),
    }
}

/// Returns whether a transaction may take a lock that a client of the cluster before a recovery still relies on.
async fn is_paused(call: &Authorized, txn: &TxnRequest) -> Result<bool, Status> {
    let leases = call.reader().leases();
    let joins_paused_queue = |put: &PutRequest| leases.is_frozen(QUEUE_LEASE) && is_queue_key(&put.key, put.lease);
    if any_lease(txn, &mut |put| may_take_lock(put) && leases.are_locks_paused() || joins_paused_queue(put)) {
        return Ok(true);
    }

    let mut ttl_s = 0;
    any_lease(txn, &mut |put| {
        if leases.is_frozen(CLOCK_LEASE) && is_queue_key(&put.key, put.lease) {
            ttl_s = ttl_s.max(leases.ttl(put.lease).unwrap_or(0));
        }
        false
    });
    // Only the leader knows the remaining time, and it is asked only if that matters.
    if ttl_s <= lock_pause::PAUSE_S_MIN {
        return Ok(false);
    }
    let remaining_ms = call.member().lease_remaining(CLOCK_LEASE).await?;
    Ok(remaining_ms.is_some_and(|remaining_ms| lock_pause::must_wait(ttl_s, remaining_ms)))
}

pub(super) async fn compact(call: &Authorized, request: CompactionRequest) -> Result<Bytes, Status> {
    let applied = call.propose(Operation::Compact(request)).await?;
    if request.physical {
        call.member().wait_compacted(request.revision).await?;
    }
    Ok(header_only_reply(call, &applied))
}

/// Builds the response for a command that returns nothing but a header.
pub(super) fn header_only_reply(call: &Authorized, applied: &Applied) -> Bytes {
    header_only(&call.header(applied.revision))
}

/// Returns the error for a result of the store that does not match the command. Such a result is a bug in Quorate.
pub(super) fn unexpected_reply(body: &ReplyBody) -> Status {
    Status::new(Code::Internal, format!("quorate: the store gave an answer of another kind: {body:?}"))
}
