//! `get`, `put` and `del`, as commands and as operations of a transaction.
//!
//! A command and the operation of the same name parse their arguments with one function, so they accept the same
//! syntax.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{self as pb};
use quorate_proto::method::Method;

use super::pages::range_of;
use super::revision::{point, revision_of};
use crate::client::{Client, Deadline};
use crate::invocation::{Invocation, printer};
use quorate_backup::target::Target;
use quorate_cli_common::failure::{self, CallError, Failure};
use quorate_cli_common::point::Point;
use quorate_cli_common::print::{Format, Printable, Printer};
use quorate_cli_common::release::{self, Release};
use quorate_cli_common::restored::Restored;
use quorate_go_compat::flags::Values;
use quorate_go_compat::{parse_int, quote, user_file, word};

/// The key below all keys, and the range end above all keys.
const ZERO: &[u8] = b"\0";
/// How long a range delete without `--range` waits, so that the user can interrupt it.
const RANGE_DELETE_DELAY: Duration = Duration::from_secs(2);

/// `get`
pub(crate) async fn get(invocation: Invocation) -> Result<(), Failure> {
    get_as_of(invocation, None).await
}

/// `get` with `--at`
pub(crate) async fn get_at(invocation: Invocation) -> Result<(), Failure> {
    let at = match invocation.values.text("at") {
        "" => None,
        _ if invocation.values.is_given("rev") => {
            return Err(Failure::arguments("`--at` and `--rev` cannot be set at the same time, choose one"));
        }
        text => Some(point(text)?),
    };
    if invocation.values.text("backup").is_empty() {
        get_as_of(invocation, at).await
    } else {
        get_from_backup(invocation, at).await
    }
}

/// Reads from a backup without contacting the cluster, which may be lost.
async fn get_from_backup(mut invocation: Invocation, at: Option<Point>) -> Result<(), Failure> {
    let request = range_request(&invocation.values)?;
    let at = at.or_else(|| (request.revision > 0).then_some(Point::Revision(request.revision)));
    let printer = printer(&*invocation.settings()?);
    let (restored, outcome) = Restored::at(at.map_or(Target::End, Target::from), &invocation.values).await?;
    quorate_cli_common::restored::print_notes(&outcome);
    let reply = restored.range(&pb::RangeRequest { revision: 0, ..request }).map_err(anyhow::Error::from)?;
    print_range(&invocation, printer, &reply)
}

async fn get_as_of(mut invocation: Invocation, at: Option<Point>) -> Result<(), Failure> {
    let mut request = range_request(&invocation.values)?;
    let (mut client, printer) = invocation.client().await?;
    if let Some(at) = at {
        request.revision = revision_of(at, &mut client).await?;
    }
    let deadline = client.command_deadline();
    let reply = if invocation.values.is_set("stream") {
        range_stream(&mut client, request, deadline).await?
    } else {
        client.call(request, deadline).await?
    };
    // The output flags are checked after the call, so that an error of the server takes precedence.
    print_range(&invocation, printer, &reply)
}

fn print_range(invocation: &Invocation, printer: Printer, reply: &pb::RangeResponse) -> Result<(), Failure> {
    if invocation.values.is_set("count-only") && printer.format != Format::Fields {
        return Err(Failure::arguments("--count-only is only for `--write-out=fields`"));
    }
    let values_only = invocation.values.is_set("print-value-only");
    if values_only && printer.format != Format::Simple {
        return Err(Failure::arguments("print-value-only is only for `--write-out=simple`"));
    }
    Printer { values_only, ..printer }.print(Printable::Get(reply))
}

/// Collects a range that comes in parts.
async fn range_stream(
    client: &mut Client,
    request: pb::RangeRequest,
    deadline: Deadline,
) -> Result<pb::RangeResponse, CallError> {
    client.measure(&request)?;
    let mut parts = client.download(Method::RangeStream, &request, deadline).await?;
    let mut whole = pb::RangeResponse::default();
    while let Some(part) =
        parts.next::<pb::RangeStreamResponse>().await.map_err(|error| client.classify(error, deadline))?
    {
        let Some(part) = part.range_response else { continue };
        whole.kvs.extend(part.kvs);
        whole.header = part.header.or(whole.header);
        whole.more |= part.more;
        whole.count = whole.count.max(part.count);
    }
    Ok(whole)
}

