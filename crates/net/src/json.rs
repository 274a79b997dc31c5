//! Prints an encoded protobuf message as JSON, for the gateway and for `ctl -w json`. It uses the field names of the
//! .proto files, and omits empty fields.
//!
//! The printer streams, so a large response is never whole in memory. It prints fields in their encoded order, and
//! expects the items of a repeated field to be adjacent. This server encodes fields in the order of their declaration.

use crate::grpc::status::{Code, Status};
use base64::{Engine, engine::general_purpose::STANDARD};
use prost::encoding::decode_varint;
use quorate_go_compat::json::{Escapes, put_string};
use quorate_proto::descriptor::{FieldDescriptor, FieldKind, MessageDescriptor};
use std::io::Write;

/// The bytes are not a message of the expected type. This program encoded them, so this is a bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

impl From<Malformed> for Status {
    fn from(_: Malformed) -> Self {
        Self::new(Code::Internal, "quorate: an answer is not of its type")
    }
}

/// Prints one message.
pub struct Printer {
    escapes: Escapes,
    numbers: Numbers,
    /// The number of bytes of the message that were consumed.
    position: u64,
    /// The start of an incomplete field. It is at most one string, one number or the header of a nested message.
    rest: Vec<u8>,
    levels: Vec<Level>,
    /// The length of what is still to come of a field of bytes. Such a field is printed as it arrives.
    bytes_left: usize,
}

struct Level {
    message: &'static MessageDescriptor,
    /// The offset in the outermost message at which this message ends.
    end: u64,
    /// The field printed last.
    last: Option<&'static FieldDescriptor>,
}

impl Printer {
    /// Starts to print a message of `length` bytes to `out`.
    pub fn new(message: &'static MessageDescriptor, length: u64, escapes: Escapes, out: &mut Vec<u8>) -> Self {
        out.push(b'{');
        let outermost = Level { message, end: length, last: None };
        let mut printer = Self {
            escapes,
            numbers: Numbers::Gateway,
            position: 0,
            rest: Vec::new(),
            levels: vec![outermost],
            bytes_left: 0,
        };
        printer.close_levels(out);
        printer
    }

    /// Returns whether the whole message has been printed.
    pub fn is_done(&self) -> bool {
        self.levels.is_empty()
    }

    /// Prints the fields that `chunk` completes. Bytes after the end of the message are an error.
    pub fn push(&mut self, chunk: &[u8], out: &mut Vec<u8>) -> Result<(), Malformed> {
        if self.rest.is_empty() {
            let taken = self.take_fields(chunk, out)?;
            self.rest.extend_from_slice(&chunk[taken..]);
        } else {
            let mut joined = std::mem::take(&mut self.rest);
            joined.extend_from_slice(chunk);
            let taken = self.take_fields(&joined, out)?;
            // No budget counts this buffer, so it must not keep the size of a piece while the client is stalled.
            self.rest = if taken == 0 { joined } else { joined[taken..].to_vec() };
        }
        if self.is_done() && !self.rest.is_empty() { Err(Malformed) } else { Ok(()) }
    }

