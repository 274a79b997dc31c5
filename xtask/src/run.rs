//! Runs one program and counts the tests that its output reports.
//!
//! It owns the counting in the reports of cargo, go, pytest, Maven and Node; what is run, and in which order, is `steps`.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::failures;
use crate::slowest::Timed;

/// How many tests passed and failed. A program that fails without a report counts as one failure.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Total {
    pub(crate) passed: u64,
    pub(crate) failed: u64,
    /// Parts that could not run here.
    pub(crate) left_out: usize,
    /// What the failed ones said, each under the name of its program.
    pub(crate) failures: Vec<String>,
    pub(crate) suite_times: Vec<Timed>,
    /// Only Go reports the time of each test.
    pub(crate) test_times: Vec<Timed>,
}

impl Total {
    /// Both together.
    pub(crate) fn and(mut self, other: Self) -> Self {
        self.passed += other.passed;
        self.failed += other.failed;
        self.left_out += other.left_out;
        self.failures.extend(other.failures);
        self.suite_times.extend(other.suite_times);
        self.test_times.extend(other.test_times);
        self
    }

    /// So many of each, with nothing to repeat.
    fn of(passed: u64, failed: u64) -> Self {
        Self { passed, failed, ..Self::default() }
    }

    /// One check that has no report of its own.
    pub(crate) fn of_check(passed: bool) -> Self {
        Self::of(u64::from(passed), u64::from(!passed))
    }
}

/// The repository's root.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask is a directory of the root").to_owned()
}

/// Whether this is the release check, which adds what is too slow for every change. The tests read the same variable.
pub(crate) fn is_release_check() -> bool {
    std::env::var_os("RELEASE_CHECK").is_some_and(|value| value == "1")
}

/// Whether this is CI, where nothing may be left out.
pub(crate) fn is_ci() -> bool {
    std::env::var_os("CI").is_some()
}

/// Where cargo builds.
pub(crate) fn target_dir() -> PathBuf {
    match std::env::var_os("CARGO_TARGET_DIR") {
        Some(path) => std::path::absolute(&path).unwrap_or_else(|_| path.into()),
        None => root().join("target"),
    }
}

/// cargo for the product's workspace.
pub(crate) fn cargo() -> Command {
    let mut command = plain_cargo();
    command.envs(kept_builds("workspace"));
    command
}

/// cargo, as it started us.
pub(crate) fn plain_cargo() -> Command {
    builder(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// Returns a command for cargo, or for a script that calls it, that finds the same builds current as it would in a shell.
pub(crate) fn builder(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root());

    // `cargo run` has described this package in variables. The build script of `ring` watches some of them, so a cargo that inherited
    // them would compile `ring` and every crate above it again.
    for (name, _) in std::env::vars_os() {
        if ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command
}

/// Returns the variable that makes cargo keep compiled crates outside the checkout, if `.ci/run` has named a directory for them.
pub(crate) fn kept_builds(workspace: &str) -> Option<(&'static str, PathBuf)> {
    let directory = PathBuf::from(std::env::var_os("QUORATE_KEPT_BUILDS")?);
    Some(("CARGO_BUILD_BUILD_DIR", directory.join(workspace)))
}

/// The builds of this run. They happen at many depths and on several threads, and return no [`Total`].
static BUILD_TIMES: Mutex<Vec<Timed>> = Mutex::new(Vec::new());

/// Runs a build, and reports its time.
pub(crate) fn timed<Built>(name: &str, build: impl FnOnce() -> Result<Built>) -> Result<Built> {
    let started = Instant::now();
    let built = build()?;

    let took = started.elapsed();
    eprintln!("ok   {name}: {:.1} s", took.as_secs_f64());
    BUILD_TIMES.lock().expect("nothing panics with the lock").push(Timed { name: name.to_owned(), took });
    Ok(built)
}

pub(crate) fn build_times() -> Vec<Timed> {
    BUILD_TIMES.lock().expect("nothing panics with the lock").clone()
}

/// Returns the same command with the lowest priority, so that it takes no processor from tests that depend on time.
pub(crate) fn at_low_priority(command: &Command) -> Command {
    let mut nice = Command::new("nice");
    nice.args(["-n", "19"]).arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => nice.env(name, value),
            None => nice.env_remove(name),
        };
    }
    nice.current_dir(command.get_current_dir().map_or_else(root, Path::to_owned));
    nice
}

/// What a line of a report adds to the total.
pub(crate) fn counted(line: &str) -> Total {
    if let Some(report) = line.strip_prefix("test result: ") {
        let number = |word: &str| {
            let before = report.split(word).next().filter(|before| before.len() < report.len())?;
            before.trim_end().rsplit([' ', '.', ';']).next()?.parse().ok()
        };
        return Total::of(number(" passed").unwrap_or(0), number(" failed").unwrap_or(0));
    }
    if let Some(total) = counted_of_others(line) {
        return total;
    }
    let line = line.trim_start();
    Total::of(u64::from(line.starts_with("--- PASS: ")), u64::from(line.starts_with("--- FAIL: ")))
}

