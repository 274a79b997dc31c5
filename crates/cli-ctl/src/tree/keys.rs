//! The flags and help of the commands that read, write and watch keys and their history.

use super::{Action, CONSISTENCY, KEY_VALUE, leaf};
use crate::action::change::SHOW_VALUES;
use crate::action::only_cluster::ONLY_CLUSTER;
use crate::action::{history, kv, maintenance, revision, rollback, txn, watch};
use quorate_cli_common::command_line::tree::{Command, Lookup};
use quorate_cli_common::restored::{BACKUP, BACKUP_SERIES, KEY_FILE};
use quorate_go_compat::flags::{Flag, Hint, Kind};

/// The flags of `get`. etcdctl has all of them except the first four.
const QUORATE_GET_FLAGS: &[Flag] = &[
    Flag::new("at", Kind::Text, "Read the keys as of a point in time: \"10m ago\" or \"2026-12-24T10:15:00Z\""),
    BACKUP,
    KEY_FILE,
    BACKUP_SERIES,
    CONSISTENCY,
    Flag::new("order", Kind::Text, "Order of results; ASCEND or DESCEND (ASCEND by default)")
        .with_hint(Hint::OneOf(&["ASCEND", "DESCEND"])),
    Flag::new("sort-by", Kind::Text, "Sort target; CREATE, KEY, MODIFY, VALUE, or VERSION")
        .with_hint(Hint::OneOf(&["CREATE", "KEY", "MODIFY", "VALUE", "VERSION"])),
    Flag::new("limit", Kind::Int, "Maximum number of results"),
    Flag::new("prefix", Kind::Bool, "Get keys with matching prefix"),
    Flag::new("from-key", Kind::Bool, "Get keys that are greater than or equal to the given key using byte compare"),
    Flag::new("rev", Kind::Int, "Specify the kv revision"),
    Flag::new("keys-only", Kind::Bool, "Get only the keys"),
    Flag::new("count-only", Kind::Bool, "Get only the count"),
    Flag::new("print-value-only", Kind::Bool, "Only write values when using the \"simple\" output format"),
    Flag::new("min-create-rev", Kind::Int, "Minimum create revision"),
    Flag::new("max-create-rev", Kind::Int, "Maximum create revision"),
    Flag::new("min-mod-rev", Kind::Int, "Minimum modification revision"),
    Flag::new("max-mod-rev", Kind::Int, "Maximum modification revision"),
    Flag::new("stream", Kind::Bool, "Use the RangeStream RPC"),
];

/// `get`; also an operation of a transaction.
const GET_FLAGS: &[Flag] = QUORATE_GET_FLAGS.split_at(4).1;

pub(super) const QUORATE_GET: Command<Action> = Command { action: Some(&kv::get_at), ..GET.flags(QUORATE_GET_FLAGS) };

pub(super) const GET: Command<Action> =
    leaf("get [options] <key> [range_end]", "Gets the key or a range of keys", &kv::get)
        .completing(Lookup::Key)
        .group(KEY_VALUE)
        .flags(GET_FLAGS)
        .example(
            "PROGRAM get greeting\nPROGRAM get config/ --prefix --keys-only\n\
             PROGRAM get a z --limit=10 --sort-by=MODIFY --order=DESCEND -w json",
        );

/// `put`; also an operation of a transaction.
pub(super) const PUT: Command<Action> = leaf(
    "put [options] <key> <value> (<value> can also be given from stdin)",
    "Puts the given key into the store",
    &kv::put,
)
.completing(Lookup::Key)
.group(KEY_VALUE)
.long(
    "Puts the given key into the store.

A <value> that begins with '-' would be read as a flag; '--' in front of it ends the flags:

  put <key> -- <value>
  put -- <key> <value>

Without a <value>, and without --ignore-value, the value is read from standard input:

  cat file | put <key>
",
)
.flags(&[
    Flag::new("lease", Kind::Text, "lease ID (in hexadecimal) to attach to the key").or("0"),
    Flag::new("prev-kv", Kind::Bool, "return the previous key-value pair before modification"),
    Flag::new("ignore-value", Kind::Bool, "updates the key using its current value"),
    Flag::new("ignore-lease", Kind::Bool, "updates the key using its current lease"),
])
.example("PROGRAM put greeting hello\nPROGRAM put config/limits --lease=32695410dcc0ca06 < limits.json");

