//! Writes many changes in few transactions.
//!
//! A transaction stays within etcd's default limits, and is made smaller if the store refuses its size.

use etcd_client::Txn;

use crate::error::{Error, Result, is_too_much};
use crate::store::Store;
use crate::txn::set;

/// The changes in one transaction; etcd takes 128 at the most.
const CHANGES_AT_ONCE: usize = 100;

/// The bytes of keys and values in one transaction; etcd takes a request of one and a half mebibytes.
const BYTES_AT_ONCE: usize = 1 << 20;

/// The bytes that a request has for each change beside its key and its value, at the most.
const BYTES_BESIDE: usize = 32;

/// A key and its new value. `None` deletes the key.
pub(crate) type Change = (Vec<u8>, Option<Vec<u8>>);

/// Makes all changes, in their order. They may be made more than once.
pub(crate) async fn write(store: &Store, changes: &[Change]) -> Result<()> {
    let mut waiting = cut(changes);
    waiting.reverse();
    while let Some(changes) = waiting.pop() {
        match store.commit(Txn::new().and_then(changes.iter().cloned().map(set).collect::<Vec<_>>())).await {
            // Its members were started with lower bounds.
            Err(Error::Refused(cause)) if changes.len() > 1 && is_too_much(&cause) => {
                let (first, rest) = changes.split_at(changes.len() / 2);
                waiting.extend([rest, first]);
            }
            written => drop(written?),
        }
    }
    Ok(())
}

/// Cuts changes into as few transactions as the two bounds allow. A change that is larger than [`BYTES_AT_ONCE`] gets a
/// transaction of its own.
fn cut(changes: &[Change]) -> Vec<&[Change]> {
    let (mut pieces, mut first, mut bytes) = (Vec::new(), 0, 0);
    for (place, (key, value)) in changes.iter().enumerate() {
        let more = key.len() + value.as_ref().map_or(0, Vec::len) + BYTES_BESIDE;
        if place > first && (place - first == CHANGES_AT_ONCE || bytes + more > BYTES_AT_ONCE) {
            pieces.push(&changes[first..place]);
            (first, bytes) = (place, 0);
        }
        bytes += more;
    }
    if first < changes.len() {
        pieces.push(&changes[first..]);
    }
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_counted_and_weighed() {
        let sizes = |values: &[usize]| -> Vec<usize> {
            let changes: Vec<Change> = values.iter().map(|bytes| (b"key".to_vec(), Some(vec![0; *bytes]))).collect();
            let pieces = cut(&changes);
            assert_eq!(pieces.concat(), changes, "all of them, in their order");
            pieces.into_iter().map(<[Change]>::len).collect()
        };
        assert!(sizes(&[]).is_empty());
        assert_eq!(sizes(&[1; 250]), [100, 100, 50]);
        assert_eq!(sizes(&[20_000; 200]), [52, 52, 52, 44]);
        assert_eq!(sizes(&[1, 3 << 20, 1, 1]), [1, 1, 2]);
    }
}
