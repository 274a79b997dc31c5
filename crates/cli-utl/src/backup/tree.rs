//! The commands of `quorate backup`, with their flags and texts.

use super::prune::prune;
use super::verify::verify;
use super::{export, list, restore};
use crate::tree::{BUMP_REVISION, MARK_COMPACTED};
use quorate_cli_common::command_line::execute::{Action, run};
use quorate_cli_common::command_line::shell::completion;
use quorate_cli_common::command_line::tree::Command;
use quorate_cli_common::new_member::{DATA_DIR, INITIAL_CLUSTER, NAME, PEER_URLS, TOKEN, WAL_DIR};
use quorate_cli_common::restored::KEY_FILE;
use quorate_cli_common::retention::{KEEP, KEEP_DAILY, KEEP_HOURLY};
use quorate_go_compat::flags::{Flag, Hint, Kind};

const TO: Flag = Flag::new(
    "to",
    Kind::Text,
    "The restore point: a revision, a time (\"2026-12-24T10:15:00Z\", \"2h ago\"), or \"end\"",
)
.or("end");
const SERIES: Flag = Flag::new(
    "order",
    Kind::Text,
    "Beginning of the name of a backup series, as `list` shows it, if several clusters share the destination",
);

/// Commands that decrypt nothing accept the flag too, so that a script can pass it to every command.
const UNUSED_KEY_FILE: Flag =
    Flag::new(KEY_FILE.name, Kind::Text, "Ignored, because this command needs no key").with_hint(Hint::File);

const ACCEPT_DIFFERENCES: Flag = Flag::new(
    "accept-differences",
    Kind::Bool,
    "Continue even if the restored data differs from the data of the member that uploaded it",
);

static RESTORE_FLAGS: [Flag; 12] = [
    TO,
    SERIES,
    KEY_FILE,
    ACCEPT_DIFFERENCES,
    DATA_DIR,
    WAL_DIR,
    INITIAL_CLUSTER,
    TOKEN,
    PEER_URLS,
    NAME,
    BUMP_REVISION,
    MARK_COMPACTED,
];

pub(crate) static ROOT: Command<Action> = Command::parent(
    "backup",
    "Lists, verifies, exports and prunes the continuous backup that `quorate ctl backup start` writes",
    &[
        completion(Action::Completion),
        Command::leaf(
            "export <url> <filename>",
            "Writes a restore point as an etcd snapshot file, for etcdutl and `quorate utl`",
            run(export),
        )
        .flags(&[TO, SERIES, KEY_FILE, ACCEPT_DIFFERENCES])
        .with_recovery_guide()
        .example("PROGRAM export s3://backups/prod etcd.db --to=\"2h ago\""),
        Command::leaf("help [command]", "Help about any command", Action::Help),
        Command::leaf("list <url>", "Lists the backup series, and the periods for which point-in-time recovery is possible", run(list))
            .flags(&[UNUSED_KEY_FILE])
            .with_recovery_guide()
            .example("PROGRAM list s3://backups/prod"),
        Command::leaf("prune <url>", "Removes the objects that are past their retention", run(prune))
            .with_recovery_guide()
            .flags(&[
                KEEP,
                KEEP_HOURLY,
                KEEP_DAILY,
                SERIES,
                UNUSED_KEY_FILE,
                Flag::new("running", Kind::Text, "Beginning of the name of the backup series to which the members still upload"),
                Flag::new("dry-run", Kind::Bool, "Only list the objects that would be removed"),
            ])
            .long("The members prune the backup automatically, with the retention that was given to `quorate ctl backup start`.\n\
                   That retention also applies here, except for the periods that you set with flags.")
            .example("PROGRAM prune /backup --keep=24h --dry-run"),
        Command::leaf(
            "restore <url> --data-dir {output dir} [options]",
            "Creates a data directory from a restore point, like `etcdutl snapshot restore`; prefer `quorate recover`",
            run(restore),
        )
        .long("Creates a data directory from a restore point. Without --bump-revision, the cluster raises its revision and compacts\n\
               its history when it starts. --bump-revision=0 keeps both. `quorate recover` also protects the locks of running clients.")
        .with_recovery_guide()
        .flags(&RESTORE_FLAGS)
        .example("PROGRAM restore s3://backups/prod --to=\"2026-12-24T10:15:00Z\" --data-dir=new"),
        Command::leaf(
            "verify <url>",
            "Restores into a temporary directory, compares the result with the members' data, and reads all other objects",
            run(verify),
        )
        .flags(&[TO, SERIES, KEY_FILE])
        .with_recovery_guide()
        .example("PROGRAM verify s3://backups/prod"),
    ],
)
.with_recovery_guide();

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_cli_common::command_line::select::{Selection, select};

    #[test]
    fn every_command_takes_the_key_file() {
        for command in ["export", "list", "prune", "restore", "verify"] {
            let words = [command, "/backup", "--key-file=backup.key"].map(str::to_owned);
            assert!(matches!(select(&ROOT, "quorate backup", &words), Selection::Run(..)), "{command}");
        }
    }
}
