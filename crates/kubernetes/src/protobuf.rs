//! Reads single fields of a protobuf message. A derived decoder would recurse without a limit into the groups of a client's value.

use prost::encoding::{WireType, decode_key, decode_varint};

/// An encoded message. It ends at its first malformed field.
#[derive(Clone, Copy)]
pub(crate) struct Message<'a>(pub(crate) &'a [u8]);

impl<'a> Message<'a> {
    /// Returns the contents of all fields with this number.
    pub(crate) fn all(mut self, number: u32) -> impl Iterator<Item = &'a [u8]> {
        let fields = std::iter::from_fn(move || next_field(&mut self.0));
        fields.filter_map(move |(found, content)| (found == number).then_some(content))
    }

    /// Returns a nested message, which is empty if it is missing.
    pub(crate) fn message(self, number: u32) -> Self {
        Self(self.all(number).last().unwrap_or_default())
    }

    pub(crate) fn text(self, number: u32) -> String {
        String::from_utf8_lossy(self.all(number).last().unwrap_or_default()).into_owned()
    }

    pub(crate) fn number(self, number: u32) -> u64 {
        self.all(number).last().and_then(|mut content| decode_varint(&mut content).ok()).unwrap_or(0)
    }
}

fn next_field<'a>(rest: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (number, wire_type) = decode_key(rest).ok()?;
    let length = match wire_type {
        WireType::Varint => rest.iter().position(|&byte| byte < 0x80)? + 1,
        WireType::LengthDelimited => usize::try_from(decode_varint(rest).ok()?).ok()?,
        // Kubernetes' messages have no other kinds of fields.
        _ => return None,
    };
    Some((number, rest.split_off(..length)?))
}
