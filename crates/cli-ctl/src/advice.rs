//! The hints that `quorate ctl` prints below an error of the cluster.
//!
//! The errors themselves keep etcd's texts, since clients compare them. No hint is printed under the name etcdctl.

use crate::action::endpoint::NO_LEADER_ENDPOINT;
use quorate_cli_common::failure::NO_ANSWER;
use quorate_go_compat::flags::Values;

/// The error for a compacted revision.
const COMPACTED: &str = "mvcc: required revision has been compacted";
/// The hint for that error if the command was given no `--rev`.
const COMPACTED_MEANWHILE: &str = "that part of the history was compacted. If you restart a command that follows changes, it begins with the current keys";

/// Substrings of connection errors, each with its hint. The more specific ones come first.
const UNREACHABLE: &[(&[&str], &str)] = &[
    (
        &["connection refused"],
        "start a member with `quorate server`, or name those of your cluster with --endpoints. If the member runs, its log \
         says why it takes no clients",
    ),
    (&["no such file or directory"], "no member listens on that socket: check its path in --endpoints"),
    (&["permission denied"], "this user may not open that socket: check its owner and mode"),
    (&["missing port"], "give each endpoint a port, usually 2379"),
    (
        &["lookup", "no such host", "not known", "name resolution"],
        "the host name does not resolve: check --endpoints and DNS",
    ),
    (&["unknown authority"], "pass the certificate authority (CA) that signed the member's certificate with --cacert"),
    (
        &["certificate is valid for", "IP SANs", "not valid for any names"],
        "use a name in --endpoints that the member's certificate has, or give the member a certificate for this name",
    ),
    (&["has expired or is not yet valid"], "renew the member's certificate, or correct this machine's clock"),
    (&["certificate required"], "the member requires a client certificate (mTLS): give --cert and --key"),
    (
        &[
            "bad certificate",
            "unknown certificate",
            "expired certificate",
            "revoked certificate",
            "unsupported certificate",
        ],
        "the member refuses the client certificate, or requires one (--cert, --key). Its log says why",
    ),
    (
        &["does not look like a TLS handshake"],
        "that port does not speak TLS: use http://, and leave out --cacert, --cert and --key",
    ),
    (
        &["frame too large"],
        "that port does not speak gRPC in plain text: use the client port (usually 2379), with https:// if it has TLS",
    ),
    // With TLS 1.3, the end of the connection can overtake the alert that refuses a certificate.
    (
        &["EOF", "connection reset", "broken pipe"],
        "the other side closed the connection: check http:// against https://, that this is the client port, and with TLS the client \
         certificate (--cert, --key). The member's log may say more",
    ),
    (&["unreachable", "no route"], "there is no route to that address: check --endpoints and the network"),
];

/// The advice for every other reason.
const NO_RESPONSE: &str = "check the address and the firewall, and read the member's log: a starting member serves requests only after it has joined its cluster";

/// The hint if a member is reachable, but a command that only reads times out.
const READ_TIMED_OUT: &str = "the cluster has no quorum, or this member hangs or is overloaded. `quorate ctl endpoint status -w table` with all members in \
     --endpoints shows which are up, and whether one leads";
/// The same for any other command.
const TIMED_OUT: &str = "the cluster has no quorum, or this member hangs or is overloaded. `quorate ctl endpoint status -w table` with all members in \
     --endpoints shows which are up, and whether one leads. A write may still have been applied";
/// The same for a command that takes a lock. A member holds that request back while locks are paused.
const LOCK_TIMED_OUT: &str = "the cluster has no quorum, or it pauses new locks after a restore or a recovery. `quorate ctl health` shows \
     which of the two it is";
/// The same for `backup start` and `backup stop`, which wait for the destination.
const BACKUP_TIMED_OUT: &str = "the backup's destination is slow, or the cluster has no quorum. `quorate ctl backup status` shows whether \
     the command took effect. If not, repeat it with a longer --command-timeout";
/// The error of a member whose own timeout has expired.
const REQUEST_TIMED_OUT: &str = "request timed out";

/// The commands that change nothing in the cluster. Any other command is assumed to write, which is the safe mistake.
const READ_COMMANDS: &[&str] = &[
    "alarm list",
    "auth status",
    "backup status",
    "clients",
    "config diff",
    "config export",
    "config run",
    "discover",
    "downgrade validate",
    "du",
    "endpoint hashkv",
    "endpoint health",
    "endpoint status",
    "get",
    "health",
    "history",
    "lease list",
    "lease timetolive",
    "limit list",
    "member list",
    "members",
    "observe",
    "render",
    "revision",
    "role get",
    "role list",
    "slow",
    "snapshot save",
    "top",
    "user get",
    "user list",
    "watch",
];

