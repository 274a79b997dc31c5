//! Generates the manual's tables, and checks that the pages have them. `RECORD=1` rewrites the pages.

use crate::Release;
use crate::differences::DIFFERENCES;
use crate::retired::{Fate, Kind, RETIRED, Retired};

fn retired_row(row: &Retired) -> String {
    let dashes = if matches!(row.kind, Kind::Setting | Kind::Switch) { "--" } else { "" };
    let value = row.values.first().map_or(String::new(), |value| format!("={value}"));
    let names: Vec<String> = row.names.iter().map(|name| format!("`{dashes}{name}{value}`")).collect();

    let fate = match row.fate {
        Fate::Alias(other) => format!("means `{dashes}{other}`"),
        Fate::Sets(flag, value) => format!("means `--{flag}={value}`"),
        Fate::Gate(gate) => format!("sets the feature gate `{gate}`"),
        Fate::Harmless(reason) => format!("has no effect: {reason}"),
        Fate::Refused(remedy) => format!("is refused: {remedy}"),
    };
    format!("| {} | {} | {fate} |\n", names.join(", "), row.last)
}

fn differences(last: Release) -> String {
    let rows = DIFFERENCES.iter().filter(|difference| difference.last == last);
    let rows: String = rows.map(|row| format!("| {} | {} |\n", row.change, row.remedy)).collect();
    format!("| from {last} or older | what to do |\n|---|---|\n{rows}")
}

/// Compares the table that begins with the same heading row.
fn check(page: &str, table: &str) {
    let path = format!("{}/../../docs/{page}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).unwrap();
    let start = text.find(table.lines().next().unwrap()).expect("the page has the table");
    let end = text[start..].find("\n\n").map_or(text.len(), |length| start + length + 1);

    if std::env::var_os("RECORD").is_some() {
        return std::fs::write(path, [&text[..start], table, &text[end..]].concat()).unwrap();
    }
    assert_eq!(&text[start..end], table, "run this test with RECORD=1");
}

#[test]
fn the_manual_has_the_current_tables() {
    let rows: String = RETIRED.iter().map(retired_row).collect();
    check("compatibility.md", &format!("| Retired name | Last in | In Quorate, it |\n|---|---|---|\n{rows}"));
    for release in [Release::V3_6, Release::V3_5, Release::V3_4] {
        check("migration.md", &differences(release));
    }
}