/// Reads the words and flags of `get`.
///
/// # Errors
/// The arguments are missing or contradict each other.
pub(crate) fn range_request(values: &Values) -> Result<pb::RangeRequest, Failure> {
    let Some(key) = values.words.first() else {
        let message = "get command needs one argument as key and an optional argument as range_end";
        return Err(Failure::arguments(message));
    };
    check_range_flags(values)?;
    if values.is_set("keys-only") && values.is_set("count-only") {
        let message = "`--keys-only` and `--count-only` cannot be set at the same time, choose one";
        return Err(Failure::arguments(message));
    }
    let serializable = match values.text("consistency") {
        "l" => false,
        "s" => true,
        other => {
            let message = format!("unknown consistency flag {}", quote(&word::bytes(other)));
            return Err(Failure::new(failure::FEATURE, message));
        }
    };
    let (key, range_end) = range(values, key, values.words.get(1))?;
    let order = match values.text("order").to_uppercase().as_str() {
        "" => SortOrder::None,
        "ASCEND" => SortOrder::Ascend,
        "DESCEND" => SortOrder::Descend,
        _ => return Err(Failure::new(failure::FEATURE, format!("bad sort order {}", values.text("order")))),
    };
    let target = match values.text("sort-by").to_uppercase().as_str() {
        "" | "KEY" => SortTarget::Key,
        "CREATE" => SortTarget::Create,
        "MODIFY" => SortTarget::Mod,
        "VALUE" => SortTarget::Value,
        "VERSION" => SortTarget::Version,
        _ => return Err(Failure::new(failure::FEATURE, format!("bad sort target {}", values.text("sort-by")))),
    };
    // Keys come in ascending order anyway.
    let order = if target == SortTarget::Key && order == SortOrder::Ascend { SortOrder::None } else { order };
    let (min_create_revision, max_create_revision) = revisions(values, ("min-create-rev", "max-create-rev"), "Create")?;
    let (min_mod_revision, max_mod_revision) = revisions(values, ("min-mod-rev", "max-mod-rev"), "Mod")?;
    Ok(pb::RangeRequest {
        key,
        range_end,
        limit: values.int("limit"),
        revision: values.int("rev"),
        sort_order: order.into(),
        sort_target: target.into(),
        serializable,
        keys_only: values.is_set("keys-only"),
        count_only: values.is_set("count-only"),
        min_mod_revision,
        max_mod_revision,
        min_create_revision,
        max_create_revision,
    })
}

/// Reads the two flags that bound a revision. A value of 0 or less means no bound.
fn revisions(values: &Values, (min, max): (&str, &str), what: &str) -> Result<(i64, i64), Failure> {
    let (min, max) = (values.int(min), values.int(max).max(0));
    if max > 0 && min > max {
        let message = format!("getMin{what}Rev(={min}) > getMax{what}Rev(={max})");
        return Err(Failure::new(failure::FEATURE, message));
    }
    Ok((min.max(0), max))
}

/// Refuses two flags that both stand for a range end.
fn check_range_flags(values: &Values) -> Result<(), Failure> {
    if values.is_set("prefix") && values.is_set("from-key") {
        let message = "`--prefix` and `--from-key` cannot be set at the same time, choose one";
        return Err(Failure::arguments(message));
    }
    Ok(())
}

/// Reads a key, a range end, and the flags that stand for a range end.
fn range(values: &Values, key: &str, range_end: Option<&String>) -> Result<(Bytes, Bytes), Failure> {
    check_range_flags(values)?;
    let (prefix, from_key) = (values.is_set("prefix"), values.is_set("from-key"));
    if range_end.is_some() && (prefix || from_key) {
        let message = "too many arguments, only accept one argument when `--prefix` or `--from-key` is set";
        return Err(Failure::arguments(message));
    }
    let key = word::bytes(key);
    Ok(match range_end {
        Some(range_end) => (key.into(), word::bytes(range_end).into()),
        None if prefix || (from_key && key.is_empty()) => range_of(&key),
        None if from_key => (key.into(), ZERO.into()),
        None => (key.into(), Bytes::new()),
    })
}

