//! The KV service.

use crate::api::checks::{check_delete, check_put, check_range, check_size, check_txn, reads_own_copy, writes_nothing};
use crate::api::client::Client;
use crate::api::header::header_only;
use crate::api::range::{answer, answer_fields, answer_in_messages};
use crate::api::turns::LARGE_BYTES;
use crate::api::{Call, ClientSurface, Reply, slow};
use bytes::Bytes;
use quorate_member::board::CallError;
use quorate_net::grpc::failure::NOT_FOR_LEARNERS;
use quorate_net::grpc::status::{Code, Status};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use quorate_proto::quoratepb::command::Operation;
use quorate_store::answer::TxnAnswer;
use quorate_store::auth::Act;
use quorate_store::error::Error;
use quorate_store::outcome::{Reply as Applied, ReplyBody};
use quorate_store::quota::{put_bytes, txn_bytes};
use quorate_store::reader::{RangeReply, StoreReader, Turn, TxnReading};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// Keys that a transaction's comparisons may look at to find out whether it writes.
const TRIED_KEYS_MAX: u64 = 4_096;
/// Keys that the comparisons and ranges of a transaction that writes may look at, if they are not all there are: 0.2 s.
const WRITE_LOOKS_MAX: u64 = 2_000_000;
/// Memory for where the records are that one transaction answers with, bytes.
const TXN_HELD_BYTES_MAX: usize = 128 << 20;
/// How often a transaction that reads is begun when compaction overtakes it.
const READINGS_MAX: usize = 8;

/// Waits until a range may be read and its answer made, and reads it.
async fn read(call: &Call, request: &RangeRequest) -> Result<RangeReply, Status> {
    check_range(request)?;
    if !request.serializable {
        call.surface.backend.read_barrier().await?;
    }
    if request.range_end.is_empty() {
        // One key is never what makes a read slow, but its value may make the answer large.
        let reply = call.read(Act::Range(request), |reader| reader.range(request)).await?;
        let bytes = reply.items.encoded_bytes();
        if bytes < LARGE_BYTES {
            return Ok(reply);
        }
        // In a box, so that no call's future has room for a reply that waits.
        return Box::pin(async move {
            call.turn().await;
            call.surface.turns.own().made(bytes);
            Ok(reply)
        })
        .await;
    }
    call.turn().await;
    let reply = call.read(Act::Range(request), |reader| {
        let started = Instant::now();
        let reply = reader.range(request);
        slow::tell_if_slow_range(&call.surface, request, &reply, started.elapsed());
        reply
    });
    let reply = reply.await?;
    call.surface.turns.own().made(reply.items.encoded_bytes());
    Ok(reply)
}

pub(super) async fn range(call: &Call, bytes: Bytes) -> Result<Reply, Status> {
    let surface = &call.surface;
    let request: RangeRequest = call.decode(bytes)?;
    if !request.serializable && surface.backend.status().is_learner {
        return Err(NOT_FOR_LEARNERS);
    }
    let reply = read(call, &request).await?;
    answer(&surface.header(reply.revision), reply, || call.own_turns())
}

pub(super) async fn range_stream(call: &Call, bytes: Bytes) -> Result<Reply, Status> {
    let surface = &call.surface;
    let request: RangeRequest = call.decode(bytes)?;
    check_range(&request)?;
    check_streamable(&request)?;
    let reply = read(call, &request).await?;
    Ok(answer_in_messages(surface.header(reply.revision), reply, call.own_turns()))
}

/// A stream is sent in the order of the keys, and not filtered.
fn check_streamable(request: &RangeRequest) -> Result<(), Status> {
    let by_key = request.sort_target == SortTarget::Key as i32;
    if request.sort_order == SortOrder::Descend as i32 || (request.sort_order != SortOrder::None as i32 && !by_key) {
        return Err(Status::new(Code::Unimplemented, "RangeStream does not support custom sort orders"));
    }
    let filters =
        [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision];
    if filters.iter().any(|&revision| revision != 0) {
        return Err(Status::new(Code::Unimplemented, "RangeStream does not support revision filters"));
    }
    Ok(())
}

