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
    /// The v2 API is served, and authentication is enabled for v3.
    V2WithAuthentication,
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
    difference(V3_6, Condition::Always,
        "A read with `keys_only` reports no lease for its keys.",
        "Leave that option out where you need the lease."),
    difference(V3_6, Condition::Authentication,
        "As in etcd since 3.5.28 and 3.6.9, status, member list, alarms and all lease calls need a login. Compaction and `alarm disarm` \
         need the role `root`. A lease needs permission for all its keys, and `prev_kv` needs read permission.",
        "Give monitoring and lease holders a user, and maintenance jobs that role. First replace each `etcd grpc-proxy` with \
         Quorate's, since older ones renew leases without a login. Patroni lists the members without its user, and \
         would lose its leader key: first upgrade it to 4.0.8 or 4.1.1, or set `use_proxies: true`."),
    difference(V3_6, Condition::V2OffByDefault,
        "The v2 API is on by default, so clients can store and read v2 keys. With v3 authentication, only root can, unless \
         v2 authentication was once enabled: its old users then count again.",
        "Set `ETCD_ENABLE_V2=false`, or `enable-v2: false` if you use a configuration file. etcd starts with these too."),
    difference(V3_5, Condition::V2WithAuthentication,
        "If authentication is enabled only for v3, the v2 API refuses everybody but root.",
        "Enable v2 authentication, too. Its role `guest` keeps the keys open."),
    difference(V3_5, Condition::Always,
        "`endpoint status`, `endpoint hashkv` and `snapshot status` have more columns, the last counts only live keys, and `del KEY END` waits 2 s.",
        "Set `QUORATE_ETCD_VERSION` to your release in scripts."),
    difference(V3_5, Condition::Always,
        "The JSON gateway ignores an unknown enum name instead of refusing it, ends a stream with invalid JSON without an error, and answers GET with 501 instead of 405.",
        "Check the spelling of names such as `DESCEND` in new code."),
    difference(V3_4, Condition::DefaultLog,
        "The log is JSON, unless you choose text.",
        "`--logger=capnslog` does so, also in etcd 3.4. Check your log filters."),
    difference(V3_4, Condition::Always,
        "A failed precondition is HTTP 400 instead of 412, `/health` has the field `reason`, and the JSON gateway is also on with `--config-file`.",
        "Check scripts that compare the status or the whole body."),
];

/// Returns the differences for a user of this release whose configuration meets the conditions that `holds` accepts.
pub fn since(release: Release, holds: impl Fn(Condition) -> bool) -> impl Iterator<Item = &'static Difference> {
    let shows = move |condition| condition == Condition::Always || holds(condition);
    DIFFERENCES.iter().filter(move |difference| release <= difference.last && shows(difference.condition))
}