/// Our own last line and that of pytest, and the summaries of Maven's classes and of Node's runs.
fn counted_of_others(line: &str) -> Option<Total> {
    if let [passed, "passed,", failed, "failed"] = line.split(' ').collect::<Vec<_>>()[..] {
        return Some(Total::of(passed.parse().ok()?, failed.parse().ok()?));
    }
    if let Some(report) = line.strip_prefix("===").and_then(|line| line.strip_suffix("===")) {
        let words: Vec<&str> = report.split([' ', ',', '=']).filter(|word| !word.is_empty()).collect();
        let number = |wanted: &[&str]| -> u64 {
            words
                .windows(2)
                .filter(|pair| wanted.contains(&pair[1]))
                .filter_map(|pair| pair[0].parse::<u64>().ok())
                .sum()
        };
        let failed = number(&["failed", "error", "errors", "skipped", "xfailed", "xpassed"]);
        return Some(Total::of(number(&["passed"]), failed));
    }
    let field = |name: &str| line.split_once(name)?.1.split(',').next()?.trim().parse::<u64>().ok();
    if let (true, Some(run)) = (line.contains("Time elapsed:"), field("Tests run:")) {
        let failed = field("Failures:")? + field("Errors:")? + field("Skipped:")?;
        return Some(Total::of(run.checked_sub(failed)?, failed));
    }
    let node = |name: &str| line.strip_prefix(name)?.parse::<u64>().ok();
    if let Some(passed) = node("# pass ") {
        return Some(Total::of(passed, 0));
    }
    let failed = ["# fail ", "# cancelled ", "# skipped ", "# todo "].iter().find_map(|name| node(name))?;
    Some(Total::of(0, failed))
}

/// Runs a program that must work for anything else to make sense.
pub(crate) fn required(command: &mut Command) -> Result<()> {
    let status = command.status().with_context(|| format!("cannot run {}", command.get_program().display()))?;
    ensure!(status.success(), "{command:?} failed");
    Ok(())
}

/// Runs a check that passes or fails as a whole, its output going to ours.
pub(crate) fn check(name: &str, command: &mut Command) -> Result<Total> {
    let started = Instant::now();
    let status = command.status().with_context(|| format!("cannot run {}", command.get_program().display()))?;
    let mut total = Total::of_check(status.success());
    if !status.success() {
        total.failures.push(format!("{name}: its output is above"));
    }
    Ok(conclude(name, total, started, None))
}

/// How much of a test program's output is shown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Show {
    /// Every line as it comes.
    All,
    /// Nothing but the failures, at the end of the run. CI keeps no files, so there a failed program shows all its output.
    Failures,
}

/// Runs a test program and adds up its report.
pub(crate) fn tests(name: &str, command: &mut Command, show: Show) -> Result<Total> {
    let started = Instant::now();
    let log_path = target_dir().join("test-logs").join(name.replace(['/', ' '], "-")).with_extension("log");
    let mut log = create_log(&log_path).with_context(|| format!("creating {}", log_path.display()))?;
    if show == Show::Failures {
        command.stderr(log.try_clone()?);
    }

    let mut child = command
        .stdout(Stdio::piped())
        .spawn()
        .with_context(|| format!("cannot run {}", command.get_program().display()))?;
    let output = child.stdout.take().expect("stdout is piped");
    let mut total = Total::default();
    for line in BufReader::new(output).split(b'\n') {
        let line = line.context("reading the test program's output")?;
        let line = String::from_utf8_lossy(&line);
        total = total.and(counted(&line));
        total.test_times.extend(Timed::of_go_test(name, &line));
        if show == Show::All {
            println!("{line}");
        }
        log.write_all(format!("{line}\n").as_bytes()).with_context(|| format!("writing {}", log_path.display()))?;
    }

    let cpu = cpu_time(child.id());
    let success = child.wait().context("waiting for the test program")?.success();
    if !success && total.failed == 0 {
        total.failed = 1;
    }
    if !success {
        let printed = std::fs::read(&log_path).with_context(|| format!("reading {}", log_path.display()))?;
        let printed = String::from_utf8_lossy(&printed);
        if show == Show::Failures && is_ci() {
            print!("{printed}");
        }
        let describe = |text| format!("{name}: {text}\n(the whole output is in {})", log_path.display());
        total.failures.extend(failures::of(&printed).into_iter().map(describe));
    }
    Ok(conclude(name, total, started, cpu))
}

