//! The KV service.

use crate::api::checks::writes_nothing;
use crate::api::header::header_only;
use crate::api::patience::Patience;
use crate::api::range::{answer, answer_fields, answer_in_messages};
use crate::request::{Authorized, Reply, tell_if_slow_range};
use bytes::Bytes;
use quorate_member::board::CallError;
use quorate_net::grpc::status::{Code, Status};
use quorate_net::turns::{self, LARGE_BYTES};
use quorate_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_store::answer::TxnAnswer;
use quorate_store::auth::Act;
use quorate_store::cost::needs_allowance;
use quorate_store::error::Error;
use quorate_store::outcome::{Reply as Applied, ReplyBody};
use quorate_store::ranges::{HELD_BYTES_MAX, SHORT_WORK_MAX};
use quorate_store::reader::{LongRange, RangeReply, Ranged, StoreReader, Turn, TxnReading};
use std::time::Instant;

/// The work that a transaction's comparisons may take to find out whether it writes.
const TRIED_WORK_MAX: u64 = 1 << 20;
/// How often a transaction that reads is begun when compaction overtakes it.
const READINGS_MAX: usize = 8;
/// A byte of the store's work takes this part of the time of a byte of an answer.
const WORK_PART: u64 = 2;

pub(super) async fn range(call: &Authorized, request: &RangeRequest) -> Result<Reply, Status> {
    match answer_range(call, request).await {
        // The box keeps the future of every other range small.
        Err(status) if status.code == Code::DataLoss => Box::pin(range_when_repaired(call, request)).await,
        outcome => outcome,
    }
}

async fn answer_range(call: &Authorized, request: &RangeRequest) -> Result<Reply, Status> {
    let reply = call.confirmed(Act::Range(request), read(call, request).await)?;
    answer(&call.header(reply.revision), reply, call.connection())
}

/// Tries a range that met a broken record again, while that may be repaired.
async fn range_when_repaired(call: &Authorized, request: &RangeRequest) -> Result<Reply, Status> {
    let mut patience = Patience::default();
    loop {
        match answer_range(call, request).await {
            Err(status) if status.code == Code::DataLoss && patience.allows(call.reader().awaits_repair()) => {
                patience.wait().await;
            }
            outcome => return outcome,
        }
    }
}

pub(super) async fn range_stream(call: &Authorized, request: RangeRequest) -> Result<Reply, Status> {
    let reply = call.confirmed(Act::Range(&request), read(call, &request).await)?;
    Ok(answer_in_messages(call.header(reply.revision), reply, call.connection()))
}

/// Reads a range, and returns when its answer may be made.
pub(super) async fn read(call: &Authorized, request: &RangeRequest) -> Result<RangeReply, Error> {
    if !request.range_end.is_empty() {
        return Box::pin(read_many(call, request)).await;
    }

    // One key is never what makes a read slow, but its value may make the answer large.
    let reply = call.reader().range(request)?;
    let bytes = reply.items.encoded_bytes();
    if bytes < LARGE_BYTES {
        return Ok(reply);
    }
    let reply = Box::new(reply);
    turns::next(call.connection().number()).await;
    turns::made(bytes);
    Ok(*reply)
}

async fn read_many(call: &Authorized, request: &RangeRequest) -> Result<RangeReply, Error> {
    turns::next(call.connection().number()).await;
    let started = Instant::now();
    let reply = match call.reader().begin_range(request) {
        Ok(Ranged::Done(reply)) => {
            turns::made(reply.items.encoded_bytes().max(reply.work / WORK_PART));
            Ok(reply)
        }
        Ok(Ranged::Long(long)) => {
            turns::made(SHORT_WORK_MAX / WORK_PART);
            read_long(call, long).await.and_then(|reply| reply.ok_or(Error::Compacted))
        }
        Err(error) => Err(error),
    };

    tell_if_slow_range(call.gate(), request, &reply, started.elapsed());
    reply
}

async fn read_long(call: &Authorized, long: LongRange) -> Result<Option<RangeReply>, Error> {
    call.read_aside(long.holds_contents(), move || long.run()).await
}

pub(super) async fn put(call: &Authorized, request: PutRequest) -> Result<Reply, Status> {
    let applied = call.propose(Operation::Put(request)).await?;
    let header = call.header(applied.revision);
    match applied.body {
        ReplyBody::Put(answered) if answered.previous.is_none() => Ok(Reply::Message(header_only(&header))),
        ReplyBody::Put(answered) => Box::pin(answer_fields(&header, answered.into_fields(), call.connection())).await,
        body => Err(unexpected(&body)),
    }
}

