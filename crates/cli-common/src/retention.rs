//! The retention flags `--keep`, `--keep-hourly` and `--keep-daily` of `ctl backup start` and `backup prune`.

use quorate_go_compat::duration_text;
use quorate_go_compat::flags::{Flag, Kind, Values};
use quorate_proto::quoratepb::BackupRetention;
use std::time::Duration;

pub const KEEP: Flag = Flag::new("keep", Kind::Duration, "Retention of every revision (initially 168h)");
pub const KEEP_HOURLY: Flag =
    Flag::new("keep-hourly", Kind::Duration, "Retention of the last restore point of each hour (initially 720h)");
pub const KEEP_DAILY: Flag =
    Flag::new("keep-daily", Kind::Duration, "Retention of the last restore point of each day (initially 8760h)");

/// Why the retention flags are refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RetentionError {
    /// A period is negative.
    #[error("--{flag} must not be negative")]
    Negative { flag: &'static str },
}

/// The retention periods that the flags give, s.
#[derive(Clone, Copy, Debug)]
pub struct RetentionFlags([Option<i64>; 3]);

impl RetentionFlags {
    /// Parses the flags.
    pub fn read(values: &Values) -> Result<Self, RetentionError> {
        let mut given = [None; 3];
        for (seconds, name) in given.iter_mut().zip(["keep", "keep-hourly", "keep-daily"]) {
            // A negative duration reads as zero, which would remove everything.
            if values.given(name).is_some_and(|text| text.starts_with('-')) {
                return Err(RetentionError::Negative { flag: name });
            }
            *seconds =
                values.is_given(name).then(|| i64::try_from(values.duration(name).as_secs()).unwrap_or(i64::MAX));
        }
        Ok(Self(given))
    }

    pub fn is_empty(self) -> bool {
        self.0 == [None; 3]
    }

    pub fn is_complete(self) -> bool {
        !self.0.contains(&None)
    }

    /// Returns `kept`, with the times that the flags give replacing its own.
    pub fn apply_to(self, kept: BackupRetention) -> BackupRetention {
        let [all_s, hourly_s, daily_s] = self.0;
        BackupRetention {
            all_s: all_s.unwrap_or(kept.all_s),
            hourly_s: hourly_s.unwrap_or(kept.hourly_s),
            daily_s: daily_s.unwrap_or(kept.daily_s),
        }
    }
}

/// A retention as people read it.
pub fn describe(retention: BackupRetention) -> String {
    let BackupRetention { all_s, hourly_s, daily_s } = retention;
    let [all, hourly, daily] = [all_s, hourly_s, daily_s].map(|seconds| {
        let text = duration_text(Duration::from_secs(seconds.unsigned_abs()));
        text.strip_suffix("h0m0s").map_or_else(|| text.clone(), |hours| format!("{hours}h"))
    });
    format!("everything for {all}, each hour for {hourly}, each day for {daily}")
}
