//! The tree of commands, with their flags and texts.
//!
//! The commands that etcdutl also has keep its names and texts.

use super::OWN_PROGRAM;
use super::{bbolt, check, hash, import, in_place, recover, return_to_etcd, snapshot};
use quorate_cli_common::API_VERSION;
use quorate_cli_common::command_line::execute::{Action, run};
use quorate_cli_common::command_line::shell::completion;
use quorate_cli_common::command_line::tree::Command;
use quorate_cli_common::new_member::{DATA_DIR, INITIAL_CLUSTER, NAME, PEER_URLS, TOKEN, WAL_DIR};
use quorate_go_compat::flags::{Flag, Hint, Kind};

pub(super) const BUMP_REVISION: Flag =
    Flag::new("bump-revision", Kind::Uint, "How much to increase the latest revision after restore");
pub(super) const MARK_COMPACTED: Flag = Flag::new(
    "mark-compacted",
    Kind::Bool,
    "Mark the latest revision after restore as the point of scheduled compaction (required if --bump-revision > 0, \
     disallowed otherwise)",
);

/// The flags of `snapshot restore`.
pub const RESTORE_FLAGS: &[Flag] = &[
    DATA_DIR,
    WAL_DIR,
    INITIAL_CLUSTER,
    TOKEN,
    PEER_URLS,
    NAME,
    Flag::new(
        "skip-hash-check",
        Kind::Bool,
        "Ignore snapshot integrity hash value (required if copied from data directory)",
    ),
    Flag::new(
        "initial-memory-map-size",
        Kind::Uint,
        "Initial memory map size of the database in bytes. It uses the default value if not defined or defined to 0",
    )
    .or("10737418240"),
    BUMP_REVISION,
    MARK_COMPACTED,
];

static RETURN_FLAGS: [Flag; 2] = [
    Flag::new("dry-run", Kind::Bool, "Check the files and say which writes etcd will lack, but change nothing"),
    Flag::new("wal-dir", Kind::Text, "The --wal-dir of the member, if it has one"),
];

static IMPORT_FLAGS: [Flag; 9] = [
    DATA_DIR,
    WAL_DIR,
    Flag::new("etcd-wal-dir", Kind::Text, "The --wal-dir of etcd, if it had one"),
    INITIAL_CLUSTER,
    TOKEN,
    PEER_URLS,
    NAME,
    BUMP_REVISION,
    MARK_COMPACTED,
];

static RECOVER_FLAGS: [Flag; 9] = [
    DATA_DIR,
    WAL_DIR,
    Flag::new("old-wal-dir", Kind::Text, "The --wal-dir of the surviving member, if it had one"),
    Flag::new(
        "initial-cluster-token",
        Kind::Text,
        "Token of the new cluster, which must differ from that of the old cluster",
    )
    .or("recovered-cluster"),
    Flag::new("initial-advertise-peer-urls", Kind::Text, "Peer URLs of the new member (default: the old URLs)"),
    Flag::new("name", Kind::Text, "Name of the new member (default: the old name)"),
    Flag::new(
        "bump-revision",
        Kind::Uint,
        "How much to increase the revision (default: above all revisions of the old cluster). Earlier revisions are marked as \
         compacted, so that clients do not mistake the new cluster for the old one. 0 keeps the revision and the history",
    ),
    Flag::new("mark-compacted", Kind::Bool, "Implied unless --bump-revision is 0"),
    Flag::new("yes", Kind::Bool, "Do not ask for confirmation"),
];

static SNAPSHOT: [Command<Action>; 2] = [
    Command::leaf(
        "restore <filename> --data-dir {output dir} [options]",
        "Restores an etcd member snapshot to an etcd directory",
        run(snapshot::restore),
    )
    .long("Creates a data directory from a snapshot file, as etcdutl does. Without --bump-revision, a cluster that `quorate utl`\n\
           has restored raises its revision and compacts its history when it starts. `etcdutl` and --bump-revision=0 keep both.\n\
           `quorate recover --from=FILE` restores the same file, and also protects the locks of clients that kept running.")
    .with_recovery_guide()
    .flags(RESTORE_FLAGS),
    Command::leaf("status <filename>", "Gets backend snapshot status of a given file", run(snapshot::status)).long(
        "When --write-out is set to simple, this command prints out comma-separated status lists for each endpoint.\n\
         The items in the lists are hash, revision, total keys, total size.\n",
    )
    .with_recovery_guide(),
];

