//! Hand-written protobuf encoding of key-values and events. It is used where the generated encoder would need an extra
//! copy of the data.
//!
//! Like etcd, the store keeps each write as an encoded `mvccpb.KeyValue`. So replies are assembled from stored bytes
//! without decoding them, and HashKV returns the same hash as etcd. Fields are written in the order of their numbers,
//! and fields that are zero or empty are left out.

use bytes::{Buf, BufMut, Bytes};
use prost::encoding::encode_varint;
pub(crate) use prost::encoding::encoded_len_varint as varint_length;

/// Tag of `mvccpb.KeyValue.key`.
pub(crate) const TAG_KEY: u8 = 0x0a;
/// Tag of `RangeResponse.kvs`.
pub(crate) const TAG_RANGE_KVS: u8 = 0x12;

/// Appends a varint.
pub(crate) fn put_varint(out: &mut impl BufMut, value: u64) {
    encode_varint(value, out);
}

/// Reads a little-endian `u32` at `offset`. The caller must have checked the length of `bytes`.
pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    (&bytes[offset..]).get_u32_le()
}

/// Reads a little-endian `u64` at `offset`. The caller must have checked the length of `bytes`.
pub(crate) fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    (&bytes[offset..]).get_u64_le()
}

/// Appends an integer field, unless it is 0.
pub(crate) fn put_int(out: &mut impl BufMut, tag: u8, value: i64) {
    if value != 0 {
        out.put_u8(tag);
        put_varint(out, value as u64);
    }
}

/// Appends a field of bytes, unless it is empty.
pub(crate) fn put_bytes(out: &mut impl BufMut, tag: u8, value: &[u8]) {
    if !value.is_empty() {
        out.put_u8(tag);
        put_varint(out, value.len() as u64);
        out.put_slice(value);
    }
}

/// Returns the key of a key-value that the store encoded, or an empty slice if the bytes do not start with a key.
pub(crate) fn key_of(key_value: &[u8]) -> &[u8] {
    let Some((&TAG_KEY, mut rest)) = key_value.split_first() else { return &[] };
    let length = prost::encoding::decode_varint(&mut rest).ok().and_then(|length| usize::try_from(length).ok());
    length.and_then(|length| rest.get(..length)).unwrap_or_default()
}

/// Returns the length of a field whose content has `length` bytes.
pub(crate) fn field_length(length: usize) -> usize {
    1 + varint_length(length as u64) + length
}

/// Returns the length of what [`event`] encodes, given the length of the previous key-value.
pub(crate) fn event_length(key_value: &[u8], deletion: Option<i64>, previous: Option<usize>) -> usize {
    let change = match deletion {
        Some(main) => 2 + field_length(deleted_length(key_of(key_value), main)),
        None => field_length(key_value.len()),
    };
    change + previous.map_or(0, field_length)
}

fn deleted_length(key: &[u8], main: i64) -> usize {
    field_length(key.len()) + 1 + varint_length(main as u64)
}

/// Encodes an `mvccpb.Event`. A put event contains the stored key-value. A delete event contains only the key and the
/// revision given in `deletion`.
pub(crate) fn event(key_value: &[u8], deletion: Option<i64>, previous: Option<&[u8]>) -> Bytes {
    let mut out = Vec::with_capacity(event_length(key_value, deletion, previous.map(<[u8]>::len)));
    put_event(&mut out, key_value, deletion, previous);
    out.into()
}

/// Appends what [`event`] encodes.
pub(crate) fn put_event(out: &mut Vec<u8>, key_value: &[u8], deletion: Option<i64>, previous: Option<&[u8]>) {
    if let Some(main) = deletion {
        let key = key_of(key_value);
        // `type = DELETE`, followed by the tag of `kv`.
        out.put_slice(&[0x08, 0x01, 0x12]);
        put_varint(out, deleted_length(key, main) as u64);
        put_bytes(out, TAG_KEY, key);
        put_int(out, 0x18, main);
    } else {
        out.put_u8(0x12);
        put_varint(out, key_value.len() as u64);
        out.put_slice(key_value);
    }

    if let Some(previous) = previous {
        out.put_u8(0x1a);
        put_varint(out, previous.len() as u64);
        out.put_slice(previous);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::key_index::Version;
    use prost::Message;
    use quorate_proto::mvccpb::{Event, KeyValue};

    fn check(key: &[u8], value: &[u8], numbers: [i64; 4]) {
        let [create_revision, mod_revision, version, lease] = numbers;
        let mut out = Vec::new();
        let fields = Version { main: mod_revision, create_revision, version, lease, ..Version::default() };
        fields.put_key_value(&mut out, key, value);
        let decoded = KeyValue::decode(&out[..]).unwrap();
        let want = KeyValue {
            key: Bytes::copy_from_slice(key),
            create_revision,
            mod_revision,
            version,
            value: Bytes::copy_from_slice(value),
            lease,
        };
        assert_eq!(decoded, want);
        assert_eq!(out, want.encode_to_vec());
        assert_eq!(key_of(&out), key);

        let put = Event::decode(event(&out, None, Some(&out))).unwrap();
        assert_eq!((put.r#type, put.kv.as_ref(), put.prev_kv.as_ref()), (0, Some(&want), Some(&want)));
        let gone = Event::decode(event(&out, Some(77), None)).unwrap();
        let kv = gone.kv.unwrap();
        assert_eq!((gone.r#type, &kv.key[..], kv.mod_revision, kv.version, gone.prev_kv), (1, key, 77, 0, None));
    }

    #[test]
    fn agrees_with_the_generated_encoder() {
        check(b"k", b"", [2, 2, 1, 0]);
        check(b"a longer key", &[7; 300], [2, 900, 12, 7]);
        check(&[0; 200], b"v", [1 << 40, 1 << 50, i64::MAX, i64::MAX]);
    }

    #[test]
    fn knows_the_length_of_varints() {
        for shift in 0..64 {
            for value in [1u64 << shift, (1u64 << shift) - 1, (1u64 << shift) | 1] {
                let mut out = Vec::new();
                put_varint(&mut out, value);
                assert_eq!(varint_length(value), out.len(), "{value}");
            }
        }
    }
}
