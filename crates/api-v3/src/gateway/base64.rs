//! Bytes in JSON: base64 of either alphabet, padded or not, with line ends anywhere.

use ::base64::Engine;
use ::base64::alphabet::{Alphabet, STANDARD, URL_SAFE};
use ::base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use memchr::memchr2;

static STANDARD_PADDED: GeneralPurpose = engine(&STANDARD, DecodePaddingMode::RequireCanonical);
static STANDARD_BARE: GeneralPurpose = engine(&STANDARD, DecodePaddingMode::RequireNone);
static URL_PADDED: GeneralPurpose = engine(&URL_SAFE, DecodePaddingMode::RequireCanonical);
static URL_BARE: GeneralPurpose = engine(&URL_SAFE, DecodePaddingMode::RequireNone);

const fn engine(alphabet: &Alphabet, padding: DecodePaddingMode) -> GeneralPurpose {
    let config = GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true).with_decode_padding_mode(padding);
    GeneralPurpose::new(alphabet, config)
}

/// Appends what `text` stands for. `None`: it is no base64; `out` may have grown.
pub(super) fn decode(text: &[u8], out: &mut Vec<u8>) -> Option<()> {
    // MIME encoders wrap their lines, and etcd 3.4 and 3.5 accept that at any length.
    if memchr2(b'\r', b'\n', text).is_some() {
        let digits: Vec<u8> = text.iter().copied().filter(|byte| !matches!(byte, b'\r' | b'\n')).collect();
        return decode(&digits, out);
    }

    let engine = match (memchr2(b'-', b'_', text).is_some(), text.len().is_multiple_of(4)) {
        (false, true) => &STANDARD_PADDED,
        (false, false) => &STANDARD_BARE,
        (true, true) => &URL_PADDED,
        (true, false) => &URL_BARE,
    };
    engine.decode_vec(text, out).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(text: &str) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        decode(text.as_bytes(), &mut out).map(|()| out)
    }

    #[test]
    fn either_alphabet_padded_or_not() {
        for (text, bytes) in [
            ("", &b""[..]),
            ("Zg==", b"f"),
            ("Zg", b"f"),
            ("Zm8=", b"fo"),
            ("Zm8", b"fo"),
            ("Zm9v", b"foo"),
            ("Zm9vYg", b"foob"),
            ("-_-_", b"\xfb\xff\xbf"),
            ("+/+/", b"\xfb\xff\xbf"),
            ("_w", b"\xff"),
            ("Zh==", b"f"),
            ("Zg==\n", b"f"),
            ("Zm9v\r\nYg==\r\n\n", b"foob"),
            ("Zm\r9\nv\n\n", b"foo"),
        ] {
            assert_eq!(decoded(text).as_deref(), Some(bytes), "{text:?}");
        }
    }

    #[test]
    fn what_go_refuses_is_refused() {
        for text in [
            "!",
            "Z",
            "Zm9v=",
            "Zg=",
            "Zm9vZ",
            "====",
            "=",
            "Zg==Zg==",
            "Zm=v",
            "+_+_",
            "Z===",
            "Zm8=\u{e4}",
            "Zm9v====",
        ] {
            assert_eq!(decoded(text), None, "{text:?}");
        }
    }

    #[test]
    fn what_is_encoded_is_decoded() {
        for length in 0..50u8 {
            let bytes: Vec<u8> = (0..length).map(|at| at.wrapping_mul(97).wrapping_add(length)).collect();
            let mut text = Vec::new();
            text.extend(STANDARD_PADDED.encode(&bytes).bytes());
            assert_eq!(text.len() % 4, 0);
            assert_eq!(decoded(std::str::from_utf8(&text).unwrap()), Some(bytes));
        }
    }
}
