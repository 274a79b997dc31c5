//! The output formats: simple, fields, json, protobuf and table.
//!
//! Every format matches etcdutl's byte for byte.

use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::Format;
use quorate_cli_common::print::table::draw;
use quorate_cli_common::release::Release;
use quorate_etcd_files::hash::FileHash;
use quorate_etcd_files::status::Status;
use quorate_go_compat::size_text;
use serde_json::Value;

/// One field of a result, with its name in each output format.
struct Field {
    heading: &'static str,
    field_name: &'static str,
    json: &'static str,
    value: Value,
    /// What the simple form and tables show.
    cell: String,
}

/// Creates a field whose cell is its plain value.
fn field(heading: &'static str, field_name: &'static str, json: &'static str, value: impl Into<Value>) -> Field {
    let value = value.into();
    Field { heading, field_name, json, cell: plain(&value), value }
}

/// A number, or a text without quotes.
fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn render(fields: &[Field], form: Format, release: Release) -> Result<String, Failure> {
    let texts = |text: fn(&Field) -> String| fields.iter().map(text).collect::<Vec<_>>();
    let cells = texts(|field| field.cell.clone());
    Ok(match form {
        Format::Simple => format!("{}\n", cells.join(", ")),
        Format::Fields => texts(|field| format!("\"{}\" : {}\n", field.field_name, plain(&field.value))).concat(),
        Format::Json => format!("{{{}}}\n", texts(|field| format!("\"{}\":{}", field.json, field.value)).join(",")),
        Format::Protobuf => {
            return Err(Failure::new(quorate_cli_common::failure::FEATURE, "protobuf not supported as output format"));
        }
        Format::Table => draw(&fields.iter().map(|field| field.heading).collect::<Vec<_>>(), &[cells], release),
    })
}

/// Formats the result of `snapshot status`.
pub(super) fn status(status: &Status, form: Format, release: Release) -> Result<String, Failure> {
    // Before 3.6, the count is that of all entries in the file, and there is no version.
    let is_older = release < Release::V3_6;
    let total_keys = if is_older { status.total_pairs } else { status.total_keys };
    let fields = [
        Field { cell: format!("{:x}", status.hash), ..field("HASH", "Hash", "hash", status.hash) },
        field("REVISION", "Revision", "revision", status.revision),
        field("TOTAL KEYS", "Keys", "totalKey", total_keys),
        Field { cell: size_text(status.total_bytes), ..field("TOTAL SIZE", "Size", "totalSize", status.total_bytes) },
        field("VERSION", "Version", "version", status.version.as_str()),
    ];
    render(&fields[..fields.len() - usize::from(is_older)], form, release)
}

/// Formats the result of `hashkv`.
pub(super) fn hash(hash: FileHash, form: Format, release: Release) -> Result<String, Failure> {
    let fields = [
        field("HASH", "Hash", "hash", hash.hash),
        field("HASH REVISION", "Hash revision", "hashRevision", hash.hash_revision),
        field("COMPACT REVISION", "Compact revision", "compactRevision", hash.compact_revision),
    ];
    render(&fields, form, release)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_status_is_etcdutls() {
        let sample = Status {
            hash: 3_117_792_129,
            revision: 7,
            total_keys: 1,
            total_pairs: 9,
            total_bytes: 20_480,
            version: "3.7.0".to_owned(),
        };
        let check = |form: &str, expected: &str| {
            let form = Format::read(form).expect("known");
            assert_eq!(
                status(&sample, form, Release::V3_7).as_deref().unwrap_or_else(|failure| &failure.message),
                expected
            );
        };
        check("simple", "b9d5bb81, 7, 1, 20 kB, 3.7.0\n");
        check(
            "json",
            "{\"hash\":3117792129,\"revision\":7,\"totalKey\":1,\"totalSize\":20480,\"version\":\"3.7.0\"}\n",
        );
        check(
            "fields",
            "\"Hash\" : 3117792129\n\"Revision\" : 7\n\"Keys\" : 1\n\"Size\" : 20480\n\"Version\" : 3.7.0\n",
        );
        check("protobuf", "protobuf not supported as output format");
        check(
            "table",
            "┌──────────┬──────────┬────────────┬────────────┬─────────┐\n\
             │   HASH   │ REVISION │ TOTAL KEYS │ TOTAL SIZE │ VERSION │\n\
             ├──────────┼──────────┼────────────┼────────────┼─────────┤\n\
             │ b9d5bb81 │        7 │          1 │      20 kB │   3.7.0 │\n\
             └──────────┴──────────┴────────────┴────────────┴─────────┘\n",
        );
        assert_eq!(
            Format::read("bogus"),
            Err(Failure::new(quorate_cli_common::failure::FEATURE, "unsupported output format"))
        );
    }
}
