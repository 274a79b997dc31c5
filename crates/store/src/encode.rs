//! The bytes of key-values and events, written by hand where it saves a copy.
//!
//! What is stored of a change is the encoded `mvccpb.KeyValue`, as etcd stores it: answers are put together from stored
//! bytes without decoding them, and HashKV gives etcd's number. Fields are written in the order of their numbers, and
//! fields that are zero or empty are left out.

use bytes::{Buf, BufMut, Bytes, BytesMut};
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

/// A `u32`, little endian. The caller has checked the length.
pub(crate) fn u32_at(bytes: &[u8], offset: usize) -> u32 {
    (&bytes[offset..]).get_u32_le()
}

/// The same for a `u64`.
pub(crate) fn u64_at(bytes: &[u8], offset: usize) -> u64 {
    (&bytes[offset..]).get_u64_le()
}

/// Appends a field that is a number, unless it is 0.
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

/// The key of an encoded key-value as the store writes it; empty when there is none.
pub(crate) fn key_of(key_value: &[u8]) -> &[u8] {
    let Some((&TAG_KEY, mut rest)) = key_value.split_first() else { return &[] };
    let length = prost::encoding::decode_varint(&mut rest).ok().and_then(|length| usize::try_from(length).ok());
    length.and_then(|length| rest.get(..length)).unwrap_or_default()
}

/// An encoded `mvccpb.Event`: of a put with the stored key-value, of a deletion with key and revision.
pub(crate) fn event(key_value: &[u8], deletion: Option<i64>, previous: Option<&[u8]>) -> Bytes {
    let mut out = BytesMut::with_capacity(key_value.len() + previous.map_or(0, <[u8]>::len) + 32);
    if let Some(main) = deletion {
        let key = key_of(key_value);
        out.put_slice(&[0x08, 0x01, 0x12]);
        put_varint(&mut out, (1 + varint_length(key.len() as u64) + key.len() + 1 + varint_length(main as u64)) as u64);
        put_bytes(&mut out, TAG_KEY, key);
        put_int(&mut out, 0x18, main);
    } else {
        out.put_u8(0x12);
        put_varint(&mut out, key_value.len() as u64);
        out.put_slice(key_value);
    }
    if let Some(previous) = previous {
        out.put_u8(0x1a);
        put_varint(&mut out, previous.len() as u64);
        out.put_slice(previous);
    }
    out.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key_index::Version;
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
