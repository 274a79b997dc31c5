//! Replaces an `:authority` that the HTTP/2 library would refuse. gRPC clients send URLs, lists of addresses and paths of sockets
//! there, and gRPC-Go takes them all.
//!
//! Invariant: a replaced field keeps its size in HPACK's dynamic table, so that both sides evict the same entries.

use super::frames::{END_HEADERS, Head, PADDED, PRIORITY};
use super::huffman;
use http::uri::Authority;
use std::ops::Range;

const NAME: &[u8] = b":authority";
/// Indexes of HPACK's static table. The name `user-agent` is as long as `:authority`.
const AUTHORITY: usize = 1;
const USER_AGENT: u8 = 58;
const FIRST_DYNAMIC: usize = 62;

/// The reference to the static table's whole first entry.
const EMPTY_AUTHORITY: u8 = 0x81;
/// In a field's first byte: the field enters the dynamic table.
const ADDED_TO_TABLE: u8 = 0x40;
/// In a string's first byte.
const HUFFMAN: u8 = 0x80;

/// Follows the header blocks of one connection.
#[derive(Default)]
pub(super) struct AuthorityRewriter {
    /// A bit for each entry of the dynamic table, the newest lowest: whether its name is `:authority`. 128 entries fill the table.
    in_table: u128,
}

/// The position of a string literal in a header block.
struct StringLiteral {
    /// The string with its length prefix.
    whole: Range<usize>,
    content: Range<usize>,
    is_huffman: bool,
}

/// A range of a header block and its new content, which is never longer.
struct Replacement {
    range: Range<usize>,
    bytes: Vec<u8>,
}

impl AuthorityRewriter {
    /// Rewrites the payload of a HEADERS frame in place, and returns its new length.
    pub(super) fn rewrite(&mut self, head: Head, content: &mut [u8]) -> usize {
        let padding = if head.has(PADDED) { content.first().map_or(0, |&padding| usize::from(padding)) } else { 0 };
        let start = usize::from(head.has(PADDED)) + if head.has(PRIORITY) { 5 } else { 0 };
        let mut reader = Reader { block: &content[..content.len().saturating_sub(padding)], at: start };

        let mut replacement = None;
        let is_whole = std::iter::from_fn(|| reader.has_more().then(|| self.read_field(&mut reader, &mut replacement)))
            .all(|field| field.is_some());
        if !is_whole || !head.has(END_HEADERS) {
            // The dynamic table may get entries that this module has not seen, so its record of the table is void.
            self.in_table = 0;
        }

        let Some(Replacement { range, bytes }) = replacement else { return content.len() };
        let end = range.start + bytes.len();
        // No text has a shorter code than as many zeros, and an empty field takes at least two bytes.
        assert!(end <= range.end, "a replacement does not overwrite the next header field");
        content[range.start..end].copy_from_slice(&bytes);
        content.copy_within(range.end.., end);
        content.len() - (range.end - end)
    }

    /// Reads one representation; `None` if it is cut off or malformed.
    fn read_field(&mut self, reader: &mut Reader<'_>, replacement: &mut Option<Replacement>) -> Option<()> {
        let start = reader.at;
        let (name, is_added) = match reader.block[start] {
            EMPTY_AUTHORITY => {
                reader.at += 1;
                replacement.get_or_insert(Replacement { range: start..reader.at, bytes: Vec::new() });
                return Some(());
            }
            // A reference to a whole field, or a new size of the table.
            0x80.. => return reader.integer(7).map(drop),
            0x20..0x40 => return reader.integer(5).map(drop),
            ADDED_TO_TABLE.. => (reader.integer(6)?, true),
            _ => (reader.integer(4)?, false),
        };
        let is_authority = match name {
            0 => {
                let name = reader.text()?;
                name.content.len() <= NAME.len() && reader.decoded(&name)? == NAME
            }
            FIRST_DYNAMIC.. => u32::try_from(name - FIRST_DYNAMIC)
                .ok()
                .and_then(|age| self.in_table.checked_shr(age))
                .is_some_and(|bits| bits & 1 == 1),
            _ => name == AUTHORITY,
        };
        let value = reader.text()?;

        let mut stays_authority = is_authority;
        if is_authority && replacement.is_none() {
            let text = reader.decoded(&value)?;
            if text.is_empty() {
                // No valid authority is empty. So the field becomes a `user-agent`, or is removed if it does not enter the
                // table.
                let bytes = if is_added { vec![ADDED_TO_TABLE | USER_AGENT, 0] } else { Vec::new() };
                *replacement = Some(Replacement { range: start..reader.at, bytes });
                stays_authority = false;
            } else if Authority::try_from(&text[..]).is_err() {
                *replacement = Some(Replacement { bytes: zeros(text.len(), value.is_huffman), range: value.whole });
            }
        }
        if is_added {
            self.in_table = self.in_table << 1 | u128::from(stays_authority);
        }
        Some(())
    }
}

/// Encodes an HPACK string of `count` times the digit 0, which is a valid authority.
fn zeros(count: usize, is_huffman: bool) -> Vec<u8> {
    let (flag, content) = if is_huffman { (HUFFMAN, huffman::zeros(count)) } else { (0, vec![b'0'; count]) };

    let mut string = vec![flag | content.len().min(0x7f) as u8];
    if let Some(mut rest) = content.len().checked_sub(0x7f) {
        while rest >= 0x80 {
            string.push(0x80 | (rest & 0x7f) as u8);
            rest >>= 7;
        }
        string.push(rest as u8);
    }
    string.extend(content);
    string
}

