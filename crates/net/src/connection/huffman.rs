//! Reads HPACK's Huffman code (RFC 7541, appendix B). The HTTP/2 library keeps its own decoder private.
//!
//! The code is canonical: the codes of one length are consecutive numbers in the order of their bytes, so the lengths define it.

use std::sync::LazyLock;

/// The length of each byte's code, in bits.
const LENGTHS: [u8; 256] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28,
    28, 28, 28, 6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12,
    10, 13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6, 15, 5, 6,
    5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28, 20, 22, 20, 20, 22, 22,
    22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24, 22, 21, 20,
    22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28,
    27, 27, 27, 20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28,
    27, 27, 27, 27, 27, 26,
];

const LENGTH_MAX: usize = 30;

/// The bytes of each length, ascending.
static BYTES_BY_LENGTH: LazyLock<[Vec<u8>; LENGTH_MAX + 1]> = LazyLock::new(|| {
    std::array::from_fn(|length| {
        (0..=u8::MAX).filter(|&byte| usize::from(LENGTHS[usize::from(byte)]) == length).collect()
    })
});

/// Decodes a string. Returns `None` if it is malformed.
pub(super) fn decode(coded: &[u8]) -> Option<Vec<u8>> {
    let bytes_by_length = &*BYTES_BY_LENGTH;
    let mut text = Vec::new();

    // `code` has the bits read so far, and `first` is the lowest code of that length.
    let (mut code, mut first, mut length) = (0, 0, 0);
    for bit in coded.iter().flat_map(|byte| (0..8).rev().map(move |shift| usize::from(byte >> shift & 1))) {
        (code, length) = (code << 1 | bit, length + 1);
        let bytes = bytes_by_length.get(length)?;
        if let Some(&byte) = bytes.get(code - first) {
            text.push(byte);
            (code, first, length) = (0, 0, 0);
        } else {
            first = (first + bytes.len()) << 1;
        }
    }

    let is_padding = length < 8 && code == (1 << length) - 1;
    is_padding.then_some(text)
}

/// Encodes a string of `count` times the digit 0. No string of that length has a shorter code.
pub(super) fn zeros(count: usize) -> Vec<u8> {
    let bits = count * usize::from(LENGTHS[usize::from(b'0')]);
    let mut coded = vec![0; bits.div_ceil(8)];
    if let Some(last) = coded.last_mut() {
        *last = (1 << (bits.next_multiple_of(8) - bits)) - 1;
    }
    coded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_read() {
        assert_eq!(decode(&[0x9d, 0x29, 0xae, 0xe3, 0x0c, 0x0f]).unwrap(), b"http://a");
        assert_eq!(decode(&[0xff, 0xff, 0xfb, 0xbf]).unwrap(), [255]);
        for count in 0..20 {
            assert_eq!(decode(&zeros(count)).unwrap(), b"0".repeat(count));
        }
    }

    #[test]
    fn wrong_padding_and_the_end_mark_are_malformed() {
        for coded in [&[0x00][..], &[0x07, 0xff], &[0xff; 4], &[0xff; 9]] {
            assert_eq!(decode(coded), None, "{coded:?}");
        }
    }
}