pub(super) async fn put(call: &Call, bytes: Bytes) -> Result<Reply, Status> {
    let surface = &call.surface;
    let received_bytes = bytes.len();
    let request: PutRequest = call.decode(bytes)?;
    check_put(&request)?;
    check_size(&request, received_bytes, surface.backend.limits().request_bytes_max)?;
    surface.admit(put_bytes(&request), |reader| reader.is_upkeep(&request)).await?;
    let applied = call.propose(Operation::Put(request)).await?;
    let header = surface.header(applied.revision);
    match applied.body {
        ReplyBody::Put(answered) if answered.previous.is_none() => Ok(Reply::Message(header_only(&header))),
        ReplyBody::Put(answered) => Box::pin(answer_fields(&header, answered.into_fields(), call.own_turns())).await,
        body => Err(unexpected(&body)),
    }
}

pub(super) async fn delete_range(call: &Call, bytes: Bytes) -> Result<Reply, Status> {
    let surface = &call.surface;
    let received_bytes = bytes.len();
    let request: DeleteRangeRequest = call.decode(bytes)?;
    check_delete(&request)?;
    check_size(&request, received_bytes, surface.backend.limits().request_bytes_max)?;
    let applied = call.propose(Operation::DeleteRange(request)).await?;
    match applied.body {
        ReplyBody::DeleteRange(answered) => {
            answer_fields(&surface.header(applied.revision), answered.into_fields(), call.own_turns()).await
        }
        body => Err(unexpected(&body)),
    }
}

pub(super) async fn txn(call: &Call, bytes: Bytes) -> Result<Reply, Status> {
    let surface = &call.surface;
    let received_bytes = bytes.len();
    let request: TxnRequest = call.decode(bytes)?;
    check_txn(&request, surface.backend.limits().txn_operations_max)?;
    let read = if writes_nothing(&request) {
        call.reads_only.store(true, Ordering::Relaxed);
        if !reads_own_copy(&request) {
            surface.backend.read_barrier().await?;
        }
        read_txn(call, &request, |reader| Some(reader.begin_txn(&request))).await?
    } else {
        check_size(&request, received_bytes, surface.backend.limits().request_bytes_max)?;
        txn_left_to_read(call, &request).await?
    };
    let answered = match read {
        Some(answered) => answered,
        None => write_txn(&call.client().await?, request, Some(&call.command)).await?,
    };
    answer_fields(&surface.header(answered.revision), answered.into_fields(), call.own_turns()).await
}

/// The answer to a transaction that may write, but whose comparisons leave it ranges only: it costs a linearizable read
/// instead of an entry in every member's log. `None`: it has to be replicated, which also tells what refuses it.
///
/// What this member has applied says whether to try. The answer is of one moment behind the barrier, so it is what the
/// transaction would have answered there.
async fn txn_left_to_read(call: &Call, request: &TxnRequest) -> Result<Option<TxnAnswer>, Status> {
    let reader = call.surface.backend.reader();
    // To try costs as much as the transaction itself.
    if reader.keys_looked_at(request) > TRIED_KEYS_MAX {
        return Ok(None);
    }
    let client = call.client().await?;
    if !client.read(Act::Txn(request), |reader| Ok(reader.txn_only_reads(request))).unwrap_or(false) {
        return Ok(None);
    }
    match call.surface.backend.read_barrier().await {
        // Whoever asks for a write is told what became of the write.
        Err(CallError::Refused(_)) => return Ok(None),
        confirmed => confirmed?,
    }
    Ok(read_txn(call, request, |reader| reader.begin_txn_unless_it_writes(request)).await.ok().flatten())
}

