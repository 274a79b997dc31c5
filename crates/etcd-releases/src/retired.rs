//! The table of the flags, values, commands and routes that etcd 3.7 no longer has, and what Quorate does with each.

use crate::Release::{self, V3_4, V3_5, V3_6};

/// The prefix that flags had before they became stable.
pub const EXPERIMENTAL: &str = "experimental-";

/// A row of the table.
#[derive(Debug)]
pub struct Retired {
    pub kind: Kind,
    /// A setting's name has no dashes in front, and a command's begins with its program.
    pub names: &'static [&'static str],
    /// The values of a setting to which the row applies. An empty list stands for all.
    pub values: &'static [&'static str],
    /// The last release that has the name.
    pub last: Release,
    pub fate: Fate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A flag of the server with its variable and its key in the file.
    Setting,
    /// A setting whose flag needs no value.
    Switch,
    Command,
    Route,
}

/// What becomes of a retired name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It stands for this setting or command.
    Alias(&'static str),
    /// It gives this setting this value.
    Sets(&'static str, &'static str),
    /// It switches this feature gate.
    Gate(&'static str),
    /// It is accepted, and has no effect for this reason.
    Harmless(&'static str),
    /// It is an error with this remedy.
    Refused(&'static str),
}

const TRUE: &[&str] = &["true", "True", "TRUE", "t", "T", "1"];
const NO_PROXY: &str = "the v2 proxy is off";

const fn row(
    kind: Kind,
    names: &'static [&'static str],
    values: &'static [&'static str],
    last: Release,
    fate: Fate,
) -> Retired {
    Retired { kind, names, values, last, fate }
}

/// The first row that fits counts. Any other setting with the prefix [`EXPERIMENTAL`] stands for the one without it.
#[rustfmt::skip]
pub static RETIRED: &[Retired] = {
    use Fate::{Alias, Gate, Harmless, Refused, Sets};
    use Kind::{Command, Route, Setting, Switch};
    &[
        row(Switch, &["debug"], TRUE, V3_4, Sets("log-level", "debug")),
        row(Switch, &["debug"], &[], V3_4, Harmless("it is the default")),
        row(Setting, &["logger"], &["capnslog"], V3_4, Sets("log-format", "console")),
        row(Setting, &["log-output"], &[], V3_4, Alias("log-outputs")),
        row(Setting, &["log-package-levels"], &[], V3_4, Harmless("`--log-level` applies to the whole log")),
        row(Setting, &["proxy"], &["on", "readonly", "true"], V3_5, Refused(
            "this process would become a member. Use `etcd gateway start --endpoints=...` instead, which forwards v2 and v3 (docs/proxies.md)")),
        row(Setting, &["proxy", "proxy-dial-timeout", "proxy-failure-wait", "proxy-read-timeout", "proxy-refresh-interval",
            "proxy-write-timeout"], &[], V3_5, Harmless(NO_PROXY)),
        row(Setting, &["discovery-fallback"], &["proxy"], V3_5, Harmless("a member that finds its cluster full exits instead of becoming a proxy")),
        row(Setting, &["auto-compaction-mode"], &[""], V3_5, Harmless("it means `periodic`, the default")),
        row(Setting, &["v2-deprecation"], &["not-yet"], V3_5, Harmless("v2 keys are always kept")),
        row(Setting, &["experimental-enable-v2v3"], &[""], V3_5, Harmless("it is the default")),
        row(Setting, &["experimental-enable-v2v3"], &[], V3_5, Refused(
            "the v2 API has its own keys, and would not find those under this prefix. Use `quorate ctl --v2 copy` to copy them from etcd, and remove the setting")),
        row(Setting, &["experimental-snapshot-catch-up-entries"], &[], V3_6, Alias("snapshot-catchup-entries")),
        row(Switch, &["experimental-compact-hash-check-enabled"], &[], V3_6, Gate("CompactHashCheck")),
        row(Switch, &["experimental-enable-lease-checkpoint"], &[], V3_6, Gate("LeaseCheckpoint")),
        row(Switch, &["experimental-enable-lease-checkpoint-persist"], &[], V3_6, Gate("LeaseCheckpointPersist")),
        row(Switch, &["experimental-initial-corrupt-check"], &[], V3_6, Gate("InitialCorruptCheck")),
        row(Switch, &["experimental-stop-grpc-service-on-defrag"], &[], V3_6, Gate("StopGRPCServiceOnDefrag")),
        row(Switch, &["experimental-txn-mode-write-with-shared-buffer"], &[], V3_6, Gate("TxnModeWriteWithSharedBuffer")),
        row(Command, &["etcdctl snapshot restore"], &[], V3_5, Alias("etcdutl snapshot restore")),
        row(Command, &["etcdctl snapshot status"], &[], V3_5, Alias("etcdutl snapshot status")),
        row(Command, &["etcdctl defrag --data-dir"], &[], V3_5, Alias("etcdutl defrag --data-dir")),
        row(Command, &["etcdutl backup"], &[], V3_5, Alias("ETCDCTL_API=2 etcdctl backup")),
        row(Command, &["etcdctl migrate"], &[], V3_4, Refused(
            "Quorate serves v2 keys as they are. Use etcd 3.4's etcdctl before the migration if you want them as v3 keys")),
        row(Command, &["etcdutl check v2store"], &[], V3_5, Refused(
            "Quorate keeps v2 keys, so no upgrade depends on this check. Use `ETCDCTL_API=2 etcdctl ls` to list them")),
        row(Route, &["/config/local/log"], &[], V3_4, Refused("use `--log-level` instead, and restart the member")),
    ]
};

/// Returns the rows of a setting, for any value.
pub fn rows_of_setting(name: &str) -> impl Iterator<Item = &'static Retired> {
    RETIRED.iter().filter(move |row| matches!(row.kind, Kind::Setting | Kind::Switch) && row.names.contains(&name))
}

/// Returns what becomes of a setting with this value, if the table has it.
pub fn setting(name: &str, value: &str) -> Option<Fate> {
    rows_of_setting(name).find(|row| row.values.is_empty() || row.values.contains(&value)).map(|row| row.fate)
}

/// Returns the error for a command or a route that is not served under this name, with its remedy.
pub fn refusal(name: &str) -> Option<String> {
    let row =
        RETIRED.iter().find(|row| matches!(row.kind, Kind::Command | Kind::Route) && row.names.contains(&name))?;
    let remedy = match row.fate {
        Fate::Refused(remedy) => remedy.to_owned(),
        Fate::Alias(other) => format!("use `{other}` instead"),
        _ => return None,
    };
    Some(format!("`{name}` was removed after etcd {}: {remedy}", row.last))
}
