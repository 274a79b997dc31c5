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
    /// The v2 API is served, and authentication is enabled for v3.
    V2WithAuthentication,
    /// No setting chooses the format of the log.
    DefaultLog,
}

const fn difference(last: Release, condition: Condition, change: &'static str, remedy: &'static str) -> Difference {
    Difference { last, condition, change, remedy }
}

/// Each row has one change and one remedy. Those that can lose a lock come first.
#[rustfmt::skip]
pub static DIFFERENCES: &[Difference] = &[
    difference(V3_6, Condition::Authentication,
        "Patroni can lose its leader key, because it lists the members without a login.",
        "First upgrade Patroni to 4.0.8 or 4.1.1, or set `use_proxies: true`."),
    difference(V3_6, Condition::Authentication,
        "A client without a user loses its leases and locks, because all lease calls need a login.",
        "First give each lease holder a user."),
    difference(V3_6, Condition::Authentication,
        "Leases and locks expire behind an older `etcd grpc-proxy`, which renews them without a login.",
        "First replace each such proxy with Quorate's."),
    difference(V3_6, Condition::Authentication,
        "A lease needs permission for all its keys.",
        "Grant that permission to the lease holder."),
    difference(V3_6, Condition::Authentication,
        "As in etcd since 3.5.28 and 3.6.9, status, member list and alarms need a login.",
        "Give monitoring a user."),
    difference(V3_6, Condition::Authentication,
        "Compaction and `alarm disarm` need the role `root`.",
        "Give maintenance jobs that role."),
    difference(V3_6, Condition::Authentication,
        "`prev_kv` needs read permission.",
        "Grant it to the writers that use this option."),
    difference(V3_6, Condition::Always,
        "A read with `keys_only` reports no lease for its keys.",
        "Leave that option out where you need the lease."),
    difference(V3_6, Condition::Always,
        "Tables of `etcdctl` and `etcdutl` have box-drawing borders instead of vertical bars.",
        "Set `QUORATE_ETCD_VERSION` to your release in scripts."),
    difference(V3_5, Condition::V2WithAuthentication,
        "If authentication is enabled only for v3, the v2 API refuses everybody but root.",
        "Enable v2 authentication too. Its role `guest` lets clients without a user access all v2 keys."),
    difference(V3_5, Condition::Always,
        "`endpoint status`, `endpoint hashkv` and `snapshot status` have more columns.",
        "Set `QUORATE_ETCD_VERSION` to your release in scripts."),
    difference(V3_5, Condition::Always,
        "`snapshot status` counts only live keys.",
        "Set `QUORATE_ETCD_VERSION`."),
    difference(V3_5, Condition::Always,
        "`del KEY END` waits 2 s.",
        "Set `QUORATE_ETCD_VERSION`."),
    difference(V3_5, Condition::Always,
        "The JSON gateway ignores an unknown enum name instead of refusing it.",
        "Check the spelling of names such as `DESCEND` in new code."),
    difference(V3_5, Condition::Always,
        "Invalid JSON ends a stream of the gateway without an error.",
        "Check the JSON of new code."),
    difference(V3_5, Condition::Always,
        "The JSON gateway answers GET with 501 instead of 405.",
        "Check scripts that compare the status."),
    difference(V3_4, Condition::DefaultLog,
        "The log is JSON by default.",
        "For text, set `--logger=capnslog`, which etcd 3.4 also accepts."),
    difference(V3_4, Condition::Always,
        "A failed precondition is HTTP 400 instead of 412.",
        "Check scripts that compare the status."),
    difference(V3_4, Condition::Always,
        "`/health` has the field `reason`.",
        "Check scripts that compare the whole body."),
    difference(V3_4, Condition::Always,
        "The JSON gateway is also on with `--config-file`.",
        "To turn it off, set `enable-grpc-gateway: false`."),
];

/// Returns the differences for a user of this release whose configuration meets the conditions that `holds` accepts.
pub fn since(release: Release, holds: impl Fn(Condition) -> bool) -> impl Iterator<Item = &'static Difference> {
    let shows = move |condition| condition == Condition::Always || holds(condition);
    DIFFERENCES.iter().filter(move |difference| release <= difference.last && shows(difference.condition))
}
