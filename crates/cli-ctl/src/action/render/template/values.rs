//! The rules for values in a template. Every value is a string, and is converted when it is used with a number or a
//! boolean.
//!
//! No error quotes a value, since it may be a secret.

use std::fmt;
use std::sync::Arc;

use minijinja::value::{Object, ObjectRepr, Value, ValueKind};
use minijinja::{Error, ErrorKind, State};

/// A value that is not UTF-8. Only `b64encode` can use it.
#[derive(Debug)]
pub(super) struct Binary {
    name: String,
    pub(super) bytes: Vec<u8>,
}

impl Object for Binary {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }
}

/// A boolean or null inside a list or map that is written as text. Unlike a string, it gets no quotes there.
#[derive(Debug)]
struct Literal(&'static str);

impl Object for Literal {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn render(self: &Arc<Self>, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.0)
    }
}

/// The use that an operator or a test makes of its operands.
#[derive(Clone, Copy, Debug)]
pub(super) enum OperandUse {
    Equality,
    Order,
    Membership,
    Sum,
    Product,
    Number,
    Truth,
    Part,
    Text,
    Concatenation,
}

impl OperandUse {
    /// Converts operands so that the engine's own operation gives the right result.
    pub(super) fn prepare(self, state: &mut State<'_, '_>, mut operands: Vec<Value>) -> Result<Vec<Value>, Error> {
        match self {
            Self::Text | Self::Concatenation => operands.iter().try_for_each(|value| ensure_usable(state, value))?,
            // Like `if`, these tests may ask about a missing value.
            Self::Truth => {}
            _ => operands.iter().try_for_each(|value| ensure_present(state, value))?,
        }

        // The template's own texts are marked as safe, and meant as texts.
        let is_numeral = |value: &Value| value.as_str().is_some() && !value.is_safe() && number(value).is_some();
        match (self, &mut operands[..]) {
            (Self::Equality, [left, right]) => (*left, *right) = coerce(left, right),
            (Self::Order, [left, right]) => match number(left).zip(number(right)) {
                Some(numbers) => (*left, *right) = numbers,
                None if left.kind() == right.kind() => {}
                None => {
                    return Err(invalid(format!("this {} cannot be compared with a {}", left.kind(), right.kind())));
                }
            },
            (Self::Membership, [item, list]) if matches!(list.kind(), ValueKind::Seq | ValueKind::Iterable) => {
                let is_equal = |(left, right)| left == right;
                if let Some(found) = list.try_iter()?.find(|other| is_equal(coerce(item, other))) {
                    *item = found;
                }
            }
            (Self::Sum, [left, right]) if is_numeral(left) && is_numeral(right) => {
                return Err(invalid("+ of two texts that are numbers: add them after `| int`, or join them with ~"));
            }
            (Self::Product, [left, right]) if is_numeral(left) || is_numeral(right) => {
                return Err(invalid("* would repeat a text that is a number: multiply it after `| int`"));
            }
            (Self::Number, all) => {
                for value in all {
                    *value = number(value).ok_or_else(|| invalid(format!("this {} is not a number", value.kind())))?;
                }
            }
            (Self::Truth, [value]) => *value = coerce(value, &true.into()).0,
            (Self::Concatenation, [left, right]) => {
                (*left, *right) = (with_json_literals(left), with_json_literals(right))
            }
            _ => {}
        }
        Ok(operands)
    }
}

pub(super) fn text_or_binary(name: &str, bytes: &[u8]) -> Value {
    str::from_utf8(bytes)
        .map_or_else(|_| Value::from_object(Binary { name: name.to_owned(), bytes: bytes.to_vec() }), Value::from)
}

/// Returns a value that is written with `true`, `false` and `null`. The engine has Python's `True` and `None`, which few
/// configurations read.
pub(super) fn with_json_literals(value: &Value) -> Value {
    literal(value).map_or_else(|| with_nested_literals(value), Value::from)
}

fn with_nested_literals(value: &Value) -> Value {
    let items = || value.try_iter().into_iter().flatten();
    match value.kind() {
        ValueKind::Seq | ValueKind::Iterable => items().map(|item| with_nested_literals(&item)).collect(),
        ValueKind::Map => Value::from_pairs(items().map(|key| {
            let item = value.get_item(&key).unwrap_or_default();
            (with_json_literals(&key), with_nested_literals(&item))
        })),
        _ => literal(value).map_or_else(|| value.clone(), |literal| Value::from_object(Literal(literal))),
    }
}

fn literal(value: &Value) -> Option<&'static str> {
    match value.kind() {
        ValueKind::Bool => Some(if value.is_true() { "true" } else { "false" }),
        ValueKind::None => Some("null"),
        _ => None,
    }
}

/// Returns the number that a value is or spells.
pub(super) fn number(value: &Value) -> Option<Value> {
    let Some(text) = value.as_str().map(str::trim) else { return value.is_number().then(|| value.clone()) };

    // Rust would also read `nan`, a hash such as `12e4`, and the `1.` in `major + "." + minor`.
    let is_decimal = !text.contains(char::is_alphabetic) && !text.ends_with('.');
    text.parse::<i128>().map(Value::from).or_else(|_| text.parse::<f64>().map(Value::from)).ok().filter(|_| is_decimal)
}

/// Parses a string as a boolean.
pub(super) fn parse_bool(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => Some(true),
        "false" | "f" | "no" | "n" | "off" | "0" | "" => Some(false),
        _ => None,
    }
}

/// Gives a text the kind of the other value, if it spells one of that kind.
fn coerce(left: &Value, right: &Value) -> (Value, Value) {
    let like = |value: &Value, other: &Value| {
        let converted = match other.kind() {
            ValueKind::Number => number(value),
            ValueKind::Bool => value.as_str().and_then(parse_bool).map(Value::from),
            _ => None,
        };
        converted.unwrap_or_else(|| value.clone())
    };
    (like(left, right), like(right, left))
}

/// Fails if a value is missing or binary, or holds such a value.
pub(super) fn ensure_usable(state: &mut State<'_, '_>, value: &Value) -> Result<(), Error> {
    match value.kind() {
        ValueKind::Seq | ValueKind::Iterable => value.try_iter()?.try_for_each(|item| ensure_usable(state, &item)),
        ValueKind::Map => value.try_iter()?.try_for_each(|key| {
            ensure_present(state, &key)?;
            ensure_usable(state, &value.get_item(&key)?)
        }),
        _ => ensure_present(state, value),
    }
}

/// Fails if a value itself is missing or binary.
pub(super) fn ensure_present(state: &mut State<'_, '_>, value: &Value) -> Result<(), Error> {
    if let Some(Binary { name, .. }) = value.downcast_object_ref() {
        return Err(invalid(format!("the value of {name:?} is not UTF-8; `| b64encode` can write it")));
    }

    // Only the engine's own error names the expression. The engine also lets the result of an `if` without an `else` pass.
    if matches!(value.kind(), ValueKind::Undefined | ValueKind::Invalid) {
        state.apply_filter("int", std::slice::from_ref(value))?;
    }
    Ok(())
}

pub(super) fn invalid(reason: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidOperation, reason.into())
}
