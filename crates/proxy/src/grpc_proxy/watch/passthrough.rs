//! Forwards a large `WatchResponse` as its bytes arrive, and reads the watch's revisions from them.
//!
//! The length of a message is sent before its keys are seen. So a namespace prefix that is stripped from a key is replaced with
//! padding fields, and all lengths stay the same.

use bytes::{Buf, BytesMut};
use prost::encoding::decode_varint;

/// The tags of `WatchResponse`, `Event` and `KeyValue`. A header's `revision` and a key's `mod_revision` have the same tag.
const HEADER: u64 = 0x0a;
const WATCH_ID: u64 = 0x10;
const FRAGMENT: u64 = 0x38;
const EVENT: u64 = 0x5a;
const KV: u64 = 0x12;
const PREV_KV: u64 = 0x1a;
const KEY: u64 = 0x0a;
const REVISION: u64 = 0x18;

/// A `create_revision` of 0. The true one comes later, and protobuf keeps the last.
const PADDING: [u8; 2] = [0x10, 0];
/// The longest tag with its number or length.
const FIELD_HEAD_BYTES_MAX: usize = 20;

/// The state of one message that is being forwarded.
#[derive(Default)]
pub(super) struct Passthrough<'a> {
    namespace: &'a [u8],
    /// The bytes of the message that are not forwarded yet, and how many of the next ones are copied without parsing.
    remaining: usize,
    verbatim_bytes: usize,
    /// The tags of the enclosing nested messages, each with the value of `remaining` at its end.
    path: Vec<(u64, usize)>,
    drops_id: bool,
    pub(super) watch_id: i64,
    pub(super) header_revision: i64,
    pub(super) first_event_revision: Option<i64>,
    pub(super) last_event_revision: i64,
    pub(super) is_fragment: bool,
}

impl<'a> Passthrough<'a> {
    pub(super) fn new(length: usize, namespace: &'a [u8]) -> Self {
        Self { namespace, remaining: length, ..Self::default() }
    }

    /// Returns a parser that leaves out the watch id, so the message gets shorter.
    pub(super) fn without_id(length: usize) -> Self {
        Self { drops_id: true, ..Self::new(length, &[]) }
    }

    pub(super) fn is_complete(&self) -> bool {
        self.remaining == 0
    }

    /// Moves as much of the message as it can from `input` to `out`. Returns `None` if the message is malformed.
    pub(super) fn forward(&mut self, input: &mut BytesMut, out: &mut Vec<u8>) -> Option<()> {
        while self.remaining > 0 {
            let bytes = &input[..self.remaining.min(input.len())];
            let consumed = if self.verbatim_bytes > 0 && !bytes.is_empty() {
                let consumed = self.verbatim_bytes.min(bytes.len());
                out.extend_from_slice(&bytes[..consumed]);
                self.verbatim_bytes -= consumed;
                consumed
            } else if bytes.len() >= self.remaining.min(FIELD_HEAD_BYTES_MAX + self.namespace.len()) {
                self.forward_field_head(bytes, out)?
            } else {
                break;
            };
            input.advance(consumed);
            self.remaining -= consumed;
        }
        Some(())
    }

    fn forward_field_head(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Option<usize> {
        self.path.retain(|&(_, end)| end < self.remaining);
        let mut rest = bytes;
        let (tag, value) = (decode_varint(&mut rest).ok()?, decode_varint(&mut rest).ok()?);
        let head = &bytes[..bytes.len() - rest.len()];
        let length = match tag & 7 {
            0 => 0,
            2 => usize::try_from(value).ok()?,
            _ => return None,
        };
        let end = (self.remaining - head.len()).checked_sub(length)?;

        match (&self.path[..], tag) {
            ([], HEADER | EVENT) | ([(EVENT, _)], KV | PREV_KV) => self.path.push((tag, end)),
            ([], WATCH_ID) if self.drops_id => {
                self.watch_id = value.cast_signed();
                return Some(head.len());
            }
            ([], FRAGMENT) => self.is_fragment = value != 0,
            ([(HEADER, _)], REVISION) => self.header_revision = value.cast_signed(),
            ([_, (KV, _)], REVISION) => {
                self.last_event_revision = value.cast_signed();
                self.first_event_revision.get_or_insert(self.last_event_revision);
            }
            ([_, _], KEY) if rest[..length.min(rest.len())].starts_with(self.namespace) => {
                self.verbatim_bytes = length - self.namespace.len();
                out.extend(PADDING.iter().cycle().take(self.namespace.len() / 2 * 2));
                out.push(KEY as u8);
                put_wide_varint(out, self.verbatim_bytes, head.len() - 1 + self.namespace.len() % 2);
                return Some(head.len() + self.namespace.len());
            }
            _ => self.verbatim_bytes = length,
        }
        out.extend_from_slice(head);
        Some(head.len())
    }
}

/// Appends a varint of exactly `width` bytes, which must be enough for it.
fn put_wide_varint(out: &mut Vec<u8>, mut value: usize, width: usize) {
    for following in (0..width).rev() {
        out.push(value as u8 & 0x7f | if following > 0 { 0x80 } else { 0 });
        value >>= 7;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::Message;
    use quorate_proto::etcdserverpb::{ResponseHeader, WatchResponse};
    use quorate_proto::mvccpb::{Event, KeyValue};

    fn response(namespace: &str) -> WatchResponse {
        let kv = |key_bytes: usize, mod_revision| {
            let key = format!("{namespace}{}", "k".repeat(key_bytes)).into();
            Some(KeyValue {
                key,
                create_revision: key_bytes as i64,
                mod_revision,
                value: "v".into(),
                ..Default::default()
            })
        };
        let events =
            [0, 1, 127, 300].map(|key_bytes| Event { r#type: 1, kv: kv(key_bytes, 7), prev_kv: kv(key_bytes, 3) });
        let header = Some(ResponseHeader { revision: 9, ..Default::default() });
        WatchResponse { header, fragment: true, events: events.into(), ..Default::default() }
    }

    #[test]
    fn a_response_loses_its_namespace_and_keeps_its_length() {
        for namespace in ["", "/", "a/", &"n".repeat(201)] {
            let message = response(namespace).encode_to_vec();
            for chunk_bytes in [1, 7, 100, 10_000] {
                let mut passthrough = Passthrough::new(message.len(), namespace.as_bytes());
                let (mut input, mut out) = (BytesMut::new(), Vec::new());
                for chunk in [&message[..], b"next"].concat().chunks(chunk_bytes) {
                    input.extend_from_slice(chunk);
                    passthrough.forward(&mut input, &mut out).unwrap();
                }

                assert_eq!((out.len(), &input[..]), (message.len(), &b"next"[..]));
                assert_eq!(WatchResponse::decode(&out[..]).unwrap(), response(""));
                assert_eq!(
                    (passthrough.header_revision, passthrough.last_event_revision, passthrough.is_fragment),
                    (9, 7, true)
                );
            }
        }
    }
}
