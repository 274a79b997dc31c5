//! `bbolt`: the commands that etcdutl 3.8 has for inspecting a snapshot or etcd's data file.
//!
//! Invariant: for an intact file, the standard output is that of bbolt's tool, and no command changes the file.

mod buckets;
mod pages;

use super::directories::{io_text, path};
use quorate_cli_common::command_line::execute::{Action, run};
use quorate_cli_common::command_line::tree::Command;
use quorate_cli_common::failure::Failure;
use quorate_datadir::import::ensure_stopped;
use quorate_datadir::reading_disk::ReadingFile;
use quorate_etcd_files::bbolt::{self, FileError, Reader};
use quorate_go_compat::flags::{Flag, Hint, Kind, Values};
use quorate_go_compat::{hex, is_printable, quote, word};
use ring::digest::{SHA256, digest};
use std::fs::File;
use std::io::ErrorKind;
use std::ops::RangeBounds;
use std::os::unix::fs::OpenOptionsExt;

const fn format_flag(name: &'static str) -> Flag {
    Flag::new(name, Kind::Text, "How bytes are printed: auto, ascii-encoded, hex, bytes or redacted")
        .or("auto")
        .with_hint(Hint::OneOf(&["auto", "ascii-encoded", "hex", "bytes", "redacted"]))
}

const fn command(
    usage: &'static str,
    short: &'static str,
    flags: &'static [Flag],
    action: fn(&Values) -> Result<(), Failure>,
) -> Command<Action> {
    Command { flags, words: Hint::File, ..Command::leaf(usage, short, run(action)) }
}

const OUTPUT: Flag = Flag::new("output", Kind::Text, "The new file").short('o').with_hint(Hint::File);

pub(super) static COMMANDS: [Command<Action>; 13] = [
    command("buckets <file>", "Lists the buckets", &[], buckets::list),
    command(
        "check <file>",
        "Checks the structure of the file",
        &[Flag::new("from-page", Kind::Uint, "Check only the tree below this page")],
        check,
    ),
    command(
        "compact <file> -o <new file>",
        "Copies the file without its unused pages",
        &[
            OUTPUT,
            Flag::new("no-sync", Kind::Bool, "Do not wait until the copy is on the disk"),
            Flag::new("tx-max-size", Kind::Int, "Has no effect: the copy is written in one pass"),
        ],
        compact,
    ),
    command("dump <file> <page>...", "Prints pages in hexadecimal", &[], pages::dump),
    command(
        "get <file> <bucket> <key>",
        "Prints the value of a key",
        &[
            format_flag("format"),
            Flag::new("parse-format", Kind::Text, "How the key is given: ascii-encoded or hex").or("ascii-encoded"),
        ],
        buckets::get,
    ),
    command("info <file>", "Prints the size of a page", &[], pages::info),
    command("inspect <file>", "Prints the number of keys in each bucket, as JSON", &[], buckets::inspect),
    command("keys <file> <bucket>", "Lists the keys of a bucket", &[format_flag("format").short('f')], buckets::keys),
    command(
        "page <file> [page]...",
        "Prints the contents of pages",
        &[Flag::new("all", Kind::Bool, "Print every page"), format_flag("format-value")],
        pages::show,
    ),
    command(
        "page-item <file> <page> <item>",
        "Prints one key and value of a leaf page",
        &[
            format_flag("format"),
            Flag::new("key-only", Kind::Bool, "Leave out the value"),
            Flag::new("value-only", Kind::Bool, "Leave out the key"),
        ],
        pages::item,
    ),
    command("pages <file>", "Lists the pages and their kinds", &[], pages::list),
    command("stats <file> [bucket prefix]", "Prints how much space the buckets use", &[], buckets::stats),
    // Without this entry, etcdutl's rules would answer these with the help text and success.
    Command {
        aliases: &["bench", "version"],
        ..command("surgery", "Not available: use bbolt's own tool", &[OUTPUT], refuse)
    },
];

fn refuse(_: &Values) -> Result<(), Failure> {
    Err(Failure::failed(
        "surgery, bench and version belong to the bbolt library, which Quorate does not contain. For a file of etcd, use \
         bbolt's own tool. For a damaged member of Quorate, see `quorate utl recover --help`",
    ))
}

/// Opens the file that the first word names. `more`: how many words may follow it.
fn open(values: &Values, more: impl RangeBounds<usize>) -> Result<(Reader, &[String]), Failure> {
    let Some((name, rest)) = values.words.split_first().filter(|(_, rest)| more.contains(&rest.len())) else {
        return Err(Failure::failed(format!("wrong number of arguments ({}): see --help", values.words.len())));
    };
    if path(name).is_dir() {
        return Err(Failure::failed(format!("{name} is a directory: give a file, such as one from `snapshot save`")));
    }
    let file = ReadingFile::open(&path(name)).map_err(|error| match error.kind() {
        ErrorKind::NotFound => Failure::failed(format!("source database file {name:?} doesn't exist")),
        _ => Failure::failed(io_text("open", name, &error)),
    })?;
    ensure_stopped(&path(name))?;
    Ok((Reader::open(file)?, rest))
}

fn printable(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| text.chars().all(is_printable))
}

/// Turns bytes into a word for `println!`.
type Format = fn(&[u8]) -> String;

fn format(name: &str) -> Result<Format, Failure> {
    Ok(match name {
        "auto" => |bytes| printable(bytes).map_or_else(|| hex(bytes), str::to_owned),
        "ascii-encoded" => quote,
        "hex" => hex,
        "bytes" => word::from_bytes,
        "redacted" => |bytes| format!("<redacted len:{} sha256:{}>", bytes.len(), hex(digest(&SHA256, bytes).as_ref())),
        _ => return Err(Failure::failed(format!("unsupported format: {}", quote(&word::bytes(name))))),
    })
}

fn check(values: &Values) -> Result<(), Failure> {
    let (reader, _) = open(values, ..=0)?;
    let checked = match values.uint("from-page") {
        0 => reader.check(),
        page => reader.check_below(page),
    };
    if let Err(error) = checked {
        println!("{error}\n1 errors found");
        return Err(Failure::failed("the file is damaged"));
    }
    println!("OK");
    Ok(())
}

fn compact(values: &Values) -> Result<(), Failure> {
    let name = values.given("output").ok_or_else(|| Failure::failed("required flag(s) \"output\" not set"))?;
    let (reader, _) = open(values, ..=0)?;
    let before = path(&values.words[0]).metadata().map_err(FileError::Io)?.len();
    let created = File::options().write(true).create_new(true).mode(0o600).open(path(name));
    let mut file = created.map_err(|error| Failure::failed(io_text("open", name, &error)))?;
    let written = bbolt::compact(&reader, &mut file).and_then(|bytes| {
        if !values.is_set("no-sync") {
            file.sync_all()?;
        }
        Ok(bytes)
    });
    let after = written.inspect_err(|_| drop(std::fs::remove_file(path(name))))?;
    println!("{before} -> {after} bytes (gain={:.2}x)", before as f64 / after as f64);
    Ok(())
}
