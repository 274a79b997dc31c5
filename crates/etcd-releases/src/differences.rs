//! The changes in behavior that a user of an older etcd meets after a migration, each with what to do.

use crate::Release::{self, V3_4, V3_5, V3_6};

/// The variable that makes `etcdctl` and `etcdutl` print what an older release printed.
pub const OUTPUT_VARIABLE: &str = "QUORATE_ETCD_VERSION";

#[derive(Debug)]
pub struct Difference {
    /// The last release with the old behavior.
    pub last: Release,
    pub condition: Condition,
    pub change: &'static str,
    pub remedy: &'static str,
}

/// The configuration in which a difference shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Always,
    /// Authentication is enabled.
    Authentication,
    /// etcd has the v2 API off, and no setting says so.
    V2OffByDefault,
    /// No setting chooses the format of the log.
    DefaultLog,
}

const fn difference(last: Release, condition: Condition, change: &'static str, remedy: &'static str) -> Difference {
    Difference { last, condition, change, remedy }
}

#[rustfmt::skip]
pub static DIFFERENCES: &[Difference] = &[
    difference(V3_6, Condition::Always,
        "Tables of `etcdctl` and `etcdutl` have box-drawing borders, and no longer split at vertical bars.",
        "Set `QUORATE_ETCD_VERSION` to your release in scripts."),
    difference(V3_5, Condition::V2OffByDefault,
        "The v2 API is on by default, so clients can store and read v2 keys. With v3 authentication, only root can.",
        "Set `--enable-v2=false`, which etcd 3.4 and 3.5 accept too."),
    difference(V3_5, Condition::Always,
        "`endpoint status`, `endpoint hashkv` and `snapshot status` have more columns, and `del KEY END` waits 2 s.",
        "Set `QUORATE_ETCD_VERSION` to your release in scripts."),
    difference(V3_5, Condition::Always,
        "The JSON gateway ignores an unknown enum name instead of refusing it, and answers GET with 501 instead of 405.",
        "Check the spelling of names such as `DESCEND` in new code."),
    difference(V3_5, Condition::Authentication,
        "Status, member list and alarms need a login, and compaction needs the role `root`, as in the last releases of 3.5.",
        "Give monitoring a user, and the user that compacts that role."),
    difference(V3_4, Condition::DefaultLog,
        "The log is JSON instead of text.",
        "Set `--log-format=console`, and check your log filters."),
    difference(V3_4, Condition::Always,
        "A failed precondition is HTTP 400 instead of 412, and `/health` has the field `reason`.",
        "Check scripts that compare the status or the whole body."),
];

/// Returns the differences for a user of this release whose configuration meets the conditions that `holds` accepts.
pub fn since(release: Release, holds: impl Fn(Condition) -> bool) -> impl Iterator<Item = &'static Difference> {
    let shows = move |condition| condition == Condition::Always || holds(condition);
    DIFFERENCES.iter().filter(move |difference| release <= difference.last && shows(difference.condition))
}
