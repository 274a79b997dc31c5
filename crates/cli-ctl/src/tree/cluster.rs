//! Commands about the whole cluster and its endpoints.

use super::{Action, CLUSTER, leaf, topic};
use crate::action::only_cluster::ONLY_CLUSTER;
use crate::action::{alarm, backup, downgrade, endpoint, health, import, snapshot, top};
use quorate_cli_common::command_line::tree::{Command, Lookup};
use quorate_cli_common::new_member::{DATA_DIR, INITIAL_CLUSTER, NAME, PEER_URLS, TOKEN, WAL_DIR};
use quorate_cli_common::retention::{KEEP, KEEP_DAILY, KEEP_HOURLY};
use quorate_go_compat::flags::{Flag, Hint, Kind};

pub(super) const ALARM: Command<Action> = topic!("alarm", "Alarm related commands").group(CLUSTER).children(&[
    leaf("disarm", "Disarms all alarms", &alarm::disarm).example("PROGRAM alarm disarm"),
    leaf("list", "Lists all alarms", &alarm::list).example("PROGRAM alarm list"),
]);

const BACKUP_START_FLAGS: [Flag; 6] = [
    KEEP,
    KEEP_HOURLY,
    KEEP_DAILY,
    Flag::new(
        "new-destination",
        Kind::Bool,
        "Begin again in a directory whose backup was destroyed, and is not just unmounted",
    ),
    Flag::new("unencrypted", Kind::Bool, "Continue without encryption after the members' key file has been removed"),
    ONLY_CLUSTER,
];

pub(super) const BACKUP: Command<Action> = Command::parent("backup", "Manages the continuous backup, for point-in-time recovery", &[])
    .group(CLUSTER)
    .long("The continuous backup uploads every change to an object store or a directory. It allows point-in-time recovery of the whole cluster or of some keys.")
    .with_recovery_guide()
    .children(&[
        leaf(
            "start [url]",
            "Starts a backup to a destination: s3://, gs://, az:// or a directory that all members share",
            &backup::start,
        )
        .flags(&BACKUP_START_FLAGS)
        .with_recovery_guide()
        .example("PROGRAM backup start s3://backups/prod\nPROGRAM backup start /mnt/backup --keep=24h"),
        leaf("status", "Shows the restore points, and fails if the newest changes cannot be restored", &backup::status)
            .with_recovery_guide()
            .example("PROGRAM backup status"),
        leaf("stop", "Uploads the last changes and stops the backup; the uploaded data is kept", &backup::stop)
            .with_recovery_guide()
            .example("PROGRAM backup stop"),
    ]);

pub(super) const IMPORT: Command<Action> =
    leaf("import --data-dir {output dir} [options]", "Migrates a running etcd cluster to Quorate", &import::import)
        .group(CLUSTER)
        .long(
            "Copies a running etcd (3.4 to 3.7) into the data directory of a new member, and follows every change \
             there until you type \"cut over\". Revisions, history and leases stay the same. Import one member, \
             start it, and add the others with empty data directories. The command waits while etcd does not answer.",
        )
        .flags(&[
            DATA_DIR,
            WAL_DIR,
            INITIAL_CLUSTER,
            TOKEN,
            PEER_URLS,
            NAME,
            Flag::new(
                "prefix",
                Kind::Text,
                "Import only the keys below this directory, with their leases, users and quotas",
            ),
            Flag::new(
                "now",
                Kind::Bool,
                "Cut over as soon as the copy has caught up, without waiting for a confirmation",
            ),
        ])
        .example("PROGRAM --endpoints=10.0.0.1:2379 import --data-dir=new");

const CLUSTER_FLAG: Flag = Flag::new("cluster", Kind::Bool, "use all endpoints from the cluster member list");

pub(super) const DEFRAG: Command<Action> =
    leaf("defrag", "Defragments the storage of the etcd members with given endpoints", &endpoint::defragment)
        .group(CLUSTER)
        .flags(&[
            CLUSTER_FLAG,
            Flag::new("data-dir", Kind::Text, "defragment the data directory of a stopped member instead")
                .with_hint(Hint::File),
        ])
        .example("PROGRAM defrag --cluster");

pub(super) const DOWNGRADE: Command<Action> =
    topic!("downgrade", "Downgrade related commands").group(CLUSTER).children(&[
        leaf("cancel", "Cancel the ongoing downgrade action to cluster", &downgrade::cancel)
            .example("PROGRAM downgrade cancel"),
        leaf("enable <TARGET_VERSION>", "Start a downgrade action to cluster", &downgrade::enable)
            .example("PROGRAM downgrade enable 3.6"),
        leaf(
            "validate <TARGET_VERSION>",
            "Validate downgrade capability before starting downgrade",
            &downgrade::validate,
        )
        .example("PROGRAM downgrade validate 3.6"),
    ]);

pub(super) const ENDPOINT: Command<Action> = Command {
    inherited: &[CLUSTER_FLAG],
    ..topic!("endpoint", "Endpoint related commands").group(CLUSTER).children(&[
        leaf("hashkv", "Prints the KV history hash for each endpoint in --endpoints", &endpoint::hash_kv)
            .flags(&[Flag::new("rev", Kind::Int, "maximum revision to hash (default: latest revision)")])
            .example("PROGRAM endpoint hashkv --cluster --rev=1234"),
        leaf("health", "Checks the healthiness of endpoints specified in `--endpoints` flag", &endpoint::health)
            .example("PROGRAM endpoint health --cluster"),
        leaf("status", "Prints out the status of endpoints specified in `--endpoints` flag", &endpoint::status)
            .long(
                "When --write-out is set to simple, this command prints out comma-separated status lists for each \
                 endpoint.\nThe items in the lists are endpoint, ID, version, db size, is leader, is learner, raft \
                 term, raft index, raft applied index, errors.",
            )
            .example("PROGRAM endpoint status --cluster -w table"),
    ])
};

