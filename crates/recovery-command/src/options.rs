//! The command line of `quorate recover`: its own flags, among those of a member.

use super::error::OptionsError;
use quorate_backup::target::Target;
use quorate_go_compat::parse_duration;
use quorate_recovery_rules::flags::RecoveryFlags;
use quorate_server_config::{Config, Parsed};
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
  --drill               make a harmless copy: it has another cluster ID, never writes to the source, and stops nobody else
  --undo                go back to the data from before the last recovery, or serve again after a fence that was a mistake
  --fence=ID            stop the cluster with this timeline ID although it serves; the refusal prints the ID
  --lock-pause=DURATION how long after the loss no new lock is granted, so that holders of lost locks notice (default 60s)
  --dry-run             only show the members and the backup, and change nothing
  --yes                 do not ask for confirmation

The member's configuration names the other members and proves that you may do this. Without any, it is taken from the variable
QUORATE_RECOVER_FLAGS, or else from /etc/quorate/quorate.yaml.

To undo changes of some keys, use `quorate ctl rollback`. If the only data directory that is left is damaged, use `quorate utl recover`.
`quorate utl snapshot restore`, `quorate backup restore` and `--force-new-cluster` are etcd's way, which protects no running client.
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
/// The TTL of a session in etcd's recipes.
const LOCK_PAUSE_S: i64 = 60;
const LOCK_PAUSE_MAX: Duration = Duration::from_secs(24 * 3_600);

/// The options that the operator gave.
#[derive(Debug, Default)]
pub(super) struct Options {
    pub(super) flags: RecoveryFlags,
    pub(super) to: Option<Target>,
    pub(super) series: String,
    pub(super) is_dry_run: bool,
    pub(super) assumes_yes: bool,
}

/// Reads the command line and the member's configuration. Returns `None` if the command line asks for help.
pub(super) fn read(arguments: &[String]) -> Result<Option<(Options, Config)>, OptionsError> {
    let (options, mut settings) = split(arguments)?;
    let environment = quorate_server_config::environment();
    if settings.is_empty() && !environment.iter().any(|(name, _)| name == "ETCD_CONFIG_FILE" || name == "ETCD_NAME") {
        settings = match environment.iter().find(|(name, _)| name == SETTINGS_VARIABLE) {
            Some((_, words)) => words.split_whitespace().map(str::to_owned).collect(),
            None if Path::new(PACKAGE_SETTINGS).exists() => vec![format!("--config-file={PACKAGE_SETTINGS}")],
            None => Vec::new(),
        };
    }

    match quorate_server_config::parse(&settings, &environment)? {
        Parsed::Run(config) => Ok(Some((options, *config))),
        Parsed::Help | Parsed::Version => Ok(None),
    }
}

/// Returns the command's own flags, and all other words.
fn split(arguments: &[String]) -> Result<(Options, Vec<String>), OptionsError> {
    let (mut options, mut others) = (Options::default(), Vec::new());
    let mut flags = RecoveryFlags { lock_pause_s: LOCK_PAUSE_S, ..RecoveryFlags::default() };
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        let (name, attached) = word.split_once('=').map_or((word.as_str(), None), |(name, value)| (name, Some(value)));
        let mut value = || {
            let value = attached.or_else(|| words.next().map(String::as_str));
            value.filter(|value| !value.is_empty()).ok_or_else(|| OptionsError::MissingValue { flag: name.to_owned() })
        };
        match name {
            "--from" => flags.from = Some(value()?.to_owned()),
            "--to" => {
                options.to =
                    Some(Target::parse(value()?, SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default())?)
            }
            "--order" => options.series = value()?.to_owned(),
            "--lost" => flags.lost.extend(value()?.split(',').map(str::to_owned)),
            "--lock-pause" => {
                let pause = parse_duration(value()?).map_err(OptionsError::InvalidLockPause)?;
                flags.lock_pause_s = pause.min(LOCK_PAUSE_MAX).as_secs().cast_signed();
            }
            "--fence" => {
                let id = u64::from_str_radix(value()?, 16);
                flags.fenced.push(id.map_err(|_| OptionsError::InvalidFenceId)?);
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
