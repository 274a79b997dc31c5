//! Generates values that contain pieces of the members' own files, as a stored backup or an attack would.
//!
//! A member must never mistake such a value for a frame, a record or a footer. The module has its own random generator,
//! so it changes nothing else in a seed's run.

use crate::random::Random;
use bytes::Bytes;
use quorate_proto::etcdserverpb::{PutRequest, TxnRequest, request_op};
use quorate_proto::quoratepb::command::Operation;
use quorate_testing::MemoryDisk;

/// How many values hold such pieces, thousandths.
const HOSTILE_PERMILLE: u64 = 300;
/// The length of the unique prefix of a value, which is kept.
const KEPT_BYTES: usize = 10;

/// Replaces the filling of some of a request's values; their lengths stay.
pub(crate) fn fill(operation: &mut Operation, disks: &[&MemoryDisk], random: &mut Random) {
    match operation {
        Operation::Put(put) => fill_put(put, disks, random),
        Operation::Txn(txn) => fill_txn(txn, disks, random),
        _ => {}
    }
}

fn fill_txn(txn: &mut TxnRequest, disks: &[&MemoryDisk], random: &mut Random) {
    for part in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut part.request {
            Some(request_op::Request::RequestPut(put)) => fill_put(put, disks, random),
            Some(request_op::Request::RequestTxn(txn)) => fill_txn(txn, disks, random),
            _ => {}
        }
    }
}

fn fill_put(put: &mut PutRequest, disks: &[&MemoryDisk], random: &mut Random) {
    if put.value.len() <= KEPT_BYTES || !random.permille(HOSTILE_PERMILLE) {
        return;
    }
    let mut value = put.value[..KEPT_BYTES].to_vec();
    let length = put.value.len();
    while value.len() < length {
        let fragment = file_fragment(disks, random, length - value.len());
        value.extend_from_slice(&fragment);
    }
    put.value = Bytes::from(value);
}

/// Returns 1 to `bytes_max` bytes of a random file, preferably from the start of a frame, a record or a footer.
fn file_fragment(disks: &[&MemoryDisk], random: &mut Random, bytes_max: usize) -> Vec<u8> {
    let disk = random.pick(disks);
    let paths = disk.paths();
    if paths.is_empty() {
        return vec![b'v'; bytes_max];
    }
    let path: &String = random.pick(&paths);
    let content = disk.contents(path).unwrap_or_default();
    let used = content.len() - content.iter().rev().take_while(|&&byte| byte == 0).count();
    let offset = match random.below(4) {
        // The end of a file: a footer, or the last frame of a log.
        0 => used.saturating_sub(random.below(bytes_max as u64 + 1) as usize),
        // The first frame of a log, or the first record of a segment.
        1 => (if used > 4096 { 4096 } else { 16 }).min(used),
        _ => random.below(used as u64 + 1) as usize,
    };
    let fragment = &content[offset..(offset + bytes_max).min(content.len())];
    if fragment.is_empty() { vec![0; bytes_max.min(8)] } else { fragment.to_vec() }
}
