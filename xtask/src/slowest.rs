//! Where the time of a run went.

use std::time::Duration;

/// How many suites, and how many tests, the end of a run names.
const SHOWN: usize = 10;

/// A suite or a test, and how long it took.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Timed {
    pub(crate) name: String,
    pub(crate) took: Duration,
}

impl Timed {
    /// Reads the line with which Go ends a test. Subtests are indented, and count as part of their test.
    pub(crate) fn of_go_test(suite: &str, line: &str) -> Option<Self> {
        let verdict = line.strip_prefix("--- PASS: ").or_else(|| line.strip_prefix("--- FAIL: "))?;
        let (test, seconds) = verdict.strip_suffix("s)")?.rsplit_once(" (")?;
        let took = Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?;
        Some(Self { name: format!("{suite} {test}"), took })
    }
}

/// A table of the slowest. One entry needs none.
pub(crate) fn table(title: &str, all: &[Timed]) -> String {
    if all.len() < 2 {
        return String::new();
    }

    let mut sorted: Vec<&Timed> = all.iter().collect();
    sorted.sort_by_key(|timed| std::cmp::Reverse(timed.took));
    let rows = sorted.iter().take(SHOWN).map(|timed| format!("{:7.1} s  {}\n", timed.took.as_secs_f64(), timed.name));
    format!("\n{title}:\n{}", rows.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slowest_tests_come_first_without_their_subtests() {
        let report =
            "=== RUN   TestA\n--- PASS: TestA (0.41s)\n    --- PASS: TestA/b (9.00s)\n--- FAIL: TestC (12.50s)";
        let tests: Vec<Timed> = report.lines().filter_map(|line| Timed::of_go_test("tls", line)).collect();
        assert_eq!(table("Slowest", &tests), "\nSlowest:\n   12.5 s  tls TestC\n    0.4 s  tls TestA\n");
    }
}
