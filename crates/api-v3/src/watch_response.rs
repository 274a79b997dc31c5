//! Encodes `WatchResponse` without the generated code, because the watch hub delivers events that are already encoded.

use crate::header::{begin_delimited, delimited_bytes, header_bytes, number_bytes, put_header, put_number};
use bytes::Bytes;
use quorate_net::grpc::request::{FRAME_HEAD_BYTES, put_frame_head};
use quorate_proto::etcdserverpb::ResponseHeader;

const TAG_WATCH_ID: u8 = 0x10;
const TAG_CREATED: u8 = 0x18;
const TAG_CANCELED: u8 = 0x20;
const TAG_COMPACT_REVISION: u8 = 0x28;
const TAG_REASON: u8 = 0x32;
const TAG_FRAGMENT: u8 = 0x38;
const TAG_EVENTS: u8 = 0x5a;

/// All fields of a `WatchResponse` except its events.
#[derive(Clone, Copy)]
pub(super) struct Fields<'a> {
    pub(super) header: &'a ResponseHeader,
    pub(super) watch_id: i64,
    pub(super) created: bool,
    pub(super) canceled: bool,
    pub(super) compact_revision: i64,
    pub(super) reason: &'a str,
    pub(super) fragment: bool,
}

fn event_bytes(event: &Bytes) -> usize {
    delimited_bytes(event.len())
}

impl<'a> Fields<'a> {
    /// Returns the fields of a response that has only a header and a watch id.
    pub(super) fn new(header: &'a ResponseHeader, watch_id: i64) -> Self {
        Self { header, watch_id, created: false, canceled: false, compact_revision: 0, reason: "", fragment: false }
    }

    /// Returns the encoded size of these fields.
    pub(super) fn bytes(&self) -> usize {
        let numbers =
            [self.watch_id, self.created.into(), self.canceled.into(), self.compact_revision, self.fragment.into()];
        let reason = if self.reason.is_empty() { 0 } else { delimited_bytes(self.reason.len()) };
        header_bytes(self.header) + numbers.into_iter().map(number_bytes).sum::<usize>() + reason
    }
}

/// Appends a `WatchResponse` in a gRPC frame.
pub(super) fn put_response(out: &mut Vec<u8>, fields: &Fields<'_>, events: &[Bytes]) {
    let length = fields.bytes() + events.iter().map(event_bytes).sum::<usize>();
    out.reserve(FRAME_HEAD_BYTES + length);

    begin_response(out, fields, length);
    for event in events {
        begin_delimited(out, TAG_EVENTS, event.len());
        out.extend_from_slice(event);
    }
}

/// Appends the beginning of a framed `WatchResponse` of `length` bytes. Its events must follow.
pub(super) fn begin_response(out: &mut Vec<u8>, fields: &Fields<'_>, length: usize) {
    put_frame_head(out, length);
    put_header(out, fields.header);
    put_number(out, TAG_WATCH_ID, fields.watch_id);
    put_number(out, TAG_CREATED, fields.created.into());
    put_number(out, TAG_CANCELED, fields.canceled.into());
    put_number(out, TAG_COMPACT_REVISION, fields.compact_revision);
    if !fields.reason.is_empty() {
        begin_delimited(out, TAG_REASON, fields.reason.len());
        out.extend_from_slice(fields.reason.as_bytes());
    }
    put_number(out, TAG_FRAGMENT, fields.fragment.into());
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use quorate_net::grpc::request::framed;
    use quorate_proto::etcdserverpb::WatchResponse;
    use quorate_proto::mvccpb::{Event, KeyValue};

    fn event(value_bytes: usize) -> Event {
        let kv = KeyValue { key: "k".into(), value: vec![1; value_bytes].into(), ..Default::default() };
        Event { r#type: 0, kv: Some(kv), prev_kv: None }
    }

    #[test]
    fn a_response_is_what_the_generated_code_writes() {
        let header = ResponseHeader { cluster_id: 1 << 63, member_id: 5, revision: 1_000, raft_term: 3, leader_id: 0 };
        let events = [event(0), event(300), event(70_000)];
        let encoded: Vec<Bytes> = events.iter().map(|event| event.encode_to_vec().into()).collect();
        for (watch_id, flag, reason, compact_revision, count) in [
            (0, false, "", 0, 0),
            (-1, true, "mvcc: watcher range is empty", 0, 0),
            (7, true, "", 9, 3),
            (1, false, "", 0, 3),
        ] {
            let fields = Fields {
                header: &header,
                watch_id,
                created: flag,
                canceled: flag,
                compact_revision,
                reason,
                fragment: flag,
            };

            let mut out = b"before".to_vec();
            put_response(&mut out, &fields, &encoded[..count]);
            let expected = framed(&WatchResponse {
                header: Some(header),
                watch_id,
                created: flag,
                canceled: flag,
                compact_revision,
                cancel_reason: reason.to_owned(),
                fragment: flag,
                events: events[..count].to_vec(),
            });
            assert_eq!(&out[6..], expected);
        }
    }
}