/// The advice for a response that is a web page with an error, and not gRPC.
const NOT_A_MEMBER: &str = "a load balancer or proxy answered in place of a member: check that its members are up and that it \
     passes gRPC on, or name the members themselves in --endpoints";

/// etcd's error texts after `etcdserver: `, each with its hint. The more specific ones come first.
const ADVICE: &[(&str, &str)] = &[
    (
        "re-configuration failed due to not enough started members",
        "a member that was added has never been started: start it, or remove it (`quorate ctl member list` shows it without a name)",
    ),
    (
        "unhealthy cluster",
        "the change could cost the quorum, as too few members have been connected for the last 5 s: start those \
         that are down (`quorate ctl \
         endpoint health --cluster` names them), then try again. `quorate ctl member replace` replaces a member that is lost",
    ),
    (
        "can only promote a learner member which is in sync with leader",
        "it is still catching up: try again later, or add it with --auto-promote, and it is promoted when it is ready",
    ),
    ("can only promote a learner member", "it has a vote already: there is nothing to do"),
    (
        "too many learner members in cluster",
        "promote or remove one (`quorate ctl member list` shows them), or start the members with a higher --max-learners",
    ),
    (
        "Peer URLs already exists",
        "`quorate ctl member list` shows which member has that URL; `quorate ctl member replace` replaces it",
    ),
    ("member not found", "`quorate ctl member list` shows the names and IDs of the members"),
    (
        "rpc not supported for learner",
        "send the request to a voting member: `quorate ctl endpoint status --cluster -w table` shows which members are learners",
    ),
    ("bad leader transferee", "only a voting member can lead: `quorate ctl member list` shows them"),
    (
        "mvcc: database space exceeded",
        "free space by deleting keys and with `quorate ctl compaction`, both of which still work, or start the \
         members with a higher \
         --quota-backend-bytes",
    ),
    (
        COMPACTED,
        "that revision was compacted: read the current one (without --rev and --at), or read it from a continuous \
         backup (--backup=URL)",
    ),
    ("mvcc: required revision is a future revision", "`quorate ctl endpoint status -w json` shows the newest revision"),
    ("requested lease not found", "it has expired or was revoked: `quorate ctl lease grant` creates a new one"),
    ("request is too large", "split it, or start the members with a higher --max-request-bytes"),
    ("too many operations in txn request", "split it, or start the members with a higher --max-txn-ops"),
    (
        "too many requests",
        "the member is overloaded, or a rate limit applies (see `quorate ctl limit list`): retry with fewer requests at a time",
    ),
    ("user name is empty", "authentication is enabled: log in with --user NAME"),
    ("permission denied", "run `quorate ctl user get NAME --detail` as root to see the user's permissions (RBAC)"),
    ("root user does not exist", "create it first: `quorate ctl user add root`"),
    ("root user does not have root role", "give it the role first: `quorate ctl user grant-role root root`"),
    (
        "no leader",
        "more than half of the members must be up: `quorate ctl endpoint status -w table` with all members in --endpoints shows which are",
    ),
    (
        REQUEST_TIMED_OUT,
        "the request may still have been applied: check before you repeat it. `quorate ctl endpoint status -w \
         table` with all members in \
         --endpoints shows which are up",
    ),
    (
        "corrupt cluster",
        "`quorate ctl alarm list` names the member whose data is corrupt; its log says whether it repairs itself, or what to do",
    ),
];

/// The facts about the failed command on which a hint depends.
#[derive(Clone, Copy, Default)]
pub(super) struct CommandTraits {
    /// Whether the command was given `--rev` or `--at`.
    names_revision: bool,
    /// Whether the command is known to change nothing in the cluster.
    only_reads: bool,
    takes_lock: bool,
    changes_backup: bool,
}

impl CommandTraits {
    /// Describes the command that `names` lead to, such as `["member", "list"]`.
    pub(super) fn of(names: &[&str], values: &Values) -> Self {
        let only_reads = match names {
            ["rollback"] => values.is_set("dry-run"),
            ["elect"] => values.is_set("listen"),
            _ => READ_COMMANDS.contains(&names.join(" ").as_str()),
        };
        let takes_lock = matches!(names, ["lock" | "elect"]) && !only_reads;
        let names_revision = ["rev", "at"].iter().any(|name| values.is_given(name));
        Self { names_revision, only_reads, takes_lock, changes_backup: matches!(names, ["backup", "start" | "stop"]) }
    }
}