    /// Prints the complete fields at the start of `bytes`, and returns how many bytes they take.
    fn take_fields(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<usize, Malformed> {
        let mut taken = 0;
        while let Some(level) = self.levels.last_mut() {
            let mut rest = &bytes[taken..];
            if self.bytes_left > 0 {
                match self.continue_bytes(rest, out) {
                    0 => break,
                    length => taken += length,
                }
                continue;
            }

            let before = rest.len();
            let Some(tag) = varint(&mut rest)? else { break };
            let Some(value) = varint_or_zero(&mut rest, tag)? else { break };
            let number = u32::try_from(tag >> 3).map_err(|_| Malformed)?;
            let field = level.message.fields.iter().find(|field| field.number == number);
            let content = match (tag & 7, field.map(|field| field.kind)) {
                (0, _) => &[][..],
                (1, _) | (5, _) if field.is_some() => return Err(Malformed),
                (2, Some(FieldKind::Message(inner))) => {
                    let field = field.expect("it has a kind");
                    begin_value(level, field, out);
                    out.push(b'{');
                    taken += before - rest.len();
                    self.position += (before - rest.len()) as u64;
                    let end = self.position.checked_add(value).filter(|&end| end <= level.end).ok_or(Malformed)?;
                    self.levels.push(Level { message: inner, end, last: None });
                    self.close_levels(out);
                    continue;
                }
                (2, Some(FieldKind::Bytes)) if value > rest.len() as u64 => {
                    begin_value(level, field.expect("it has a kind"), out);
                    out.push(b'"');
                    taken += before - rest.len();
                    self.position += (before - rest.len()) as u64;
                    self.position.checked_add(value).filter(|&end| end <= level.end).ok_or(Malformed)?;
                    self.bytes_left = value as usize;
                    continue;
                }
                (wire, _) => {
                    let length = match wire {
                        1 => 8,
                        5 => 4,
                        2 => usize::try_from(value).map_err(|_| Malformed)?,
                        _ => return Err(Malformed),
                    };
                    let Some((content, behind)) = rest.split_at_checked(length) else { break };
                    rest = behind;
                    content
                }
            };
            if let Some(field) = field {
                if (tag & 7 == 0) == matches!(field.kind, FieldKind::String | FieldKind::Bytes) {
                    return Err(Malformed);
                }
                begin_value(level, field, out);
                put_scalar(field, value, content, self.escapes, self.numbers, out)?;
            }
            taken += before - rest.len();
            self.position += (before - rest.len()) as u64;
            if self.position > level.end {
                return Err(Malformed);
            }
            self.close_levels(out);
        }
        Ok(taken)
    }

    /// Prints more of a field of bytes, and returns how much of `bytes` it took. Base64 needs groups of three.
    fn continue_bytes(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> usize {
        let length = if bytes.len() >= self.bytes_left { self.bytes_left } else { bytes.len() / 3 * 3 };
        put_base64(&bytes[..length], out);
        self.position += length as u64;
        self.bytes_left -= length;
        if self.bytes_left == 0 {
            out.push(b'"');
            self.close_levels(out);
        }
        length
    }

    /// Closes the messages that end at the current position.
    fn close_levels(&mut self, out: &mut Vec<u8>) {
        while let Some(level) = self.levels.pop_if(|level| level.end == self.position) {
            if level.last.is_some_and(|field| field.repeated) {
                out.push(b']');
            }
            out.push(b'}');
        }
    }
}

/// Prints a complete message.
pub fn print(message: &'static MessageDescriptor, bytes: &[u8], escapes: Escapes) -> Result<Vec<u8>, Malformed> {
    let mut out = Vec::with_capacity(bytes.len() * 3 / 2 + 64);
    let mut printer = Printer::new(message, bytes.len() as u64, escapes, &mut out);
    printer.push(bytes, &mut out)?;
    if printer.is_done() { Ok(out) } else { Err(Malformed) }
}

/// Reads a varint. Returns `None` if it is incomplete.
fn varint(bytes: &mut &[u8]) -> Result<Option<u64>, Malformed> {
    let is_cut = bytes.len() < 10 && bytes.iter().all(|&byte| byte >= 0x80);
    if is_cut { Ok(None) } else { decode_varint(bytes).map(Some).map_err(|_| Malformed) }
}

/// Reads a field's varint value or its length prefix. Returns 0 for a field of fixed size.
fn varint_or_zero(bytes: &mut &[u8], tag: u64) -> Result<Option<u64>, Malformed> {
    match tag & 7 {
        0 | 2 => varint(bytes),
        1 | 5 => Ok(Some(0)),
        _ => Err(Malformed),
    }
}

/// Writes the separator and the field name that precede a value.
fn begin_value(level: &mut Level, field: &'static FieldDescriptor, out: &mut Vec<u8>) {
    match level.last {
        Some(last) if last.number == field.number && field.repeated => {
            out.push(b',');
            return;
        }
        Some(last) if last.repeated => out.extend_from_slice(b"],"),
        Some(_) => out.push(b','),
        None => {}
    }
    out.push(b'"');
    out.extend_from_slice(field.name.as_bytes());
    out.extend_from_slice(if field.repeated { b"\":[" } else { b"\":" });
    level.last = Some(field);
}

fn put_base64(content: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + content.len().div_ceil(3) * 4, 0);
    STANDARD.encode_slice(content, &mut out[start..]).expect("there is room for it");
}

fn put_scalar(
    field: &FieldDescriptor,
    value: u64,
    content: &[u8],
    escapes: Escapes,
    numbers: Numbers,
    out: &mut Vec<u8>,
) -> Result<(), Malformed> {
    const WRITES: &str = "writing to memory can't fail";
    match field.kind {
        FieldKind::Bool => out.extend_from_slice(if value == 0 { b"false" } else { b"true" }),
        FieldKind::Int32 => write!(out, "{}", value as i32).expect(WRITES),
        FieldKind::Uint32 => write!(out, "{}", value as u32).expect(WRITES),
        FieldKind::Uint64 if numbers == Numbers::HexIds && matches!(field.name, "cluster_id" | "member_id" | "ID") => {
            write!(out, "\"{value:x}\"").expect(WRITES)
        }
        FieldKind::Uint64 if numbers != Numbers::Gateway => write!(out, "{value}").expect(WRITES),
        FieldKind::Int64 | FieldKind::Enum(_) if numbers != Numbers::Gateway => {
            write!(out, "{}", value as i64).expect(WRITES)
        }
        FieldKind::Int64 => write!(out, "\"{}\"", value as i64).expect(WRITES),
        FieldKind::Uint64 => write!(out, "\"{value}\"").expect(WRITES),
        FieldKind::Enum(names) => match names.values.iter().find(|(number, _)| *number == value as i32) {
            Some((_, name)) => write!(out, "\"{name}\"").expect(WRITES),
            None => write!(out, "{}", value as i32).expect(WRITES),
        },
        FieldKind::String => put_string(out, std::str::from_utf8(content).map_err(|_| Malformed)?.as_bytes(), escapes),
        FieldKind::Bytes => {
            out.push(b'"');
            put_base64(content, out);
            out.push(b'"');
        }
        FieldKind::Message(_) => return Err(Malformed),
    }
    Ok(())
}

/// A status as JSON: `google.rpc.Status` without details.
pub fn status_text(status: &Status, escapes: Escapes) -> Vec<u8> {
    status_text_with(status, escapes, &[])
}

/// The value of a further field of a status.
#[derive(Clone, Copy, Debug)]
pub enum Extra<'a> {
    Number(u16),
    Text(&'a str),
}

/// Works like [`status_text`], and adds fields at the end.
pub fn status_text_with(status: &Status, escapes: Escapes, extras: &[(&str, Extra<'_>)]) -> Vec<u8> {
    let mut out = format!("{{\"code\":{}", status.code as u8).into_bytes();
    if !status.message.is_empty() {
        out.extend_from_slice(b",\"message\":");
        put_string(&mut out, status.message.as_bytes(), escapes);
    }

    for (name, value) in extras {
        out.extend_from_slice(format!(",\"{name}\":").as_bytes());
        match value {
            Extra::Number(number) => out.extend_from_slice(number.to_string().as_bytes()),
            Extra::Text(text) => put_string(&mut out, text.as_bytes(), escapes),
        }
    }
    out.push(b'}');
    out
}

/// The JSON form of 64-bit integers and enums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Numbers {
    /// Integers are quoted and enums are names, as in `protojson`.
    Gateway,
    /// Both are plain numbers, as in etcdctl.
    Bare,
    /// Like `Bare`, but the ids of clusters and members are hexadecimal strings.
    HexIds,
}

/// Prints a message as etcdctl does. Panics on malformed bytes, so this process must have encoded them itself.
pub fn tool_text(message: &'static MessageDescriptor, bytes: &[u8], numbers: Numbers) -> String {
    let mut out = Vec::new();
    let mut printer = Printer { numbers, ..Printer::new(message, bytes.len() as u64, Escapes::Html, &mut out) };
    printer.push(bytes, &mut out).expect("the message is of this type");
    String::from_utf8(out).expect("JSON is UTF-8")
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use quorate_proto::descriptor;
    use quorate_proto::etcdserverpb::{
        AlarmMember, AlarmResponse, AuthUserListResponse, DowngradeInfo, HashKvResponse, LeaseTimeToLiveResponse,
        RangeResponse, ResponseHeader, ResponseOp, StatusResponse, TxnResponse, WatchResponse, response_op::Response,
    };
    use quorate_proto::mvccpb::{Event, KeyValue};

    /// Prints whole and in every cut; all must agree.
    fn check(message: &'static MessageDescriptor, bytes: &[u8], expected: &str) {
        assert_eq!(String::from_utf8(print(message, bytes, Escapes::Required).unwrap()).unwrap(), expected);
        for size in [1, 2, 3, 7] {
            let mut out = Vec::new();
            let mut printer = Printer::new(message, bytes.len() as u64, Escapes::Required, &mut out);
            for chunk in bytes.chunks(size) {
                printer.push(chunk, &mut out).unwrap();
            }
            assert!(printer.is_done());
            assert_eq!(String::from_utf8(out).unwrap(), expected, "{size} bytes at a time");
        }
    }

    #[test]
    fn kinds_are_printed_as_protojson_prints_them() {
        let header =
            Some(ResponseHeader { cluster_id: u64::MAX, member_id: 1, revision: -1, raft_term: 0, leader_id: 0 });
        let kv = KeyValue { key: "a".into(), create_revision: 2, value: vec![0xff, 0xfe].into(), ..Default::default() };
        let range = RangeResponse { header, kvs: vec![kv.clone(), KeyValue::default()], more: true, count: 2 };
        check(
            &descriptor::ETCDSERVERPB_RANGERESPONSE,
            &range.encode_to_vec(),
            r#"{"header":{"cluster_id":"18446744073709551615","member_id":"1","revision":"-1"},"kvs":[{"key":"YQ==","create_revision":"2","value":"//4="},{}],"more":true,"count":"2"}"#,
        );
        check(&descriptor::ETCDSERVERPB_RANGERESPONSE, &[], "{}");
        let hash = HashKvResponse { hash: u32::MAX, hash_revision: 3, ..Default::default() };
        check(
            &descriptor::ETCDSERVERPB_HASHKVRESPONSE,
            &hash.encode_to_vec(),
            r#"{"hash":4294967295,"hash_revision":"3"}"#,
        );
        let alarms = vec![AlarmMember { member_id: 5, alarm: 1 }, AlarmMember { member_id: 6, alarm: 9 }];
        check(
            &descriptor::ETCDSERVERPB_ALARMRESPONSE,
            &AlarmResponse { header: None, alarms }.encode_to_vec(),
            r#"{"alarms":[{"memberID":"5","alarm":"NOSPACE"},{"memberID":"6","alarm":9}]}"#,
        );
        let status = StatusResponse {
            version: "3.7".into(),
            errors: vec!["<a>".into(), "\"\\\u{1}\u{8}\u{7f}\n\u{e4}".into()],
            downgrade_info: Some(DowngradeInfo::default()),
            ..Default::default()
        };
        check(
            &descriptor::ETCDSERVERPB_STATUSRESPONSE,
            &status.encode_to_vec(),
            "{\"version\":\"3.7\",\"errors\":[\"<a>\",\"\\\"\\\\\\u0001\\b\u{7f}\\n\u{e4}\"],\"downgradeInfo\":{}}",
        );
        let lease = LeaseTimeToLiveResponse { id: 1, ttl: -1, keys: vec!["".into(), "k".into()], ..Default::default() };
        check(
            &descriptor::ETCDSERVERPB_LEASETIMETOLIVERESPONSE,
            &lease.encode_to_vec(),
            r#"{"ID":"1","TTL":"-1","keys":["","aw=="]}"#,
        );
        let event = Event { r#type: 1, kv: Some(kv), prev_kv: None };
        check(
            &descriptor::ETCDSERVERPB_WATCHRESPONSE,
            &WatchResponse { canceled: true, events: vec![Event::default(), event], ..Default::default() }
                .encode_to_vec(),
            r#"{"canceled":true,"events":[{},{"type":"DELETE","kv":{"key":"YQ==","create_revision":"2","value":"//4="}}]}"#,
        );
    }

    #[test]
    fn messages_nest_as_deep_as_they_like() {
        let mut response = TxnResponse { succeeded: true, ..Default::default() };
        for _ in 0..100 {
            let operation = ResponseOp { response: Some(Response::ResponseTxn(response)) };
            response = TxnResponse { responses: vec![operation], ..Default::default() };
        }
        let expected = r#"{"responses":[{"response_txn":"#.repeat(100) + r#"{"succeeded":true}"# + &"}]}".repeat(100);
        check(&descriptor::ETCDSERVERPB_TXNRESPONSE, &response.encode_to_vec(), &expected);
    }

    #[test]
    fn unknown_fields_are_left_out_and_broken_bytes_refused() {
        let users = &descriptor::ETCDSERVERPB_AUTHUSERLISTRESPONSE;
        let mut bytes = AuthUserListResponse { header: None, users: vec!["u".into()] }.encode_to_vec();
        bytes.extend_from_slice(&[0xf8, 0x3f, 5, 0xfa, 0x3f, 1, 9, 0xfd, 0x3f, 1, 2, 3, 4]);
        check(users, &bytes, r#"{"users":["u"]}"#);
        for bytes in
            [&[0x12, 2, 0xff][..], &[0x12, 1, 0xff], &[0x10, 1], &[0x0b], &[0x0a, 5, 8], &[0x0a, 1, 8, 1], &[0xff; 11]]
        {
            assert_eq!(print(users, bytes, Escapes::Required), Err(Malformed), "{bytes:?}");
        }
    }

    #[test]
    fn a_status_is_printed() {
        let status = Status::new(Code::InvalidArgument, "a < \"b\"");
        assert_eq!(status_text(&status, Escapes::Required), br#"{"code":3,"message":"a < \"b\""}"#);
        assert_eq!(status_text(&status, Escapes::Html), br#"{"code":3,"message":"a \u003c \"b\""}"#);
        assert_eq!(status_text(&Status::new(Code::Internal, ""), Escapes::Required), br#"{"code":13}"#);
    }
}
