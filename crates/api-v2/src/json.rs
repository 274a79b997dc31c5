//! Answers of the v2 API as Go writes JSON: the order of the fields, what is left out, and what is escaped.

pub(super) use quorate_api_core::v2_accounts::json::{list, object, string};

use bytes::Bytes;
use quorate_go_compat::json::Escapes;
use quorate_go_compat::time_text;
use quorate_net::memory::ConnectionHandle;
use quorate_net::scheduler::{self, LARGE_BYTES};
use quorate_store::v2::{Event, Fault, Image, KEYS};
use std::io::Write as _;

/// The largest answer to a read.
pub(super) const READ_BYTES_MAX: usize = 384 << 20;

/// The work of encoding one byte of JSON. One unit is the time to encode one byte of a v3 reply.
const ENCODE_WORK_PER_BYTE: u64 = 4;

/// A string as etcd 3.4 writes it.
fn put_string(out: &mut Vec<u8>, text: &[u8]) {
    quorate_go_compat::json::put_string(out, text, Escapes::OldGo);
}

/// Removes the tree's internal prefix from a path.
fn client_path(path: &[u8]) -> &[u8] {
    path.strip_prefix(KEYS).unwrap_or(path)
}

/// Estimates the encoded size of a node, without its children and without escapes.
fn estimated_bytes(image: &Image) -> usize {
    image.path.len() + image.value.as_ref().map_or(0, Bytes::len) + 192
}

fn put_image(out: &mut Vec<u8>, image: &Image) {
    out.push(b'{');
    let start = out.len();
    let field = |out: &mut Vec<u8>, name: &str| {
        if out.len() > start {
            out.push(b',');
        }
        for part in [&b"\""[..], name.as_bytes(), b"\":"] {
            out.extend_from_slice(part);
        }
    };
    let key = client_path(&image.path);
    if !key.is_empty() {
        field(out, "key");
        put_string(out, key);
    }
    if let Some(value) = &image.value {
        field(out, "value");
        put_string(out, value);
    }
    if image.dir {
        field(out, "dir");
        out.extend_from_slice(b"true");
    }
    if let Some(expiration_ns) = image.expiration_ns {
        field(out, "expiration");
        let _ = write!(out, "\"{}\"", time_text(expiration_ns));
    }
    if image.ttl_s != 0 {
        field(out, "ttl");
        let _ = write!(out, "{}", image.ttl_s);
    }
    if !image.children.is_empty() {
        field(out, "nodes");
        for (position, child) in image.children.iter().enumerate() {
            out.push(if position == 0 { b'[' } else { b',' });
            put_image(out, child);
        }
        out.push(b']');
    }
    for (name, index) in [("modifiedIndex", image.modified_index), ("createdIndex", image.created_index)] {
        if index != 0 {
            field(out, name);
            let _ = write!(out, "{index}");
        }
    }
    out.push(b'}');
}

/// Encodes an event, followed by a newline. `with_nodes` is false if the client wants no nodes.
fn event(event: &Event, with_nodes: bool) -> Vec<u8> {
    let mut out =
        Vec::with_capacity(estimated_bytes(&event.node) + event.prev_node.as_ref().map_or(0, estimated_bytes));
    for part in [&b"{\"action\":\""[..], event.action.name().as_bytes(), b"\""] {
        out.extend_from_slice(part);
    }
    if with_nodes {
        out.extend_from_slice(b",\"node\":");
        put_image(&mut out, &event.node);
        if let Some(prev_node) = &event.prev_node {
            out.extend_from_slice(b",\"prevNode\":");
            put_image(&mut out, prev_node);
        }
    }
    out.extend_from_slice(b"}\n");
    out
}

