//! The output formats: simple, fields, json, protobuf and table.
//!
//! Every format matches etcdutl's byte for byte.

use quorate_cli_common::failure::Failure;
use quorate_cli_common::print::Format;
use quorate_cli_common::print::table::draw;
use quorate_etcd_files::hash::FileHash;
use quorate_etcd_files::status::Status;
use quorate_go_compat::size_text;
use serde_json::Value;

/// One figure of an answer, with its name in each form.
struct Figure {
    heading: &'static str,
    field: &'static str,
    json: &'static str,
    value: Value,
    /// What the simple form and tables show.
    cell: String,
}

/// A figure whose cell is its plain value.
fn figure(heading: &'static str, field: &'static str, json: &'static str, value: impl Into<Value>) -> Figure {
    let value = value.into();
    Figure { heading, field, json, cell: plain(&value), value }
}

/// A number, or a text without quotes.
fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn render(figures: &[Figure], form: Format) -> Result<String, Failure> {
    let texts = |text: fn(&Figure) -> String| figures.iter().map(text).collect::<Vec<_>>();
    let cells = texts(|figure| figure.cell.clone());
    Ok(match form {
        Format::Simple => format!("{}\n", cells.join(", ")),
        Format::Fields => texts(|figure| format!("\"{}\" : {}\n", figure.field, plain(&figure.value))).concat(),
        Format::Json => format!("{{{}}}\n", texts(|figure| format!("\"{}\":{}", figure.json, figure.value)).join(",")),
        Format::Protobuf => {
            return Err(Failure::new(quorate_cli_common::failure::FEATURE, "protobuf not supported as output format"));
        }
        Format::Table => draw(&figures.iter().map(|figure| figure.heading).collect::<Vec<_>>(), &[cells]),
    })
}

/// Formats the result of `snapshot status`.
pub(super) fn status(status: &Status, form: Format) -> Result<String, Failure> {
    let figures = [
        Figure { cell: format!("{:x}", status.hash), ..figure("HASH", "Hash", "hash", status.hash) },
        figure("REVISION", "Revision", "revision", status.revision),
        figure("TOTAL KEYS", "Keys", "totalKey", status.total_keys),
        Figure { cell: size_text(status.total_bytes), ..figure("TOTAL SIZE", "Size", "totalSize", status.total_bytes) },
        figure("VERSION", "Version", "version", status.version.as_str()),
    ];
    render(&figures, form)
}

/// Formats the result of `hashkv`.
pub(super) fn hash(hash: FileHash, form: Format) -> Result<String, Failure> {
    let figures = [
        figure("HASH", "Hash", "hash", hash.hash),
        figure("HASH REVISION", "Hash revision", "hashRevision", hash.hash_revision),
        figure("COMPACT REVISION", "Compact revision", "compactRevision", hash.compact_revision),
    ];
    render(&figures, form)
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
            total_bytes: 20_480,
            version: "3.7.0".to_owned(),
        };
        let check = |form: &str, expected: &str| {
            let form = Format::read(form).expect("known");
            assert_eq!(status(&sample, form).as_deref().unwrap_or_else(|failure| &failure.message), expected);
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