fn create_log(path: &Path) -> std::io::Result<File> {
    std::fs::create_dir_all(path.parent().expect("a log lies in a directory"))?;
    File::create(path)
}

/// Returns the CPU time of a process that has not been waited for yet, with that of the children for which it has waited.
fn cpu_time(process: u32) -> Option<Duration> {
    let status = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The four times are the 14th to 17th field, in hundredths of a second. The name is the second, and may hold blanks.
    let times = status.rsplit_once(')')?.1.split_whitespace().skip(11).take(4);
    let ticks: u64 = times.map(|field| field.parse::<u64>().ok()).sum::<Option<_>>()?;
    Some(Duration::from_millis(10 * ticks))
}

/// A test program that is ready to run, under the name of its report.
pub(crate) type Suite = (String, Command);

/// Runs suites in their order, so many at a time: they wait for leases to end and servers to come back most of the time,
/// each on servers of its own.
pub(crate) fn side_by_side(suites: Vec<Suite>, lanes: usize) -> Result<Total> {
    let waiting = Mutex::new(suites.into_iter());
    let next = || waiting.lock().expect("no lane panics with the list in hand").next();
    let lane = || -> Result<Total> {
        let mut total = Total::default();
        while let Some((name, mut command)) = next() {
            total = total.and(tests(&name, &mut command, Show::Failures)?);
        }
        Ok(total)
    };
    std::thread::scope(|scope| {
        let running: Vec<_> = (0..lanes).map(|_| scope.spawn(lane)).collect();
        let ended = running.into_iter().map(|lane| lane.join().expect("running a suite does not panic"));
        ended.reduce(|total, lane| Ok(total?.and(lane?))).unwrap_or(Ok(Total::default()))
    })
}

fn conclude(name: &str, mut total: Total, started: Instant, cpu: Option<Duration>) -> Total {
    let (word, took) = (if total.failed == 0 { "ok  " } else { "FAIL" }, started.elapsed());
    let cpu = cpu.map(|cpu| format!(", {} s of CPU", cpu.as_secs())).unwrap_or_default();
    println!("{word} {name}: {} passed, {} failed, {:.1} s{cpu}", total.passed, total.failed, took.as_secs_f64());
    total.suite_times.push(Timed { name: name.to_owned(), took });
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_builder_does_not_inherit_the_description_of_this_package() {
        let inherits = |mut command: Command| command.arg("CARGO_MANIFEST_DIR").output().unwrap().status.success();
        assert!(inherits(Command::new("printenv")));
        assert!(!inherits(builder("printenv")));
    }

    #[test]
    fn reports_of_cargo_and_go_are_counted() {
        let total = Total::of;
        assert_eq!(
            counted("test result: ok. 12 passed; 0 failed; 0 ignored; 0 measured; 3 filtered out"),
            total(12, 0)
        );
        assert_eq!(counted("test result: FAILED. 3 passed; 14 failed; 0 ignored"), total(3, 14));
        assert_eq!(counted("--- PASS: TestRange (0.41s)"), total(1, 0));
        assert_eq!(counted("    --- FAIL: TestRange/sort (0.41s)"), total(0, 1));
        assert_eq!(counted("=== RUN   TestRange"), total(0, 0));
        assert_eq!(counted("ok"), total(0, 0));
        assert_eq!(counted("17 passed, 1 failed"), total(17, 1));
    }

    #[test]
    fn reports_of_pytest_maven_and_node_are_counted() {
        let total = Total::of;
        assert_eq!(counted("==== 1 failed, 9 passed, 2 errors, 104 warnings in 6.32s ===="), total(9, 3));
        assert_eq!(
            counted("============================== 10 passed in 13.33s =============================="),
            total(10, 0)
        );
        assert_eq!(
            counted("=================================== FAILURES ==================================="),
            total(0, 0)
        );
        let class =
            "[ERROR] Tests run: 7, Failures: 1, Errors: 2, Skipped: 0, Time elapsed: 3.1 s <<< FAILURE! -- in Keys";
        assert_eq!(counted(class), total(4, 3));
        assert_eq!(counted("[INFO] Tests run: 7, Failures: 0, Errors: 0, Skipped: 0"), total(0, 0));
        assert_eq!(counted("# pass 12"), total(12, 0));
        assert_eq!(counted("# fail 2"), total(0, 2));
        assert_eq!(counted("# tests 14"), total(0, 0));
    }

    #[test]
    fn a_program_that_fails_without_a_report_is_a_failure() {
        let mut command = Command::new("sh");
        let total = tests("xtask/example", command.args(["-c", "echo reason >&2; exit 1"]), Show::Failures).unwrap();
        assert_eq!((total.passed, total.failed), (0, 1));
        assert!(total.failures[0].starts_with("xtask/example: reason\n"), "{:?}", total.failures);
    }
}
