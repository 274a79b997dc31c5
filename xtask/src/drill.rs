//! `cargo xtask drill`: the drill of `tests/go/faults`, for a given time and with a seed that no earlier run has used.

use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};

use crate::run::{Show, Total, tests};
use crate::tools::LeftOut;
use crate::{crates, go, releases};

/// Runs the drill. `DRILL_SEED` repeats an earlier run.
pub(crate) fn drill(duration: &str) -> Result<Total> {
    let seconds = seconds(duration).context("a duration is a number with s, m or h, such as 10m")?;
    let mut left_out = LeftOut::default();
    if !(left_out.allows_processes() && left_out.allows("faults") && left_out.allows("rolling upgrade")) {
        left_out.tell();
        bail!("the drill cannot run here");
    }

    releases::build()?;
    crates::build_program()?;
    go::build(&["faults"])?;

    let mut suite = go::suite("faults");
    suite.args(["-test.run=^TestDrill$", "-test.timeout=0"]).env("DRILL_SECONDS", seconds.to_string());
    if std::env::var_os("DRILL_SEED").is_none() {
        suite.env("DRILL_SEED", SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs().to_string());
    }
    tests("drill", &mut suite, Show::All)
}

fn seconds(duration: &str) -> Option<u64> {
    let in_unit = |(unit, seconds): (char, u64)| duration.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(seconds);
    [('s', 1), ('m', 60), ('h', 3_600)].into_iter().find_map(in_unit)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_duration_has_a_unit() {
        assert_eq!(["90s", "10m", "1h", "10", "h"].map(super::seconds), [Some(90), Some(600), Some(3_600), None, None]);
    }
}
