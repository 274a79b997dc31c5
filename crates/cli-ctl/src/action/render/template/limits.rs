//! Bounds the work, the memory and the stack of a template, so that a mistake in it ends in an error.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use minijinja::Error;
use minijinja::machinery::{Span, Token};
use minijinja::value::{Value, ValueKind};

use super::values::invalid;

/// The most bytes of the output, and of one value.
const BYTES_MAX: usize = 128 << 20;
/// The fuel for one call of a filter, which is enough for 64 MiB of JSON. A unit pays for 64 bytes.
pub(super) const FILTER_FUEL: u64 = 8 * BYTES_MAX as u64 / 64;
/// The fuel for a whole rendering. The engine charges for copied bytes, so a text that grows in a loop needs very much of it.
pub(super) const FUEL: u64 = 20_000_000 * ROUND_FUEL;
/// The additional fuel for a round of a loop or a call of a macro. Without it, a runaway loop would last for minutes.
pub(super) const ROUND_FUEL: u64 = 250;
/// A filter's own fuel counts this many times, because sorting and formatting take much longer than copying.
pub(super) const FILTER_FUEL_WEIGHT: u64 = 16;
/// The fuel for an item that a filter such as `select` visits. The engine charges as little as for copying it.
pub(super) const ITEM_FUEL: u64 = 32;
/// The fuel for parsing a byte of JSON.
pub(super) const JSON_BYTE_FUEL: u64 = 4;
/// The fuel for a key that `instances` reads, beside its JSON.
pub(super) const INSTANCE_FUEL: u64 = 1_000;
/// The most bytes of a template. Compiling it can take a hundred times its size.
const SOURCE_BYTES_MAX: usize = 4 << 20;
/// The memory of an item of a list or map, beside its text.
const ITEM_BYTES: usize = 32;
/// The deepest nesting of lists and maps. It is above that of the JSON parser.
const DEPTH_MAX: usize = 200;
/// The most operators, filters and subscripts in a row. The compiler recurses for each.
const CHAIN_MAX: usize = 500;

/// Counts the bytes that a template writes.
#[derive(Default)]
pub(super) struct Written(AtomicUsize);

impl Written {
    pub(super) fn add(&self, bytes: usize) -> Result<(), Error> {
        if self.0.fetch_add(bytes, Relaxed) + bytes > BYTES_MAX { Err(too_large("the output")) } else { Ok(()) }
    }
}

fn too_large(what: &str) -> Error {
    invalid(format!("{what} has more than {} MiB", BYTES_MAX >> 20))
}

/// Fails if a text, or a list without the contents of its items, is too large.
pub(super) fn ensure_short(value: &Value) -> Result<(), Error> {
    let bytes = value.as_str().map_or_else(|| value.len().unwrap_or(0).saturating_mul(ITEM_BYTES), str::len);
    if bytes > BYTES_MAX { Err(too_large("a value")) } else { Ok(()) }
}

/// Fails if a value with all that it holds is too large or too deep.
pub(super) fn ensure_small(value: &Value) -> Result<(), Error> {
    bytes_after(value, 0, BYTES_MAX).map(drop)
}

fn bytes_after(value: &Value, depth: usize, bytes: usize) -> Result<usize, Error> {
    if depth > DEPTH_MAX {
        return Err(invalid(format!("a value is nested more than {DEPTH_MAX} deep")));
    }
    let own_bytes = ITEM_BYTES + value.as_str().map_or(0, str::len);
    let bytes = bytes.checked_sub(own_bytes).ok_or_else(|| too_large("a value"))?;

    let mut items = value.as_object().and_then(|object| object.try_iter()).into_iter().flatten();
    items.try_fold(bytes, |bytes, item| {
        let item = if value.kind() == ValueKind::Map { value.get_item(&item).unwrap_or_default() } else { item };
        bytes_after(&item, depth + 1, bytes)
    })
}

/// Fails if a template is too large to compile.
pub(super) fn ensure_short_source(source: &str) -> Result<(), Error> {
    if source.len() > SOURCE_BYTES_MAX {
        return Err(invalid(format!("the template has more than {} MiB", SOURCE_BYTES_MAX >> 20)));
    }
    Ok(())
}

/// Fails if an expression has too many links.
pub(super) fn ensure_short_chains(tokens: &[(Token<'_>, Span)]) -> Result<(), Error> {
    // These are the links so far of the expression in each open bracket, and of the one around them.
    let (mut outer, mut links) = (Vec::new(), 0);
    for (token, span) in tokens {
        match token {
            Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => outer.push(std::mem::take(&mut links) + 1),
            Token::ParenClose | Token::BracketClose | Token::BraceClose => links = outer.pop().unwrap_or(0),
            Token::Comma | Token::VariableStart | Token::BlockStart => links = 0,
            Token::Str(_) | Token::String(_) | Token::Int(_) => {}
            Token::Ident(name) if !matches!(*name, "and" | "or" | "if" | "is" | "in") => {}
            _ => links += 1,
        }
        if links > CHAIN_MAX {
            let line = span.start_line;
            return Err(invalid(format!("an expression in line {line} has more than {CHAIN_MAX} operators in a row")));
        }
    }
    Ok(())
}
