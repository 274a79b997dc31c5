//! The command line of `quorate recover`: its own flags, among those of a member.

use super::error::OptionsError;
use quorate_backup::target::Target;
use quorate_go_compat::parse_nanoseconds;
use quorate_recovery_rules::flags::RecoveryFlags;
use quorate_server_config::{Config, Parsed};
use quorate_store::lock_pause::PAUSE_S_MAX;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The text of `quorate recover --help`.
pub const HELP: &str = "Disaster recovery: restores a cluster that has permanently lost its quorum, or does a point-in-time recovery.

Start all members that you have, including those without data, and run this command on the machine of one of them. It shows what
each member and the backup hold, asks for confirmation, and makes a new cluster from the newest data. The members keep their old
data in their data directories.

To prevent a split brain, the command refuses to run while the old cluster answers, at its peer ports or through its backup.
To make a copy of a cluster, for example for staging, use --drill.

Usage:
  quorate recover [flags] [the member's flags or --config-file=FILE]

Flags:
  --from=SOURCE         a member's name, \"backup\", the URL of a continuous backup, or the absolute path of a snapshot file on this
                        member (default: the newest data)
  --to=POINT            the restore point: a revision or a time in the backup, such as \"2026-12-24T10:15:00Z\" or \"2h ago\"
  --order=NAME          the name of a backup series, or a prefix of it, if several clusters share the backup destination
  --lost=NAME,...       members that do not answer, and that you have verified are not running
  --drill               make a harmless copy: it has another cluster ID, never writes to the source, and replaces only earlier drills
  --undo                go back to the data from before the last recovery, or serve again after a fence that was a mistake
  --fence=ID            stop the cluster with this timeline ID although it serves; the refusal prints the ID
  --lock-pause=DURATION how long after the loss no new lock is granted, so that holders of lost locks notice. With less than a
                        lock's TTL, it can have two holders (default: as long as the locks' TTLs, and at least 60s)
  --dry-run             only show the members and the backup, and change nothing
  --yes                 do not ask for confirmation

The member's configuration names the other members and proves that you may do this. Without any, it is taken from the variable
QUORATE_RECOVER_FLAGS, or else from /etc/quorate/quorate.yaml.

To undo changes of some keys, use `quorate ctl rollback`. If the only data directory that is left is damaged, use `quorate utl recover`.
`quorate utl snapshot restore`, `quorate backup restore` and `--force-new-cluster` are etcd's way, which can give a lock two holders.
";

/// The flags of the command, for a shell that completes them. Those that take a value end in `=`.
pub const FLAGS: &[&str] = &[
    "--from=",
    "--to=",
    "--order=",
    "--lost=",
    "--lock-pause=",
    "--dry-run",
    "--yes",
    "--drill",
    "--undo",
    "--fence=",
];

const PACKAGE_SETTINGS: &str = "/etc/quorate/quorate.yaml";
const SETTINGS_VARIABLE: &str = "QUORATE_RECOVER_FLAGS";

/// The options that the operator gave.
#[derive(Debug, Default)]
pub(super) struct Options {
    pub(super) flags: RecoveryFlags,
    pub(super) to: Option<Target>,
    pub(super) series: String,
    pub(super) is_dry_run: bool,
    pub(super) assumes_yes: bool,
    /// The `--quorate-backup-to` of the member's configuration.
    pub(super) configured_backup: String,
}

/// Reads the command line and the member's configuration. Returns `None` if the command line asks for help.
pub(super) fn read(arguments: &[String]) -> Result<Option<(Options, Config)>, OptionsError> {
    let (options, words) = split(arguments, SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())?;
    let environment = quorate_server_config::environment();
    let settings = member_flags(words, &environment, Path::new(PACKAGE_SETTINGS).exists());

    match quorate_server_config::parse(&settings, &environment)? {
        Parsed::Run(config) => Ok(Some((Options { configured_backup: config.backup.to.clone(), ..options }, *config))),
        Parsed::Help | Parsed::Version => Ok(None),
    }
}

/// Returns the member's flags: the `words` of the command line, or a default if nothing configures a member.
fn member_flags(words: Vec<String>, environment: &[(String, String)], has_package_settings: bool) -> Vec<String> {
    if !words.is_empty() || environment.iter().any(|(name, _)| name == "ETCD_CONFIG_FILE" || name == "ETCD_NAME") {
        return words;
    }
    match environment.iter().find(|(name, _)| name == SETTINGS_VARIABLE) {
        Some((_, flags)) => flags.split_whitespace().map(str::to_owned).collect(),
        None if has_package_settings => vec![format!("--config-file={PACKAGE_SETTINGS}")],
        None => Vec::new(),
    }
}