/// Reads HPACK's primitives.
struct Reader<'a> {
    block: &'a [u8],
    at: usize,
}

impl Reader<'_> {
    fn has_more(&self) -> bool {
        self.at < self.block.len()
    }

    fn byte(&mut self) -> Option<u8> {
        self.at += 1;
        self.block.get(self.at - 1).copied()
    }

    /// Reads an integer with a prefix of `prefix_bits` bits.
    fn integer(&mut self, prefix_bits: u32) -> Option<usize> {
        let largest = (1 << prefix_bits) - 1;
        let mut value = usize::from(self.byte()?) & largest;
        if value < largest {
            return Some(value);
        }

        for shift in [0, 7, 14, 21] {
            let byte = self.byte()?;
            value += usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
        }
        None
    }

    fn text(&mut self) -> Option<StringLiteral> {
        let start = self.at;
        let length = self.integer(7)?;
        let content = self.at..self.at + length;
        self.at = content.end;
        (self.at <= self.block.len()).then(|| StringLiteral {
            whole: start..self.at,
            content,
            is_huffman: self.block[start] & HUFFMAN != 0,
        })
    }

    fn decoded(&self, text: &StringLiteral) -> Option<std::borrow::Cow<'_, [u8]>> {
        let content = &self.block[text.content.clone()];
        if text.is_huffman { huffman::decode(content).map(Into::into) } else { Some(content.into()) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::frames::HEADERS;
    use super::*;

    fn mended(authorities: &mut AuthorityRewriter, flags: u8, mut content: Vec<u8>) -> Vec<u8> {
        let length = authorities.rewrite(Head { length: content.len(), kind: HEADERS, flags, stream: 1 }, &mut content);
        content.truncate(length);
        content
    }

    fn first(content: Vec<u8>) -> Vec<u8> {
        mended(&mut AuthorityRewriter::default(), END_HEADERS, content)
    }

    /// A field whose name is given as `name`, between others.
    fn block(name: &[u8], value: &[u8]) -> Vec<u8> {
        [&[0x83][..], name, &[value.len() as u8], value, &[0x82, 0x0f, 3, 2, b'x', b'y']].concat()
    }

    #[test]
    fn an_invalid_authority_becomes_a_valid_one_of_its_length() {
        for name in [&[0x41][..], &[0x01], &[0x11], b"\x40\x0a:authority", b"\x00\x0a:authority"] {
            for invalid in
                ["http://a:1", "#initially=[a:1]", "a:1,b:2", "run%2Fetcd.sock", "/run/etcd.sock", "b\u{fc}ro"]
            {
                let zeros = b"0".repeat(invalid.len());
                assert_eq!(first(block(name, invalid.as_bytes())), block(name, &zeros), "{invalid}");
            }
            for valid in ["localhost", "127.0.0.1:2379", "[::1]:2379"] {
                assert_eq!(first(block(name, valid.as_bytes())), block(name, valid.as_bytes()));
            }
        }
    }

    #[test]
    fn a_coded_authority_shrinks_and_the_padding_follows() {
        let framed = |value: &[u8]| [&[2, 0, 0, 0, 0, 0, 0x41], value, &[0x83, 0, 0]].concat();
        let url = framed(&[0x86, 0x9d, 0x29, 0xae, 0xe3, 0x0c, 0x0f]);
        assert_eq!(mended(&mut AuthorityRewriter::default(), PADDED | PRIORITY, url), framed(&[0x85, 0, 0, 0, 0, 0]));
    }

    #[test]
    fn long_strings_have_their_lengths() {
        for count in [126, 127, 128, 254, 255, 10_000] {
            for is_huffman in [false, true] {
                let string = zeros(count, is_huffman);
                let mut reader = Reader { block: &string, at: 0 };
                let text = reader.text().unwrap();
                assert_eq!((reader.decoded(&text).unwrap().len(), reader.has_more()), (count, false));
            }
        }
    }

    #[test]
    fn a_name_from_the_dynamic_table_is_recognized() {
        let mut authorities = AuthorityRewriter::default();
        mended(&mut authorities, END_HEADERS, [block(&[0x41], b"a"), block(b"\x40\x01k", b"v")].concat());

        // The authority is the second newest entry.
        assert_eq!(mended(&mut authorities, END_HEADERS, block(&[0x0f, 47], b"a/")), block(&[0x0f, 47], b"a/"));
        assert_eq!(mended(&mut authorities, END_HEADERS, block(&[0x0f, 48], b"a/")), block(&[0x0f, 48], b"00"));

        mended(&mut authorities, 0, vec![0x83]);
        assert_eq!(mended(&mut authorities, END_HEADERS, block(&[0x0f, 48], b"a/")), block(&[0x0f, 48], b"a/"));
    }

    #[test]
    fn an_empty_authority_goes() {
        assert_eq!(first(vec![0x83, 0x01, 0, 0x82]), [0x83, 0x82]);
        assert_eq!(first(vec![0x83, 0x81, 0x82]), [0x83, 0x82]);
        assert_eq!(first(vec![0x83, 0x41, 0]), [0x83, 0x7a, 0]);
    }

    #[test]
    fn broken_blocks_are_left_alone() {
        for block in [
            &[0x41][..],
            &[0x41, 0x7f],
            &[0x41, 0x7f, 0xff, 0xff, 0xff, 0xff, 0xff],
            &[0x41, 5, b'/'],
            &[0xff; 9],
            &[0x40],
            &[],
        ] {
            for flags in [0, PADDED, PADDED | PRIORITY] {
                assert_eq!(mended(&mut AuthorityRewriter::default(), flags, block.to_vec()), block);
            }
        }
    }
}