/// Where a `put` may take its value from when no word gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueSource {
    /// Standard input, to its end.
    StandardInput,
    /// Nowhere: standard input has another use.
    WordsOnly,
}

pub(super) const QUOTE_SPACES: &str = "put a key or value with spaces in quotes";

/// `put`
pub(crate) async fn put(mut invocation: Invocation) -> Result<(), Failure> {
    invocation.refuse_words_after(2, QUOTE_SPACES)?;
    let request = put_request(&invocation.values, ValueSource::StandardInput)?;
    let (mut client, printer) = invocation.client().await?;
    let reply = client.call_with_timeout(request).await?;
    printer.print(Printable::Put(&reply))
}

/// Reads the words and flags of `put`, and its value.
///
/// # Errors
/// The arguments are missing or contradict each other, or there is no value.
pub(crate) fn put_request(values: &Values, source: ValueSource) -> Result<pb::PutRequest, Failure> {
    let ignore_value = values.is_set("ignore-value");
    let needs_value = "put command needs 1 argument and input from stdin or 2 arguments";
    let Some(key) = values.words.first() else { return Err(Failure::arguments(needs_value)) };
    if ignore_value && values.words.len() > 1 {
        return Err(Failure::arguments("put command needs only 1 argument when 'ignore-value' is set"));
    }
    let value = match values.words.get(1) {
        Some(value) => word::bytes(value),
        None if ignore_value => Vec::new(),
        None if source == ValueSource::StandardInput => {
            standard_input()?.ok_or_else(|| Failure::arguments(needs_value))?
        }
        None => return Err(Failure::arguments(needs_value)),
    };
    let lease = parse_int(values.text("lease"), 16)
        .map_err(|reason| Failure::arguments(format!("bad lease ID ({reason}), expecting ID in Hex")))?;
    Ok(pb::PutRequest {
        key: word::bytes(key).into(),
        value: value.into(),
        lease,
        prev_kv: values.is_set("prev-kv"),
        ignore_value,
        ignore_lease: values.is_set("ignore-lease"),
    })
}

/// All of the standard input; None if there is nothing.
fn standard_input() -> Result<Option<Vec<u8>>, Failure> {
    let value = user_file::read_stream(std::io::stdin())
        .map_err(|error| Failure::input(format!("cannot read the standard input: {error}")))?;
    Ok(Some(value).filter(|value| !value.is_empty()))
}

/// `del`
pub(crate) async fn delete(mut invocation: Invocation) -> Result<(), Failure> {
    let request = delete_request(&invocation.values)?;
    delay_range_delete(&invocation.values);
    let (mut client, printer) = invocation.client().await?;
    let reply = client.call_with_timeout(request).await?;
    printer.print(Printable::Delete(&reply))
}

/// Warns before a range is deleted without `--range`, and gives the user time to interrupt.
pub(crate) fn delay_range_delete(values: &Values) {
    if let [key, range_end] = values.words.as_slice()
        && !values.is_set("range")
        && release::selected(&values.program).is_ok_and(|release| release >= Release::V3_6)
    {
        let (key, range_end) = (quote(&word::bytes(key)), quote(&word::bytes(range_end)));
        let seconds = RANGE_DELETE_DELAY.as_secs();
        eprintln!(
            "Warning: Keys between {key} and {range_end} will be deleted. Please interrupt the command within next \
                 {seconds} seconds to cancel. You can provide `--range` flag to avoid the delay."
        );
        std::thread::sleep(RANGE_DELETE_DELAY);
    }
}