/// Returns the command's own flags, and all other words. `now` is the time since 1970.
fn split(arguments: &[String], now: Duration) -> Result<(Options, Vec<String>), OptionsError> {
    let (mut options, mut others) = (Options::default(), Vec::new());
    let mut flags = RecoveryFlags::default();
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        let (name, attached) = word.split_once('=').map_or((word.as_str(), None), |(name, value)| (name, Some(value)));
        let mut value = || {
            let value = attached.or_else(|| words.next().map(String::as_str));
            value.filter(|value| !value.is_empty()).ok_or_else(|| OptionsError::MissingValue { flag: name.to_owned() })
        };
        match name {
            "--from" => flags.from = Some(value()?.to_owned()),
            "--to" => options.to = Some(Target::parse(value()?, now)?),
            "--order" => options.series = value()?.to_owned(),
            "--lost" => flags.lost.extend(value()?.split(',').map(str::to_owned)),
            "--lock-pause" => {
                let pause_ns = parse_nanoseconds(value()?).map_err(OptionsError::InvalidLockPause)?;
                let pause = Duration::from_nanos(pause_ns.try_into().map_err(|_| OptionsError::NegativeLockPause)?);
                flags.lock_pause_s = Some(pause.as_secs().cast_signed().min(PAUSE_S_MAX));
            }
            "--fence" => {
                let id = u64::from_str_radix(value()?, 16);
                flags.may_fence.push(id.map_err(|_| OptionsError::InvalidFenceId)?);
            }
            "--dry-run" | "--yes" | "--drill" | "--undo" if attached.is_some() => {
                return Err(OptionsError::UnexpectedValue { flag: name.to_owned() });
            }
            "--drill" => flags.is_drill = true,
            "--undo" => flags.is_undo = true,
            "--dry-run" => options.is_dry_run = true,
            "--yes" => options.assumes_yes = true,
            _ => others.push(word.clone()),
        }
    }

    (flags.has_target, flags.goes_back) = (options.to.is_some(), options.to.is_some_and(|to| to != Target::End));
    if flags.is_undo && (flags.has_target || flags.is_drill) {
        return Err(OptionsError::UndoConflict);
    }
    Ok((Options { flags, ..options }, others))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::words;

    fn parse(line: &str) -> Result<(Options, Vec<String>), OptionsError> {
        split(&words(line), Duration::from_secs(10_000))
    }

    fn flags(line: &str) -> RecoveryFlags {
        parse(line).unwrap().0.flags
    }

    #[test]
    fn own_flags_are_taken_out_from_among_those_of_the_member() {
        let (options, others) =
            parse("--name m1 --from m2 --yes --data-dir=/d --order=2026 --dry-run --drill").unwrap();
        assert_eq!(others, ["--name", "m1", "--data-dir=/d"]);
        assert_eq!((options.flags.from.as_deref(), options.series.as_str()), (Some("m2"), "2026"));
        assert!(options.assumes_yes && options.is_dry_run && options.flags.is_drill && !options.flags.is_undo);

        let (options, _) = parse("").unwrap();
        assert!(!options.assumes_yes && !options.is_dry_run && !options.flags.may_replace_serving());
    }

    #[test]
    fn lost_members_and_fenced_clusters_accumulate() {
        let flags = flags("--lost=a,b --fence=00000000000000ff --lost c --fence 10");
        assert_eq!(flags.lost, ["a", "b", "c"]);
        assert_eq!(flags.may_fence, [255, 16]);
    }

    #[test]
    fn only_a_target_before_the_end_goes_back() {
        for (line, to, goes_back) in [
            ("", None, false),
            ("--to=end", Some(Target::End), false),
            ("--to=12", Some(Target::Revision(12)), true),
            ("--to=1h", Some(Target::Time(6_400)), true),
        ] {
            let (options, _) = parse(line).unwrap();
            assert_eq!((options.to, options.flags.has_target, options.flags.goes_back), (to, to.is_some(), goes_back));
        }
    }

    #[test]
    fn the_lock_pause_is_optional_and_has_a_maximum() {
        let pauses =
            ["", "--lock-pause=0s", "--lock-pause=2m", "--lock-pause=100h"].map(|line| flags(line).lock_pause_s);
        assert_eq!(pauses, [None, Some(0), Some(120), Some(86_400)]);
    }

    #[test]
    fn wrong_flags_are_refused() {
        let conflict = "--undo takes the data from before the last recovery, so --to and --drill do not apply";
        for (line, message) in [
            ("--from", "--from needs a value"),
            ("--lost=", "--lost needs a value"),
            ("--yes=false", "--yes takes no value"),
            ("--fence=m1", "--fence needs an ID in hexadecimal digits, as the refusal prints it"),
            ("--lock-pause=5", "time: missing unit in duration \"5\""),
            ("--lock-pause=-5s", "--lock-pause cannot be negative; 0s turns the pause off"),
            ("--to=0", "\"0\" is no revision and no time: say \"10m ago\" or \"2026-12-24T10:15:00Z\""),
            ("--undo --to=end", conflict),
            ("--drill --undo", conflict),
        ] {
            assert_eq!(parse(line).unwrap_err().to_string(), message, "{line}");
        }
    }

    #[test]
    fn every_flag_that_completion_offers_is_parsed_and_has_help() {
        for flag in FLAGS {
            let line = if flag.ends_with('=') { format!("{flag}0") } else { (*flag).to_owned() };
            // A value that is refused shows that the flag is known, too.
            assert_eq!(parse(&line).map(|(_, others)| others).unwrap_or_default(), [""; 0], "{flag}");
            assert!(HELP.contains(&format!("\n  {flag}")), "{flag}");
        }
    }

    #[test]
    fn the_default_configuration_applies_only_if_no_member_is_configured() {
        let variable = |name: &str| (name.to_owned(), "--name=a  --data-dir=/d".to_owned());
        let ours = [variable(SETTINGS_VARIABLE)];
        assert_eq!(member_flags(words("--name=b"), &ours, true), ["--name=b"]);
        for name in ["ETCD_NAME", "ETCD_CONFIG_FILE"] {
            assert!(
                member_flags(Vec::new(), &[variable(SETTINGS_VARIABLE), variable(name)], true).is_empty(),
                "{name}"
            );
        }

        assert_eq!(member_flags(Vec::new(), &ours, true), ["--name=a", "--data-dir=/d"]);
        assert_eq!(member_flags(Vec::new(), &[], true), ["--config-file=/etc/quorate/quorate.yaml"]);
        assert!(member_flags(Vec::new(), &[], false).is_empty());
    }
}
