//! The filters and tests of a template that the engine lacks, or that need our rules for values.

use std::sync::LazyLock;

use base64::prelude::{BASE64_STANDARD, Engine};
use minijinja::value::{Rest, Serde, Value, ValueKind, ValueOrKwargs};
use minijinja::{Environment, Error, State};

use super::values::{
    Binary, OperandUse, ensure_present, ensure_usable, invalid, number, parse_bool, with_json_literals,
};

/// The engine's own filters and tests.
static BUILT_IN: LazyLock<Environment<'static>> = LazyLock::new(Environment::new);

/// The filters that would pass over a missing or binary value, or turn it into text.
/// Those that only move the items of a list leave a missing item to a later `select` or `default`.
const LENIENT_FILTERS: [(OperandUse, &str); 2] =
    [(OperandUse::Text, "sum tojson"), (OperandUse::Part, "chain reverse zip")];

/// The lenient filters that write their first arguments as text, by the number of these. Further arguments are options.
const WRITING_FILTERS: [(usize, &str); 3] = [
    (1, "capitalize e escape indent join lines lower pprint safe split string title trim upper"),
    (3, "replace"),
    (usize::MAX, "format"),
];

const TESTS: [(OperandUse, &str); 5] = [
    (OperandUse::Equality, "== eq equalto != ne"),
    (OperandUse::Order, "< lt lessthan <= le > gt greaterthan >= ge"),
    (OperandUse::Membership, "in"),
    (OperandUse::Number, "odd even divisibleby"),
    (OperandUse::Truth, "true false"),
];

pub(super) fn add(environment: &mut Environment<'_>) {
    for (kind, name) in LENIENT_FILTERS.into_iter().flat_map(each_name) {
        environment.add_filter(name, move |state: &mut State<'_, '_>, arguments: Rest<ValueOrKwargs>| {
            let arguments = kind.prepare(state, values(arguments))?;
            apply_built_in(name, &arguments)
        });
    }
    for (count, name) in WRITING_FILTERS.into_iter().flat_map(each_name) {
        environment.add_filter(name, move |state: &mut State<'_, '_>, arguments: Rest<ValueOrKwargs>| {
            let arguments = OperandUse::Text.prepare(state, values(arguments))?;
            write(name, count, &arguments)
        });
    }
    for name in ["sort", "min", "max"] {
        environment.add_filter(name, move |state: &mut State<'_, '_>, arguments: Rest<ValueOrKwargs>| {
            order(state, name, &values(arguments))
        });
    }
    for (kind, name) in TESTS.into_iter().flat_map(each_name) {
        environment.add_test(name, move |state: &mut State<'_, '_>, arguments: Rest<ValueOrKwargs>| {
            test(state, kind, name, values(arguments))
        });
    }

    environment.add_filter("bool", to_bool);
    environment.add_filter("fromjson", from_json);
    environment.add_filter("b64encode", to_base64);
    environment.add_filter("b64decode", from_base64);
}

fn each_name<Kind: Copy>((kind, names): (Kind, &str)) -> impl Iterator<Item = (Kind, &str)> {
    names.split(' ').map(move |name| (kind, name))
}

fn values(arguments: Rest<ValueOrKwargs>) -> Vec<Value> {
    arguments.0.into_iter().map(ValueOrKwargs::into_value).collect()
}

fn apply_built_in(name: &str, arguments: &[Value]) -> Result<Value, Error> {
    BUILT_IN.empty_state().apply_filter(name, arguments)
}

/// Runs a filter that writes its first `count` arguments as text.
fn write(name: &str, count: usize, arguments: &[Value]) -> Result<Value, Error> {
    let (texts, options) = arguments.split_at(count.min(arguments.len()));
    let as_text: Vec<Value> = texts.iter().map(with_json_literals).chain(options.iter().cloned()).collect();

    let apply = |arguments: &[Value]| apply_built_in(name, arguments);
    if let Ok(written) = apply(&as_text) {
        return Ok(written);
    }

    // `'%s %d' | format(true, true)` needs the second boolean itself. So each argument is spelled only if that works.
    let (mut mixed, mut written) = (arguments.to_vec(), apply(arguments)?);
    for (index, text) in as_text.into_iter().enumerate() {
        let typed = std::mem::replace(&mut mixed[index], text);
        match apply(&mixed) {
            Ok(better) => written = better,
            Err(_) => mixed[index] = typed,
        }
    }
    Ok(written)
}