/// Reads the words and flags of `del`.
///
/// # Errors
/// The arguments are missing or contradict each other.
pub(crate) fn delete_request(values: &Values) -> Result<pb::DeleteRangeRequest, Failure> {
    let (key, range_end) = match values.words.as_slice() {
        [key] => (key, None),
        [key, range_end] => (key, Some(range_end)),
        _ => {
            let message = "del command needs one argument as key and an optional argument as range_end";
            return Err(Failure::arguments(message));
        }
    };
    let (key, range_end) = range(values, key, range_end)?;
    Ok(pb::DeleteRangeRequest { key, range_end, prev_kv: values.is_set("prev-kv") })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree;
    use quorate_go_compat::flags::Flag;

    fn get(line: &str) -> Result<pb::RangeRequest, Failure> {
        range_request(&read(tree::ROOT.child("get").flags, line))
    }

    fn read(flags: &'static [Flag], line: &str) -> Values {
        let flags: Vec<&'static Flag> = flags.iter().collect();
        let words: Vec<String> = line.split(' ').map(|word| word.trim_matches('\'').to_owned()).collect();
        Values::read(&flags, &words).expect("readable flags")
    }

    #[test]
    fn ranges() {
        let range = |line: &str| get(line).map(|request| (request.key.to_vec(), request.range_end.to_vec()));
        let is = |key: &[u8], range_end: &[u8]| Ok((key.to_vec(), range_end.to_vec()));
        assert_eq!(range("a"), is(b"a", b""));
        assert_eq!(range("a z"), is(b"a", b"z"));
        assert_eq!(range("--prefix a"), is(b"a", b"b"));
        assert_eq!(range("a --from-key"), is(b"a", b"\0"));
        assert_eq!(range("'' --from-key"), is(b"\0", b"\0"));
        assert_eq!(range("'' --prefix"), is(b"\0", b"\0"));
        for (line, message) in [
            ("a --prefix --from-key", "`--prefix` and `--from-key` cannot be set at the same time, choose one"),
            ("a b --prefix", "too many arguments, only accept one argument when `--prefix` or `--from-key` is set"),
            (
                "a --keys-only --count-only",
                "`--keys-only` and `--count-only` cannot be set at the same time, choose one",
            ),
        ] {
            assert_eq!(range(line), Err(Failure::arguments(message)), "{line}");
        }
    }

    #[test]
    fn sorting_and_consistency() {
        let sorted = |line: &str| get(line).map(|request| (request.sort_order(), request.sort_target()));
        assert_eq!(sorted("a --order ascend"), Ok((SortOrder::None, SortTarget::Key)));
        assert_eq!(sorted("a --order=DESCEND --sort-by=modify"), Ok((SortOrder::Descend, SortTarget::Mod)));
        assert_eq!(sorted("a --order x"), Err(Failure::new(4, "bad sort order x")));
        assert_eq!(sorted("a --sort-by x"), Err(Failure::new(4, "bad sort target x")));
        assert_eq!(get("a --consistency x"), Err(Failure::new(4, "unknown consistency flag \"x\"")));
        assert!(get("a --consistency=s").expect("valid").serializable);
        assert_eq!(get("a b --prefix --consistency x").expect_err("two faults").code, 4);
    }

    #[test]
    fn bounds_of_revisions() {
        let bounds = |line: &str| get(line).map(|request| (request.min_mod_revision, request.max_mod_revision));
        assert_eq!(bounds("a --min-mod-rev 2 --max-mod-rev 2"), Ok((2, 2)));
        assert_eq!(bounds("a --min-mod-rev 2"), Ok((2, 0)));
        assert_eq!(bounds("a --min-mod-rev -2 --max-mod-rev -5"), Ok((0, 0)));
        let message = "getMinModRev(=7) > getMaxModRev(=5)";
        assert_eq!(bounds("a --min-mod-rev 7 --max-mod-rev 5"), Err(Failure::new(4, message)));
    }

    #[test]
    fn puts_need_a_value_from_somewhere() {
        let put = |line: &str| put_request(&read(tree::ROOT.child("put").flags, line), ValueSource::WordsOnly);
        assert_eq!(put("a b c --lease 1f --prev-kv").map(|request| (request.lease, request.prev_kv)), Ok((31, true)));
        assert_eq!(put("a").expect_err("no value").code, 128);
        assert!(put("a --ignore-value").is_ok());
        let message = "put command needs only 1 argument when 'ignore-value' is set";
        assert_eq!(put("a b --ignore-value"), Err(Failure::arguments(message)));
        let message = "bad lease ID (strconv.ParseInt: parsing \"zz\": invalid syntax), expecting ID in Hex";
        assert_eq!(put("a b --lease zz"), Err(Failure::arguments(message)));
    }
}