/// `del`; also an operation of a transaction.
pub(super) const DEL: Command<Action> =
    leaf("del [options] <key> [range_end]", "Removes the specified key or range of keys [key, range_end)", &kv::delete)
        .completing(Lookup::Key)
        .group(KEY_VALUE)
        .flags(&[
            Flag::new("prefix", Kind::Bool, "delete keys with matching prefix"),
            Flag::new("prev-kv", Kind::Bool, "return deleted key-value pairs"),
            Flag::new(
                "from-key",
                Kind::Bool,
                "delete keys that are greater than or equal to the given key using byte compare",
            ),
            Flag::new("range", Kind::Bool, "delete range of keys"),
        ])
        .example("PROGRAM del greeting\nPROGRAM del config/ --prefix --prev-kv");

pub(super) const TXN: Command<Action> =
    leaf("txn [options]", "Txn processes all the requests in one transaction", &txn::txn)
        .group(KEY_VALUE)
        .long(
            "Txn processes all the requests in one transaction.

A transaction is read from standard input in three parts, each ended by an empty line: conditions, the requests if all
of them hold, and the requests if one does not.

  mod(\"key1\") > \"0\"

  put key1 \"overwrote-key1\"

  put key1 \"created-key1\"
  put key2 \"some extra key\"

A condition compares ver (or version), c (create), m (mod), val (value) or lease of a key by =, !=, < or >.
",
        )
        .flags(&[Flag::new("interactive", Kind::Bool, "Input transaction in interactive mode").short('i')]);

const PHYSICAL: Flag =
    Flag::new("physical", Kind::Bool, "'true' to wait for compaction to physically remove all old revisions");

pub(super) const QUORATE_COMPACTION: Command<Action> = COMPACTION.flags(&[ONLY_CLUSTER, PHYSICAL]);

pub(super) const COMPACTION: Command<Action> = Command {
    aliases: &["compact"],
    ..leaf("compaction [options] <revision>", "Compacts the event history in etcd", &maintenance::compact)
        .group(KEY_VALUE)
        .flags(&[PHYSICAL])
        .example("PROGRAM compaction 1234")
};

pub(super) const HISTORY: Command<Action> = leaf(
    "history <key or prefix>",
    "Shows the earlier values of a key",
    &history::history,
)
.completing(Lookup::Key)
.group(KEY_VALUE)
.long(
    "Shows each value that a key has had since the last compaction, with its time, author and revision. A long value
is shown as its difference from the previous one. With --backup, it reads the backup instead of the cluster, from
its beginning to its last upload.

With --prefix, it shows one line for each revision that wrote keys of the prefix, with its author, but without values.
Add --since to get every revision from then to the present, or an error. --backup then supplies only the compacted part.",
)
.flags(&[
    BACKUP,
    KEY_FILE,
    BACKUP_SERIES,
    Flag::new("at", Kind::Text, "With --backup: the time or revision up to which the history is read"),
    Flag::new("prefix", Kind::Bool, "list the revisions that wrote keys which begin with the name"),
    Flag::new("since", Kind::Text, "with --prefix: the time or revision at which the list begins, such as \"1h ago\""),
    Flag::new("decode", Kind::Text, "shell command that reads a value and prints it as text, such as \"auger decode\""),
    Flag::new("whole", Kind::Bool, "print each value whole and on one line, instead of differences"),
])
.example(
    "PROGRAM history greeting\nPROGRAM history greeting --backup=s3://backups/prod\n\
             PROGRAM history web/ --prefix --since=\"1h ago\"\n\
             PROGRAM history /registry/deployments/shop/web --decode=\"auger decode\"",
);

pub(super) const REVISION: Command<Action> =
    leaf("revision [options]", "Shows the current revision, or the revision at a point in time", &revision::revision)
        .group(KEY_VALUE)
        .long("Shows the current revision, or the revision at an earlier time. That revision contains no later write.")
        .flags(&[Flag::new("at", Kind::Text, "time, such as \"10m ago\" or \"2026-12-24T10:15:00Z\"")])
        .example("PROGRAM revision\nPROGRAM get config/ --prefix --rev=$(PROGRAM revision --at=\"10m ago\")");

pub(super) const ROLLBACK: Command<Action> = leaf(
    "rollback <key or prefix>... (--undo=<revision> | --to=<revision or time>)",
    "Restores a key, or the keys below a prefix, to an earlier point in time",
    &rollback::rollback,
)
.completing(Lookup::Key)
.with_recovery_guide()
.group(KEY_VALUE)
.long(
    "Does a point-in-time restore of keys, to an earlier revision or time, and shows what it changes. A name that could mean
one key as well as a prefix needs --exact or --prefix. The keys of all names are written in one transaction if they fit.

--undo undoes the revisions that it lists, and keeps each key that another revision has written since. List all revisions of a
mistake in one command; `history --prefix --since` lists them. A deletion of a key that was already missing makes no
revision, so that key comes back.

--to undoes all later changes of these keys, and deletes the keys that did not exist then.

The command skips and reports keys that have leases, and keys that another client changes at the same time. For compacted
revisions, use --backup.
",
)
.flags(&[
    Flag::new("undo", Kind::Texts, "revisions to undo, such as 972 or 972,975; a range such as 972-980 undoes every client's writes in it"),
    Flag::new("compare-values", Kind::Bool, "with --undo: also reset a key that was written since, if it is again as the mistake left it"),
    Flag::new("to", Kind::Text, "revision or time to restore, such as 1234 or \"10m ago\""),
    Flag::new("prefix", Kind::Bool, "restore all keys that begin with the name"),
    Flag::new("exact", Kind::Bool, "restore only the key with this name"),
    Flag::new("pattern", Kind::Bool, "read * in a name as any text without a slash; a final slash includes all keys below"),
    Flag::new("kubernetes-namespace", Kind::Text, "restore this namespace; the name is the API server's --etcd-prefix (repeatable)"),
    Flag::new("dry-run", Kind::Bool, "only show what would be written"),
    Flag::new("controllers-stopped", Kind::Bool, "confirm that Kubernetes' controllers are stopped, so that objects may get their old UIDs and owners"),
    Flag::new("force", Kind::Bool, "write even if Kubernetes objects cannot be checked, a restored one has lost its owner or encryption key, or a quota is too small"),
    SHOW_VALUES,
    ONLY_CLUSTER,
    BACKUP,
    KEY_FILE,
    BACKUP_SERIES,
])
.example("PROGRAM rollback web/ --undo=972\n\
     PROGRAM rollback config/ --to=\"10m ago\" --dry-run\nPROGRAM rollback config/db --exact --to=1234\n\
     PROGRAM rollback /registry --kubernetes-namespace=shop --to=\"10m ago\"");

/// `watch`; also a line of its own interactive form.
pub(super) const WATCH: Command<Action> = leaf(
    "watch [options] [key or prefix] [range_end] [--] [exec-command arg1 arg2 ...]",
    "Watches events stream on keys or prefixes",
    &watch::watch,
)
.completing(Lookup::Key)
.group(KEY_VALUE)
.flags(&[
    Flag::new("interactive", Kind::Bool, "Interactive mode").short('i'),
    Flag::new("prefix", Kind::Bool, "Watch on a prefix if prefix is set"),
    Flag::new("rev", Kind::Int, "Revision to start watching"),
    Flag::new("prev-kv", Kind::Bool, "get the previous key-value pair before the event happens"),
    Flag::new("progress-notify", Kind::Bool, "get periodic watch progress notification from server"),
])
.example("PROGRAM watch config/ --prefix --rev=1\nPROGRAM watch greeting -- sh -c \"echo $ETCD_WATCH_VALUE\"");