pub(super) static ROOT: Command<Action> = Command {
    inherited: &[
        Flag::new("write-out", Kind::Text, "set the output format (fields, json, protobuf, simple, table)")
            .short('w')
            .or("simple")
            .with_hint(Hint::OneOf(&["fields", "json", "protobuf", "simple", "table"])),
        Flag::new("timeout", Kind::Duration, "time to wait to obtain a file lock on db file, 0 to block indefinitely")
            .or("10s"),
    ],
    long: "Works on snapshot files and on the data directories of stopped members, as etcdutl does.",
    shows_recovery_guide: true,
    help_is_usage_only: true,
    ..Command::parent(
        "etcdutl",
        "",
        &[
            Command::parent("bbolt", "Inspects a snapshot file or the data file of etcd", &bbolt::COMMANDS).quorate_only(),
            Command::leaf("check [data dir]", "Verifies every checksum of a stopped member's files", run(check::check))
                .with_recovery_guide()
                .quorate_only()
                .flags(&[
                    Flag::new("data-dir", Kind::Text, "Path to the data directory of a stopped member"),
                    Flag::new("wal-dir", Kind::Text, "The --wal-dir of the member, if it has one"),
                ]),
            completion(Action::Completion),
            Command::leaf(
                "defrag",
                "Defragments the storage of the etcd",
                Action::Run { required: &["data-dir"], words: None, run: in_place::defrag },
            )
            .flags(&[Flag::new(
                "data-dir",
                Kind::Text,
                "Required. Defragments a data directory not in use by etcd.",
            )]),
            Command::leaf(
                "hashkv <filename>",
                "Prints the KV history hash of a given file",
                Action::Run { required: &[], words: Some(1), run: hash::hash },
            )
            .flags(&[Flag::new("rev", Kind::Int, "maximum revision to hash (default: latest revision)")]),
            Command::leaf("help [command]", "Help about any command", Action::Help),
            Command::leaf(
                "import <etcd data dir> --data-dir {output dir} [options]",
                "Migrates the data directory of a stopped etcd (3.4 to 3.7) into a new data directory",
                run(import::import),
            )
            .quorate_only()
            .flags(&IMPORT_FLAGS),
            Command::leaf(
                "migrate",
                "Migrates schema of etcd data dir files to make them compatible with different etcd version",
                Action::Run { required: &["data-dir", "target-version"], words: None, run: in_place::migrate },
            )
            .flags(&[
                Flag::new("data-dir", Kind::Text, "Path to the etcd data dir"),
                Flag::new(
                    "target-version",
                    Kind::Text,
                    "Target etcd version to migrate contents of data dir. Minimal value 3.5. \
                     Format \"X.Y\" for example 3.6.",
                ),
                Flag::new(
                    "force",
                    Kind::Bool,
                    "Ignore migration failure and forcefully override storage version. Not recommended.",
                ),
            ]),
            Command::leaf(
                "recover <surviving data dir> --data-dir {output dir} [options]",
                "Salvages a damaged data directory into a new single-node cluster",
                run(recover::recover),
            )
            .long(
                "Salvages a damaged data directory into a new single-node cluster, and leaves the old directory unchanged.\n\
                 It names every key that is lost. Restart the clients that kept running.",
            )
            .with_recovery_guide()
            .quorate_only()
            .flags(&RECOVER_FLAGS),
            Command::leaf(
                "return-to-etcd <data dir> [options]",
                "Puts back the files that etcd had before a migration in place",
                run(return_to_etcd::return_to_etcd),
            )
            .long(
                "Puts back the files that etcd had before a migration in place. etcd will lack all writes since the takeover.\n\
                 Stop Quorate on all members first, and then run this on each. It deletes nothing, and can be repeated.",
            )
            .quorate_only()
            .newer()
            .flags(&RETURN_FLAGS),
            Command::parent("snapshot <subcommand>", "Manages etcd node snapshots", &SNAPSHOT).with_recovery_guide(),
            Command::leaf("version", "Prints the version of etcdutl", Action::Version(print_version)),
        ],
    )
};

fn print_version(program: &str) {
    if program == OWN_PROGRAM {
        println!("quorate version: {}", env!("CARGO_PKG_VERSION"));
    }
    println!("etcdutl version: {}\nAPI version: {API_VERSION}", quorate_net::version::ETCD);
}
