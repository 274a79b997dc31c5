//! What the failed tests said, picked out of the output of the program that ran them.
//!
//! A run prints tens of thousands of lines, and whoever looks at a red one reads its end first: `main` repeats there
//! what is found here.

use std::collections::BTreeMap;

/// How many lines of one test are repeated.
const LINES_MAX: usize = 12;

/// How much of a line is repeated, in characters.
const LINE_LENGTH_MAX: usize = 400;

/// The marks with which `go test -v` says whose lines follow.
const GO_MARKS: [&str; 4] = ["=== RUN ", "=== NAME ", "=== CONT ", "=== PAUSE "];

/// These lines in a Go test's output are left out: the results of subtests, and a server's log below the level of errors.
const NOT_SAID: [&str; 4] = ["--- ", "{\"level\":\"debug", "{\"level\":\"info", "{\"level\":\"warn"];

/// How pytest, Node's runner and Maven begin the line that names a failure.
const NAMED: [&str; 4] = ["FAILED ", "ERROR ", "not ok ", "[ERROR] "];

/// One text for each failed test: its name and what it said. The program's last lines if no test can be made out.
pub(crate) fn of(output: &str) -> Vec<String> {
    let mut found = of_go(output);
    found.extend(of_cargo(output));
    // What pytest repeats of a log has its levels in a column.
    let is_name = |rest: &str| !rest.starts_with(' ');
    let names = |line: &&str| NAMED.iter().any(|start| line.trim_start().strip_prefix(start).is_some_and(is_name));
    found.extend(output.lines().filter(names).map(cut));
    if found.is_empty() {
        found.push(last(&output.lines().collect::<Vec<_>>()));
    }
    found
}

fn of_go(output: &str) -> Vec<String> {
    let mut said = BTreeMap::<&str, Vec<&str>>::new();
    let mut failed = Vec::new();
    let mut current = "";
    let mut panicked = None;
    for (at, line) in output.lines().enumerate() {
        if let Some(name) = GO_MARKS.iter().find_map(|mark| line.strip_prefix(mark)) {
            current = name.trim();
        } else if let Some(name) = line.trim_start().strip_prefix("--- FAIL: ") {
            failed.push(name.split(" (").next().unwrap_or(name));
        } else if line.starts_with("panic: ") && panicked.is_none() {
            panicked = Some(at);
        } else if line.starts_with("    ") && !NOT_SAID.iter().any(|start| line.trim_start().starts_with(start)) {
            said.entry(current).or_default().push(line);
        }
    }
    // A test fails with its subtests: it is named only if it said something itself, or has none that failed.
    let has_failed_subtest = |name: &str| failed.iter().any(|other| other.starts_with(&format!("{name}/")));
    let mut texts: Vec<String> = failed
        .iter()
        .filter(|name| said.contains_key(*name) || !has_failed_subtest(name))
        // The servers' logs come behind a test's own words.
        .map(|name| [*name].into_iter().chain(said.get(name).into_iter().flatten().copied().take(LINES_MAX)))
        .map(|lines| lines.map(cut).collect::<Vec<_>>().join("\n"))
        .collect();
    texts.extend(panicked.map(|at| output.lines().skip(at).take(LINES_MAX).map(cut).collect::<Vec<_>>().join("\n")));
    texts
}

fn of_cargo(output: &str) -> Vec<String> {
    let sections = output.split("\n---- ").skip(1);
    sections
        .filter_map(|section| {
            let (name, rest) = section.split_once(" stdout ----\n")?;
            let own = rest.split("\nfailures:\n").next().unwrap_or(rest);
            Some(format!("{name}\n{}", last(&own.lines().filter(|line| !line.is_empty()).collect::<Vec<_>>())))
        })
        .collect()
}

fn last(lines: &[&str]) -> String {
    lines[lines.len().saturating_sub(LINES_MAX)..].iter().map(|line| cut(line)).collect::<Vec<_>>().join("\n")
}

fn cut(line: &str) -> String {
    line.chars().take(LINE_LENGTH_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_go_test_is_named_with_its_own_lines() {
        let output = "=== RUN   TestRange\n=== RUN   TestRange/sort\n=== RUN   TestRange/limit\n\
                      === NAME  TestRange/sort\n    range_test.go:7: want 1, got 2\n\
                      === NAME  TestRange/limit\n    range_test.go:9: fine\n\
                      --- FAIL: TestRange (0.10s)\n    --- FAIL: TestRange/sort (0.05s)\n    --- PASS: TestRange/limit (0.05s)\n";
        assert_eq!(of(output), ["TestRange/sort\n    range_test.go:7: want 1, got 2"]);
    }

    #[test]
    fn a_go_program_that_panics_is_shown_from_there() {
        let found = of("=== RUN   TestPut\npanic: test timed out after 15m0s\n\tTestPut (14m)\n");
        assert_eq!(found, ["panic: test timed out after 15m0s\n\tTestPut (14m)"]);
    }

    #[test]
    fn a_failed_rust_test_is_named_with_its_panic() {
        let output = "failures:\n\n---- revisions::grow stdout ----\npanicked at lib.rs:1:\nboom\n\n\nfailures:\n    revisions::grow\n";
        assert_eq!(of(output), ["revisions::grow\npanicked at lib.rs:1:\nboom"]);
    }

    #[test]
    fn other_reports_name_failures_in_one_line_and_the_rest_is_shown_by_its_end() {
        assert_eq!(
            of("ERROR    db.py:1 lost\nFAILED test_a.py::test_b - assert 1 == 2\n"),
            ["FAILED test_a.py::test_b - assert 1 == 2"]
        );
        assert_eq!(of("one\ntwo\n"), ["one\ntwo"]);
    }
}