pub(super) async fn delete_range(call: &Authorized, request: DeleteRangeRequest) -> Result<Reply, Status> {
    let applied = call.propose(Operation::DeleteRange(request)).await?;
    match applied.body {
        ReplyBody::DeleteRange(answered) => {
            answer_fields(&call.header(applied.revision), answered.into_fields(), call.connection()).await
        }
        body => Err(unexpected(&body)),
    }
}

pub(super) async fn txn(call: &Authorized, request: TxnRequest) -> Result<Reply, Status> {
    let answered = if writes_nothing(&request) {
        let read = read_txn(call, |reader| Some(reader.begin_txn(&request))).await;
        call.confirmed(Act::Txn(&request), read)?.expect("it was begun")
    } else {
        let operation = Operation::Txn(request);
        match txn_left_to_read(call, &operation).await? {
            Some(answered) => answered,
            None => write_txn(call, operation).await?,
        }
    };
    answer_fields(&call.header(answered.revision), answered.into_fields(), call.connection()).await
}

/// The answer to a transaction that may write, but whose comparisons leave it ranges only: it costs a linearizable read
/// instead of an entry in every member's log. `None`: it has to be replicated, which also tells what refuses it.
///
/// What this member has applied says whether to try. The answer is of one moment behind the barrier, so it is what the
/// transaction would have answered there.
async fn txn_left_to_read(call: &Authorized, operation: &Operation) -> Result<Option<TxnAnswer>, Status> {
    let Operation::Txn(request) = operation else { return Ok(None) };
    // To try costs as much as the transaction itself, and the data may grow during the barrier.
    let is_cheap = || {
        if !needs_allowance(operation) {
            return true;
        }
        let cost = call.cost(operation, TRIED_WORK_MAX);
        turns::made(cost.map_or(TRIED_WORK_MAX, |cost| cost.work));
        cost.is_some()
    };
    if needs_allowance(operation) {
        turns::next(call.connection().number()).await;
    }
    if !is_cheap() || !call.reader().txn_only_reads(request) {
        return Ok(None);
    }

    match call.member().read_barrier().await {
        // Whoever asks for a write is told what became of the write.
        Err(CallError::Refused(_)) => return Ok(None),
        confirmed => confirmed?,
    }
    let read = read_txn(call, |reader| is_cheap().then(|| reader.begin_txn_unless_it_writes(request))?).await;
    // The keys of its leases may have changed, so the rights are checked whatever became of users and roles.
    Ok(read.ok().flatten().filter(|_| call.check(Act::Txn(request)).is_ok()))
}

/// Reads a transaction turn by turn, so that others have theirs. `begin`: as of one moment; `None` when there is nothing to read.
async fn read_txn<'a>(
    call: &Authorized,
    begin: impl Fn(&StoreReader) -> Option<TxnReading<'a>> + Send + Sync,
) -> Result<Option<TxnAnswer>, Error> {
    let (reader, connection) = (call.reader(), call.connection());
    for _ in 0..READINGS_MAX {
        turns::next(connection.number()).await;
        let Some(mut reading) = begin(reader) else { return Ok(None) };
        loop {
            let turn = reading.turn(reader)?;
            turns::made(reading.take_work() / WORK_PART);
            if reading.held_bytes() > HELD_BYTES_MAX {
                return Err(Error::AnswerTooLarge);
            }

            let _held = connection.waits(reading.held_bytes());
            match turn {
                Turn::Done(answered) => return Ok(Some(answered)),
                Turn::Overtaken => break,
                Turn::Needs(long) => match read_long(call, long).await? {
                    Some(reply) => reading.found(reply),
                    None => break,
                },
                Turn::GoesOn => {}
            }
            turns::next_piece(connection.number(), true).await;
        }
    }
    Err(Error::Compacted)
}

/// Replicates a well-formed transaction.
pub(super) async fn write_txn(call: &Authorized, txn: Operation) -> Result<TxnAnswer, Status> {
    match call.propose(txn).await?.body {
        ReplyBody::Txn(answered) => Ok(*answered),
        body => Err(unexpected(&body)),
    }
}

pub(super) async fn compact(call: &Authorized, request: CompactionRequest) -> Result<Bytes, Status> {
    let applied = call.propose(Operation::Compact(request)).await?;
    if request.physical {
        call.member().wait_compacted(request.revision).await?;
    }
    Ok(done(call, &applied))
}

/// The answer to a command that answers with its header only.
pub(super) fn done(call: &Authorized, applied: &Applied) -> Bytes {
    header_only(&call.header(applied.revision))
}

/// The store answered with another command's answer: an error of this program, told rather than guessed around.
pub(super) fn unexpected(body: &ReplyBody) -> Status {
    Status::new(Code::Internal, format!("quorate: the store gave an answer of another kind: {body:?}"))
}
