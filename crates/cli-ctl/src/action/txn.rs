//! `txn`: reads a transaction line by line, and sends it.
//!
//! `comparison` parses the conditions, and `kv` the operations. Nothing is sent until all three parts are read
//! completely.

use std::io::BufRead;

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{self as pb, Compare, RequestOp};

use super::kv::{self, ValueSource};
use super::{comparison, line};
use crate::invocation::Invocation;
use quorate_cli_common::command_line::usage;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::{Printable, write_out};
use quorate_go_compat::flags::{Flag, Values};
use quorate_go_compat::user_file::BYTES_MAX;

const OPERATIONS: [&str; 3] = ["get", "put", "del"];
/// The memory of a comparison or an operation beside its text.
const LINE_BYTES: usize = 256;

/// `txn`
pub(crate) async fn txn(mut invocation: Invocation) -> Result<(), Failure> {
    let [] = invocation.exact_arguments("txn command does not accept argument")?;
    let interactive = invocation.values.is_set("interactive");
    let (mut client, printer) = invocation.client().await?;
    let prompt = |text: &str| if interactive { write_out(text.as_bytes()) } else { Ok(()) };
    let mut input = std::io::stdin().lock();
    prompt("compares:\n")?;
    let compare = read_part(&mut input, parse_condition)?;
    prompt("success requests (get, put, del):\n")?;
    let success = read_part(&mut input, |line| parse_operation(&invocation, line))?;
    prompt("failure requests (get, put, del):\n")?;
    let failure = read_part(&mut input, |line| parse_operation(&invocation, line))?;
    drop(input);
    let reply = client.call(pb::TxnRequest { compare, success, failure }, None).await?;
    printer.print(Printable::Txn(&reply))
}

/// Reads lines up to an empty one.
fn read_part<Item>(
    input: &mut impl BufRead,
    parse: impl Fn(&str) -> Result<Item, Failure>,
) -> Result<Vec<Item>, Failure> {
    let (mut items, mut bytes) = (Vec::new(), 0);
    loop {
        let line = line::read_line(input).map_err(|error| Failure::input(error.to_string()))?;
        if line.is_empty() {
            return Ok(items);
        }
        bytes += LINE_BYTES + line.len();
        if bytes > BYTES_MAX {
            return Err(Failure::input(format!("the transaction takes more than {} MiB; split it", BYTES_MAX >> 20)));
        }
        items.push(parse(&line)?);
    }
}

fn parse_condition(line: &str) -> Result<Compare, Failure> {
    comparison::parse(line).map_err(Failure::input)
}

fn parse_operation(invocation: &Invocation, line: &str) -> Result<RequestOp, Failure> {
    let root = invocation.etcdctl_root;
    let words = line::split(line).map_err(|error| Failure::input(error.to_string()))?;
    let [name, arguments @ ..] = words.as_slice() else { return Err(invalid(line)) };
    if arguments.is_empty() {
        return Err(Failure::input(format!("invalid txn compare request: {line}")));
    }
    // A prefix of the name is enough, as for commands. The three names have different first letters.
    let is_meant = |operation: &str| !name.is_empty() && operation.starts_with(name.as_str());
    let Some(operation) = OPERATIONS.iter().find(|operation| is_meant(operation)) else {
        return Err(invalid(line));
    };
    let command = root.child(operation);
    let flags: Vec<&'static Flag> = command.flags.iter().collect();
    let values = Values::read(&flags, arguments).map_err(|_| {
        let usage = usage::usage(&[root, command], "");
        eprintln!("{usage}");
        invalid(line)
    })?;
    invocation.refuse_extra(&values.words, 2, kv::QUOTE_SPACES)?;
    let request = match *operation {
        "get" => Request::RequestRange(kv::range_request(&values)?),
        "put" => Request::RequestPut(kv::put_request(&values, ValueSource::WordsOnly)?),
        _ => {
            let request = kv::delete_request(&values)?;
            kv::delay_range_delete(&values);
            Request::RequestDeleteRange(request)
        }
    };
    Ok(RequestOp { request: Some(request) })
}

fn invalid(line: &str) -> Failure {
    Failure::input(format!("invalid txn request: {line}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_operation(line: &str) -> Result<RequestOp, Failure> {
        let (root, values) = (&crate::tree::ROOT, Values::read(&[], &[]).unwrap());
        super::parse_operation(
            &Invocation { values, program: "etcdctl", root, etcdctl_root: root, is_long_running: false },
            line,
        )
    }

    #[test]
    fn operations() {
        let put = |line: &str| match parse_operation(line).expect(line).request {
            Some(Request::RequestPut(put)) => put,
            other => panic!("{line}: {other:?}"),
        };
        let request = put(r#"put "a b" --prev-kv "1\n""#);
        assert_eq!((request.key.as_ref(), request.value.as_ref(), request.prev_kv), (&b"a b"[..], &b"1\n"[..], true));
        let request = put(r#"p a "\xff""#);
        assert_eq!((request.key.as_ref(), request.value.as_ref()), (&b"a"[..], &b"\xff"[..]));
        assert!(matches!(
            parse_operation("del --prefix p").expect("valid").request,
            Some(Request::RequestDeleteRange(delete)) if delete.range_end.as_ref() == b"q"
        ));
    }

    /// `p KEY VALUE` means `put`. The command that is found by its short name must also run under its full name: an
    /// unknown name that is taken for `del` would delete all keys from KEY to VALUE.
    #[test]
    fn the_start_of_a_name_is_enough() {
        let kind = |line: &str| match parse_operation(line).expect(line).request {
            Some(Request::RequestPut(_)) => "put",
            Some(Request::RequestRange(_)) => "get",
            Some(Request::RequestDeleteRange(_)) => "del",
            other => panic!("{line}: {other:?}"),
        };
        assert_eq!((kind("p a 1"), kind("pu a 1"), kind("g a"), kind("d a")), ("put", "put", "get", "del"));
    }

    #[test]
    fn refused_operations() {
        for (line, code, message) in [
            ("foo", 3, "invalid txn compare request: foo"),
            ("put", 3, "invalid txn compare request: put"),
            ("PUT a b", 3, "invalid txn request: PUT a b"),
            ("txn a", 3, "invalid txn request: txn a"),
            ("put a", 128, "put command needs 1 argument and input from stdin or 2 arguments"),
            (r#"put "\q" 1"#, 3, "invalid syntax"),
        ] {
            assert_eq!(parse_operation(line), Err(Failure::new(code, message)), "{line}");
        }
    }

    #[test]
    fn parts_end_at_an_empty_line() {
        let mut input = "get a\r\n  get b\n \nget c".as_bytes();
        assert_eq!(read_part(&mut input, parse_operation).map(|part| part.len()), Ok(2));
        assert_eq!(read_part(&mut input, parse_operation), Err(Failure::input("EOF")));
    }
}