pub(super) const MOVE_LEADER: Command<Action> = leaf(
    "move-leader <transferee-member-id>",
    "Transfers leadership to another etcd cluster member.",
    &endpoint::move_leader,
)
.group(CLUSTER)
.example("PROGRAM --endpoints=10.0.0.1:2379,10.0.0.2:2379 move-leader node2");

pub(super) const QUORATE_MOVE_LEADER: Command<Action> =
    Command { usage: "move-leader <member name or ID>", ..MOVE_LEADER.completing(Lookup::Voter) };

const SNAPSHOT_EXAMPLES: &str = "  # Save snapshot to a given file
  PROGRAM snapshot save /backup/etcd-snapshot.db
  
  # Get snapshot from given address and save it to file
  PROGRAM snapshot save --endpoints=127.0.0.1:3000 /backup/etcd-snapshot.db
  
  # Get snapshot from given address with certificates
  PROGRAM --endpoints=https://127.0.0.1:2379 --cacert=/etc/etcd/ca.crt --cert=/etc/etcd/etcd.crt --key=/etc/etcd/etcd.key snapshot save /backup/etcd-snapshot.db
  
  # Get snapshot with certain user and password
  PROGRAM --user=root --password=password123 snapshot save /backup/etcd-snapshot.db
  
  # Get snapshot from given address with timeout
  PROGRAM --endpoints=https://127.0.0.1:2379 --dial-timeout=20s snapshot save /backup/etcd-snapshot.db
  
  # Save snapshot with desirable time format
  PROGRAM snapshot save /mnt/backup/etcd/backup_$(date +%Y%m%d_%H%M%S).db";

const SNAPSHOT_RESTORE: Command<Action> = Command {
    words: Hint::File,
    ..leaf("restore <filename> [options]", "Creates a data directory from a snapshot file", &snapshot::restore)
        .long(
            "Creates a data directory from a snapshot file. Without --bump-revision, a cluster that `quorate ctl` has restored \
             raises its revision and compacts its history when it starts. `etcdctl` and --bump-revision=0 keep both.",
        )
        .flags(quorate_cli_utl::RESTORE_FLAGS)
        .example("PROGRAM snapshot restore backup.db --data-dir=/var/lib/quorate")
        .with_recovery_guide()
        .quorate_only()
};

const SNAPSHOT_SAVE: Command<Action> = Command {
    usage_examples: SNAPSHOT_EXAMPLES,
    words: Hint::File,
    ..leaf("save <filename>", "Stores an etcd node backend snapshot to a given file", &snapshot::save)
        .with_recovery_guide()
};

const SNAPSHOT_STATUS: Command<Action> = Command {
    words: Hint::File,
    ..leaf("status <filename>", "Checks a snapshot file, and prints its hash, revision and size", &snapshot::status)
        .example("PROGRAM snapshot status backup.db -w table")
        .quorate_only()
        .newer()
};

pub(super) const SNAPSHOT: Command<Action> = Command {
    group: CLUSTER,
    shows_recovery_guide: true,
    usage_examples: SNAPSHOT_EXAMPLES,
    ..Command::parent("snapshot", "Manages etcd node snapshots", &[SNAPSHOT_RESTORE, SNAPSHOT_SAVE, SNAPSHOT_STATUS])
};

const ALLOW_STALE: Flag = Flag::new(
    "allow-stale",
    Kind::Bool,
    "save even if no quorum confirms the member's data, but never over a newer snapshot",
);

pub(super) const QUORATE_SNAPSHOT: Command<Action> =
    SNAPSHOT.children(&[SNAPSHOT_RESTORE, SNAPSHOT_SAVE.flags(&[ALLOW_STALE]), SNAPSHOT_STATUS]);

pub(super) const HEALTH: Command<Action> =
    leaf("health [options]", "Checks the health of the cluster, once or continuously", &health::health)
        .group(CLUSTER)
        .flags(&[
            CLUSTER_FLAG,
            Flag::new("interval", Kind::Duration, "time between two checks").or("10s"),
            Flag::new(
                "report",
                Kind::Text,
                "write this file for a support request, without values or secrets (implies --cluster)",
            )
            .with_hint(Hint::File),
            Flag::new("watch", Kind::Bool, "keep checking, and show each change"),
        ])
        .example(
            "PROGRAM health --cluster\nPROGRAM health --watch --interval=5s\nPROGRAM health --report=support.json",
        );

pub(super) const TOP: Command<Action> =
    leaf("top [options]", "Shows a live view of members, request rates, latencies and alarms", &top::top)
        .group(CLUSTER)
        .flags(&[
            Flag::new("interval", Kind::Duration, "Time between two refreshes").or("2s"),
            Flag::new("once", Kind::Bool, "Take two samples, print the result and exit"),
            Flag::new(
                "by",
                Kind::Text,
                "Show the busiest keys, prefixes, users, addresses or clients instead of the members",
            )
            .with_hint(Hint::OneOf(&["keys", "prefixes", "users", "addresses", "clients"])),
            Flag::new("last", Kind::Text, "With --by: the last minute, hour or day")
                .or("minute")
                .with_hint(Hint::OneOf(&["minute", "hour", "day"])),
            Flag::new("sort", Kind::Text, "With --by: sort by calls, bytes or work")
                .or("calls")
                .with_hint(Hint::OneOf(&["calls", "bytes", "work"])),
            Flag::new("rows", Kind::Uint, "With --by: maximum number of rows; 0 for all").or("20"),
        ])
        .example("PROGRAM top\nPROGRAM top --by=clients\nPROGRAM top --by=prefixes --last=hour --sort=bytes --once");