/// Returns the hint for an error message.
pub(super) fn advice(message: &str, command: CommandTraits) -> Option<&'static str> {
    if let Some(rest) = message.strip_prefix(NO_ANSWER) {
        // The reason stands behind the endpoints, whose names may hold any word.
        let reason = rest.split_once(": ").map_or(rest, |(_, reason)| reason);
        let known = UNREACHABLE.iter().find(|(parts, _)| parts.iter().any(|part| reason.contains(part)));
        return Some(known.map_or(NO_RESPONSE, |&(_, advice)| advice));
    }
    if message.ends_with("context deadline exceeded") {
        return Some(match command {
            CommandTraits { only_reads: true, .. } => READ_TIMED_OUT,
            CommandTraits { takes_lock: true, .. } => LOCK_TIMED_OUT,
            CommandTraits { changes_backup: true, .. } => BACKUP_TIMED_OUT,
            _ => TIMED_OUT,
        });
    }
    if message.starts_with("rpc error: ") && message.contains("HTTP status ") {
        return Some(NOT_A_MEMBER);
    }
    if message.starts_with("bad TTL") {
        return Some("give the TTL as a number of seconds, without a unit");
    }
    if message.starts_with(NO_LEADER_ENDPOINT) {
        return Some("the leader must get this request: name all members in --endpoints");
    }

    let (_, text) = message.rsplit_once("etcdserver: ")?;
    if text.starts_with(COMPACTED) && !command.names_revision {
        // The message of `rollback` already has the next step.
        return (!text.contains("--backup")).then_some(COMPACTED_MEANWHILE);
    }
    if text.starts_with(REQUEST_TIMED_OUT) && command.only_reads {
        return Some(READ_TIMED_OUT);
    }
    ADVICE.iter().find(|(known, _)| text.starts_with(known)).map(|&(_, advice)| advice)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invocation::QUORATE_PROGRAM;
    use crate::tree;
    use quorate_cli_common::command_line::select::{Selection, command_names, select};

    /// Returns the names and the traits of the command in a line of words.
    fn command(line: &str) -> (String, CommandTraits) {
        let (root, words) = (tree::root(QUORATE_PROGRAM), line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        let Selection::Run(_, values) = select(root, QUORATE_PROGRAM, &words) else { panic!("{line} is no command") };
        let names = command_names(root, QUORATE_PROGRAM, &words);
        (names.join(" "), CommandTraits::of(&names, &values))
    }

    #[test]
    fn refusals_say_what_to_do() {
        let advice = |message| super::advice(message, CommandTraits::default());
        let first = |message| advice(message).and_then(|advice| advice.split([':', ',']).next());
        assert_eq!(first("etcdserver: can only promote a learner member"), Some("it has a vote already"));
        assert_eq!(
            first(
                "rpc error: code = FailedPrecondition desc = etcdserver: can only promote a learner member which is in sync with leader"
            ),
            Some("it is still catching up")
        );
        assert_eq!(
            advice("etcdserver: request timed out, possibly due to connection lost"),
            advice("etcdserver: request timed out")
        );
        assert_eq!(advice("context deadline exceeded"), Some(TIMED_OUT));
        assert_eq!(super::advice("context deadline exceeded", command("backup stop").1), Some(BACKUP_TIMED_OUT));
        assert_eq!(advice("etcdserver: key is not provided"), None);
    }

    /// `lock`, `compaction` and others have no such flag, and a watch may fall behind a compaction without it.
    #[test]
    fn a_flag_that_was_not_given_is_not_to_be_left_out() {
        let message = "etcdserver: mvcc: required revision has been compacted";
        let names_flag = |names_revision| {
            advice(message, CommandTraits { names_revision, ..Default::default() }).expect("advice").contains("--rev")
        };
        assert!(names_flag(true) && !names_flag(false));
    }

    #[test]
    fn a_rollback_is_not_told_to_restart_after_a_compaction() {
        let message = format!("etcdserver: {COMPACTED}: only a backup still has these keys (--backup=URL)");
        assert_eq!(advice(&message, command("rollback a --to=5").1), None);
    }

    #[test]
    fn only_a_write_may_have_been_applied() {
        for message in ["context deadline exceeded", "etcdserver: request timed out"] {
            let warns = |line| advice(message, command(line).1).expect("advice").contains("applied");
            assert_eq!(["get a", "member list", "rollback a --to=5 --dry-run", "elect -l a"].map(warns), [false; 4]);
            assert_eq!(["put get a", "member remove 1", "rollback a --to=5", "txn"].map(warns), [true; 4]);
        }
    }

    #[test]
    fn the_read_commands_exist() {
        for &name in READ_COMMANDS {
            assert_eq!(command(name).0, name);
        }
    }
}