/// Encodes an event like [`event`]. For a large event, it first waits until the thread's scheduler picks the connection, because
/// many watchers may encode the same event.
pub(super) async fn event_when_scheduled(event: &Event, with_nodes: bool, connection: &ConnectionHandle) -> Vec<u8> {
    if (estimated_bytes(&event.node) + event.prev_node.as_ref().map_or(0, estimated_bytes)) as u64
        >= LARGE_BYTES / ENCODE_WORK_PER_BYTE
    {
        scheduler::acquire_slot(connection).await;
    }
    let text = self::event(event, with_nodes);
    charge_work(&text);
    text
}

/// Reports the work of encoding a large response to the thread's scheduler.
pub(super) fn charge_work(text: &[u8]) {
    let work = ENCODE_WORK_PER_BYTE * text.len() as u64;
    if work >= LARGE_BYTES {
        scheduler::record_work(work);
    }
}

/// Returns an upper bound on the encoded size of a node and its descendants. An escape takes up to six bytes.
fn bytes_max(image: &Image) -> usize {
    let escapes =
        |text: &[u8]| text.iter().filter(|byte| !matches!(byte, b' '..=b'~') || b"\"\\<>&".contains(byte)).count();
    let own = estimated_bytes(image) + 5 * (escapes(&image.path) + image.value.as_deref().map_or(0, escapes));
    own + image.children.iter().map(bytes_max).sum::<usize>()
}

/// The bytes of a node and of all below it, if nothing is escaped.
fn plain_bytes(image: &Image) -> usize {
    estimated_bytes(image) + image.children.iter().map(plain_bytes).sum::<usize>()
}

/// Returns whether the response to a read is small enough to be built in memory.
pub(super) fn fits(image: &Image) -> bool {
    let plain = plain_bytes(image);
    6 * plain <= READ_BYTES_MAX || plain <= READ_BYTES_MAX && bytes_max(image) <= READ_BYTES_MAX
}

/// The answer to a read.
pub(super) fn read(image: &Image) -> Vec<u8> {
    let mut out = Vec::with_capacity(estimated_bytes(image));
    out.extend_from_slice(b"{\"action\":\"get\",\"node\":");
    put_image(&mut out, image);
    out.extend_from_slice(b"}\n");
    out
}

/// Encodes an error, followed by a newline.
pub(super) fn failure(code: u16, text: &str, cause: &[u8], index: u64) -> Vec<u8> {
    let mut out = format!("{{\"errorCode\":{code},\"message\":").into_bytes();
    put_string(&mut out, text.as_bytes());
    if !cause.is_empty() {
        out.extend_from_slice(b",\"cause\":");
        put_string(&mut out, cause);
    }
    let _ = writeln!(out, ",\"index\":{index}}}");
    out
}

/// A fault's cause as clients see it.
pub(super) fn cause(fault: &Fault) -> &[u8] {
    client_path(&fault.cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_escaped_as_go_does() {
        let mut out = Vec::new();
        put_string(&mut out, b"\xff<&>\xe2\x80\xa8\"\\\x00\x08\t\x7f\xc3\xa9");
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "\"\\ufffd\\u003c\\u0026\\u003e\\u2028\\\"\\\\\\u0000\\u0008\\t\u{7f}\u{e9}\""
        );
    }

    #[test]
    fn times_lose_their_last_zeros() {
        assert_eq!(time_text(0), "1970-01-01T00:00:00Z");
        assert_eq!(time_text(951_782_400_120_000_000), "2000-02-29T00:00:00.12Z");
        assert_eq!(time_text(1_795_285_516_159_408_010), "2026-11-21T18:25:16.15940801Z");
        assert_eq!(time_text(-1), "1969-12-31T23:59:59.999999999Z");
    }

    #[test]
    fn what_is_zero_is_left_out() {
        let root = Image { path: KEYS.into(), dir: true, ..Image::default() };
        assert_eq!(read(&root), b"{\"action\":\"get\",\"node\":{\"dir\":true}}\n");
        assert_eq!(
            failure(100, "Key not found", b"/a", 3),
            b"{\"errorCode\":100,\"message\":\"Key not found\",\"cause\":\"/a\",\"index\":3}\n"
        );
    }
}
