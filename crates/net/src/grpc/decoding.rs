//! Reserves the memory that a decoded request needs, before the request is decoded.

use crate::grpc::partial_request::MEMORY_EXHAUSTED;
use crate::grpc::request::check;
use crate::grpc::status::Status;
use crate::memory::{ConnectionHandle, MemoryPermit};
use crate::scheduler::{self, LARGE_BYTES};
use quorate_proto::method::Method;

/// Assumed number of copies that a handler makes of a request's bytes. For example, the lock service copies a lock's
/// name into keys, ranges and transactions. `decoded_bytes` uses this number to estimate a request's memory, except for
/// requests to the KV service.
const COPIES: usize = 8;
/// A decoded message up to this size needs no memory permit. The number of concurrent calls is limited, so all such
/// messages together use little memory.
const SMALL_BYTES: usize = 1 << 10;

/// Checks an encoded message's structure, and estimates the bytes of memory that the decoded message and the
/// handler's copies will need. This can be a hundred times the encoded size. Returns `None` if the estimate is so
/// small that no memory permit is needed.
pub fn decoded_bytes(method: Method, message: &[u8], txn_levels_max: usize) -> Result<Option<usize>, Status> {
    let copies = if method.service() == Method::Put.service() { 0 } else { COPIES };
    let bytes = check(message, method.shape(), txn_levels_max)? + copies * message.len();
    Ok((bytes > SMALL_BYTES).then_some(bytes))
}

/// Reserves `bytes` of memory for decoding a message, as estimated by [`decoded_bytes`]. Fails with `MEMORY_EXHAUSTED`
/// if too little memory is free. For a large message, first lets the thread's other connections run.
pub async fn reserve_decoding(connection: &ConnectionHandle, bytes: usize) -> Result<MemoryPermit, Status> {
    // Decoding a large message keeps this thread busy. So first wait in `scheduler::acquire_slot`, which lets the connections
    // of this thread take turns at expensive work. Reserve the memory after that wait, because it is not needed
    // until decoding starts.
    if bytes as u64 >= LARGE_BYTES {
        scheduler::acquire_slot(connection).await;
        scheduler::record_work(bytes as u64);
    }
    connection.reserve_request(bytes).ok_or(MEMORY_EXHAUSTED)
}
