//! Encodes the response header and single protobuf fields, for replies that are written without building a message
//! first.

use bytes::Bytes;
use prost::encoding::{encode_varint, encoded_len_varint, message};
use quorate_net::grpc::request::{FRAME_HEAD_BYTES, put_frame_head};
use quorate_proto::etcdserverpb::ResponseHeader;

/// Field number of the header, which is the first field of every response.
const HEADER: u32 = 1;

/// Returns the number of bytes that [`put_number`] appends.
pub(super) fn number_bytes(value: i64) -> usize {
    if value == 0 { 0 } else { 1 + encoded_len_varint(value as u64) }
}

/// Appends a varint field (a number or a flag). Protobuf omits a field whose value is zero.
pub(super) fn put_number(out: &mut Vec<u8>, tag: u8, value: i64) {
    if value != 0 {
        out.push(tag);
        encode_varint(value as u64, out);
    }
}

/// Returns the encoded size of a string or message field with `length` bytes of content.
pub(super) fn delimited_bytes(length: usize) -> usize {
    1 + encoded_len_varint(length as u64) + length
}

/// Appends the tag and the length of a string or message field. The caller appends the `length` bytes of content.
pub(super) fn begin_delimited(out: &mut Vec<u8>, tag: u8, length: usize) {
    out.push(tag);
    encode_varint(length as u64, out);
}

/// Returns the encoded size of the header field.
pub(crate) fn header_bytes(header: &ResponseHeader) -> usize {
    message::encoded_len(HEADER, header)
}

/// Appends the header field.
pub(crate) fn put_header(out: &mut Vec<u8>, header: &ResponseHeader) {
    message::encode(HEADER, header, out);
}

/// Returns a buffer that holds the gRPC frame head and the response header, and has room for `rest_bytes` and
/// `spare_bytes` more. The caller must append exactly `rest_bytes`.
pub(crate) fn begin_framed(header: &ResponseHeader, rest_bytes: usize, spare_bytes: usize) -> Vec<u8> {
    let length = header_bytes(header) + rest_bytes;
    let mut out = Vec::with_capacity(FRAME_HEAD_BYTES + length + spare_bytes);
    put_frame_head(&mut out, length);
    put_header(&mut out, header);
    out
}

/// Returns a framed response that contains only the header.
pub(crate) fn header_only(header: &ResponseHeader) -> Bytes {
    Bytes::from(begin_framed(header, 0, 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_net::grpc::request::framed;
    use quorate_proto::etcdserverpb::PutResponse;

    #[test]
    fn the_header_is_what_the_generated_code_writes() {
        for header in [
            ResponseHeader::default(),
            ResponseHeader {
                cluster_id: u64::MAX,
                member_id: u64::MAX,
                revision: -1,
                raft_term: u64::MAX,
                leader_id: 0,
            },
            ResponseHeader { cluster_id: 0, member_id: 127, revision: 128, raft_term: 2, leader_id: 0 },
        ] {
            let bytes = header_only(&header);
            assert_eq!(bytes, framed(&PutResponse { header: Some(header), prev_kv: None }));
            assert_eq!(bytes.len(), FRAME_HEAD_BYTES + header_bytes(&header));
        }
    }
}