/// Reads a transaction turn by turn, so that others have theirs; whoever needs a linearizable answer waits for it before.
/// `begin`: as of one moment; `None` when there is nothing to read.
async fn read_txn<'a>(
    call: &Call,
    request: &'a TxnRequest,
    begin: impl Fn(&StoreReader) -> Option<TxnReading<'a>> + Send + Sync,
) -> Result<Option<TxnAnswer>, Status> {
    let reader = call.surface.backend.reader();
    call.turn().await;
    for _ in 0..READINGS_MAX {
        let client = call.client().await?;
        let Some(mut reading) = client.read(Act::Txn(request), |reader| Ok(begin(reader)))? else {
            return Ok(None);
        };
        loop {
            match reading.turn(reader)? {
                Turn::Done(answered) => return Ok(Some(answered)),
                Turn::Overtaken => break,
                Turn::GoesOn if reading.held_bytes() > TXN_HELD_BYTES_MAX => {
                    let text = "quorate: the transaction's ranges hold too many keys to answer them together";
                    return Err(Status::new(Code::ResourceExhausted, text));
                }
                Turn::GoesOn => tokio::task::yield_now().await,
            }
        }
    }
    Err(Error::Compacted.into())
}

/// Runs a well-formed transaction that may write and is not too large. `noted`: where its command's id is kept.
pub(super) async fn write_txn(
    client: &Client,
    request: TxnRequest,
    noted: Option<&AtomicU64>,
) -> Result<TxnAnswer, Status> {
    let surface = &client.surface;
    check_looks(surface.backend.reader(), &request)?;
    surface.admit(txn_bytes(&request), |reader| reader.is_upkeep_txn(&request)).await?;
    let applied = client.propose_noted(noted, Operation::Txn(request)).await?;
    match applied.body {
        ReplyBody::Txn(answered) => Ok(*answered),
        body => Err(unexpected(&body)),
    }
}

/// Refuses a write that would keep every member from all others for long: they apply it in one piece.
fn check_looks(reader: &StoreReader, request: &TxnRequest) -> Result<(), Status> {
    let keys = reader.keys_looked_at(request);
    if keys <= WRITE_LOOKS_MAX || keys <= 2 * reader.stats().keys {
        return Ok(());
    }
    let text = format!(
        "quorate: the transaction writes, and its comparisons and ranges look at {keys} keys ({WRITE_LOOKS_MAX} at the most, or all \
         twice): name fewer keys, or read them in a transaction of its own"
    );
    Err(Status::new(Code::ResourceExhausted, text))
}

pub(super) async fn compact(call: &Call, request: CompactionRequest) -> Result<Bytes, Status> {
    let surface = &call.surface;
    let applied = call.propose(Operation::Compact(request)).await?;
    if request.physical {
        surface.backend.wait_compacted(request.revision).await?;
    }
    Ok(done(surface, &applied))
}

/// The answer to a command that answers with its header only.
pub(super) fn done(surface: &ClientSurface, applied: &Applied) -> Bytes {
    header_only(&surface.header(applied.revision))
}

/// The store answered with another command's answer: an error of this program, told rather than guessed around.
pub(super) fn unexpected(body: &ReplyBody) -> Status {
    Status::new(Code::Internal, format!("quorate: the store gave an answer of another kind: {body:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_takes_the_order_of_keys_only() {
        let check = |sort_order: SortOrder, sort_target: SortTarget| {
            check_streamable(&RangeRequest {
                sort_order: sort_order as i32,
                sort_target: sort_target as i32,
                ..Default::default()
            })
        };
        assert_eq!(check(SortOrder::None, SortTarget::Key), Ok(()));
        assert_eq!(check(SortOrder::None, SortTarget::Create), Ok(()));
        assert_eq!(check(SortOrder::Ascend, SortTarget::Key), Ok(()));
        for (order, target) in [(SortOrder::Descend, SortTarget::Key), (SortOrder::Ascend, SortTarget::Value)] {
            let status = check(order, target).unwrap_err();
            assert_eq!(status.message, "RangeStream does not support custom sort orders");
        }
        let filtered = RangeRequest { max_create_revision: 1, ..Default::default() };
        assert_eq!(
            check_streamable(&filtered),
            Err(Status::new(Code::Unimplemented, "RangeStream does not support revision filters"))
        );
    }
}
