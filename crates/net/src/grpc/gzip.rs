//! Decompresses gzip messages. gzip is the only compression that etcd's server supports.
//!
//! The size limit is enforced during decompression, so a decompression bomb is stopped as soon as it exceeds the limit.

use crate::grpc::status::{Code, Status};
use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use std::io::{ErrorKind, Read};

/// The name in `grpc-encoding`.
pub(super) const NAME: &str = "gzip";

/// Decompresses a message. Fails if the result is longer than `bytes_max`.
pub(super) fn decompress(message: &[u8], bytes_max: usize) -> Result<Bytes, Status> {
    let failed = |text: String| Status::new(Code::Internal, text);
    if message.is_empty() {
        return Err(failed("grpc: failed to decompress the message: EOF".to_owned()));
    }
    if !message.starts_with(&[0x1f, 0x8b]) {
        return Err(failed("grpc: failed to decompress the message: gzip: invalid header".to_owned()));
    }

    // A message ends with the length of its content.
    let stated = message.last_chunk().map_or(0, |&length| u32::from_le_bytes(length) as usize);
    let mut out = Vec::with_capacity(stated.min(bytes_max));
    // Read one extra byte to distinguish a message exactly at the limit from a longer one.
    let read = MultiGzDecoder::new(message).take(bytes_max as u64 + 1).read_to_end(&mut out);
    if out.len() > bytes_max {
        return Err(Status::new(
            Code::ResourceExhausted,
            format!("grpc: received message after decompression larger than max {bytes_max}"),
        ));
    }

    match read {
        Ok(_) if out.len() == out.capacity() => Ok(out.into()),
        // The budget counts only the length, and an allocator may keep what a buffer is shrunk by.
        Ok(_) => Ok(Bytes::copy_from_slice(&out)),
        Err(error) => {
            let cause = match error.kind() {
                ErrorKind::UnexpectedEof => "unexpected EOF",
                ErrorKind::InvalidInput if error.to_string().contains("header") => "gzip: invalid header",
                ErrorKind::InvalidInput if error.to_string().contains("checksum") => "gzip: invalid checksum",
                _ => "flate: corrupt input",
            };
            Err(failed(format!("grpc: failed to read decompressed data: {cause}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flate2::Compression;
    use flate2::write::GzEncoder;
    use std::io::Write;

    fn packed(message: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(message).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn a_message_unpacks_to_what_was_packed() {
        for message in [&b""[..], b"abc", &[7; 1000]] {
            assert_eq!(decompress(&packed(message), 1000).unwrap(), message);
        }
    }

    #[test]
    fn a_bomb_costs_its_bound() {
        let bomb = packed(&vec![0; 50_000_000]);
        assert!(bomb.len() < 100_000);
        let refused = decompress(&bomb, 1000).unwrap_err();
        assert_eq!(refused.code, Code::ResourceExhausted);
        assert_eq!(refused.message, "grpc: received message after decompression larger than max 1000");
    }

    #[test]
    fn broken_messages_are_refused() {
        let whole = packed(b"some words that are packed");
        for cut in 0..whole.len() {
            assert_eq!(decompress(&whole[..cut], 1000).unwrap_err().code, Code::Internal, "cut at {cut}");
        }
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 0x55;
            // The decoder does not verify bytes 3 to 9 of the header (flags, time and operating system).
            if let Ok(message) = decompress(&changed, 1000) {
                assert!((3..10).contains(&at) && message == "some words that are packed", "changed at {at}");
            }
        }
    }
}
