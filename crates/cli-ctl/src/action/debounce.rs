//! Debouncing (`--wait`), which makes a burst of changes cause only one reload or restart.

use std::time::Duration;

use quorate_go_compat::flags::Values;
use quorate_go_compat::parse_duration;
use tokio::time::{Instant, timeout};

use super::watch_cache::WatchCache;
use quorate_cli_common::failure::Failure;

/// The default for the longest wait, in quiet periods. consul-template has the same factor.
const PERIODS_MAX: u32 = 4;

/// How long a command waits for further changes.
#[derive(Clone, Copy)]
pub(super) struct Debounce {
    period: Duration,
    /// The longest wait if the keys keep changing.
    wait_max: Duration,
}

impl Debounce {
    pub(super) fn read(values: &Values) -> Result<Self, Failure> {
        let text = values.text("wait");
        let times: Result<Vec<Duration>, _> = text.split(':').map(parse_duration).collect();
        match times.ok().filter(|_| !text.contains('-')).as_deref() {
            Some(&[period]) => Ok(Self { period, wait_max: period * PERIODS_MAX }),
            Some(&[period, wait_max]) if period <= wait_max => Ok(Self { period, wait_max }),
            _ => Err(Failure::arguments(format!(
                "--wait needs a time, or a time and a longer one, like 2s:10s, not {text:?}"
            ))),
        }
    }

    /// Follows the keys until they stop changing. The future may be dropped at any time.
    pub(super) async fn wait(self, cache: &mut WatchCache) -> Result<(), Failure> {
        let began = Instant::now();
        while let Some(left) = self.wait_max.checked_sub(began.elapsed())
            && let Ok(changes) = timeout(self.period.min(left), cache.next()).await
        {
            changes?;
        }
        Ok(())
    }
}