fn test(state: &mut State<'_, '_>, kind: OperandUse, name: &str, mut operands: Vec<Value>) -> Result<bool, Error> {
    // `selectattr("metadata.zone", "eq", "b")` must pass over an instance without a zone.
    if operands.first().is_some_and(Value::is_undefined) {
        match kind {
            OperandUse::Equality | OperandUse::Membership => operands[0] = Value::from(()),
            OperandUse::Order => return Ok(false),
            _ => {}
        }
    }
    BUILT_IN.empty_state().perform_test(name, &kind.prepare(state, operands)?)
}

/// Runs a filter that compares the items of a list: as numbers, if all of them are or spell one, or are empty or
/// missing.
fn order(state: &mut State<'_, '_>, name: &str, arguments: &[Value]) -> Result<Value, Error> {
    let [list, options @ ..] = arguments else { return Err(invalid(format!("{name} needs a list"))) };
    ensure_present(state, list)?;
    if name != "sort" {
        list.try_iter()?.try_for_each(|item| ensure_present(state, &item))?;
    }

    // This run also checks the options.
    let as_texts = apply_built_in(name, arguments)?;
    let option = |name| options.last()?.get_attr(name).ok().filter(|value| !value.is_undefined());
    let is_set = |name| option(name).is_some_and(|value| value.is_true());

    // Each attribute, or each position in a pair, adds one value to the rank of each item.
    let mut ranked: Vec<(Vec<Value>, Value)> = list.try_iter()?.map(|item| (Vec::new(), item)).collect();
    let mut has_numbers = false;
    let positions = || {
        let widths = ranked.iter().filter(|(_, item)| item.kind() == ValueKind::Seq).filter_map(|(_, item)| item.len());
        Vec::from_iter((0..widths.max().unwrap_or(0)).map(|at| at.to_string())).join(",")
    };
    let paths = option("attribute").map_or_else(positions, |paths| paths.to_string());
    for path in paths.split(',') {
        let column: Vec<Value> =
            ranked.iter().map(|(_, item)| attribute(item, path.trim()).unwrap_or_default()).collect();
        let is_numeric = column.iter().all(|value| !value.is_true() || number(value).is_some());
        has_numbers |= is_numeric;

        for ((rank, _), value) in ranked.iter_mut().zip(column) {
            rank.push(match value.as_str() {
                _ if is_numeric => number(&value).unwrap_or_default(),
                Some(text) if !is_set("case_sensitive") => text.to_lowercase().into(),
                _ => value,
            });
        }
    }
    if !has_numbers {
        return Ok(as_texts);
    }

    let is_descending = name == "max" || is_set("reverse");
    ranked.sort_by(|(left, _), (right, _)| if is_descending { right.cmp(left) } else { left.cmp(right) });
    let mut items = ranked.into_iter().map(|(_, item)| item);
    Ok(if name == "sort" { items.collect() } else { items.next().unwrap_or_default() })
}

fn attribute(item: &Value, path: &str) -> Option<Value> {
    path.split_terminator('.').try_fold(item.clone(), |value, part| {
        value.get_item(&part.parse::<u64>().map_or_else(|_| part.into(), Value::from)).ok()
    })
}

fn to_bool(state: &mut State<'_, '_>, value: Value) -> Result<bool, Error> {
    ensure_present(state, &value)?;
    value
        .as_str()
        .map_or(Some(value.is_true()), parse_bool)
        .ok_or_else(|| invalid("bool: the text is neither true nor false, yes nor no, on nor off, 1 nor 0"))
}

fn from_json(state: &mut State<'_, '_>, value: Value) -> Result<Value, Error> {
    let json = text(state, &value)?;
    let read = serde_json::from_str::<serde_json::Value>(&json);
    read.map(|value| Serde(value).into()).map_err(|error| invalid(format!("fromjson: {error}")))
}

fn to_base64(state: &mut State<'_, '_>, value: Value) -> Result<String, Error> {
    Ok(match value.downcast_object_ref() {
        Some(Binary { bytes, .. }) => BASE64_STANDARD.encode(bytes),
        None => BASE64_STANDARD.encode(text(state, &value)?),
    })
}

fn from_base64(state: &mut State<'_, '_>, value: Value) -> Result<String, Error> {
    let joined: String = text(state, &value)?.split_ascii_whitespace().collect();
    let bytes = BASE64_STANDARD.decode(joined).map_err(|_| invalid("b64decode: the text is not base64"))?;
    String::from_utf8(bytes).map_err(|_| invalid("b64decode: the result is not UTF-8"))
}

fn text(state: &mut State<'_, '_>, value: &Value) -> Result<String, Error> {
    ensure_usable(state, value).map(|()| with_json_literals(value).to_string())
}
