//! The flags and help of `member`.

use super::{Action, CLUSTER, CONSISTENCY, leaf, topic};
use crate::action::{member, member_keep, replace, survey};
use quorate_cli_common::command_line::tree::{Command, Lookup};
use quorate_go_compat::flags::{Flag, Kind};

const PEER_URLS: Flag = Flag::new("peer-urls", Kind::Text, "comma separated peer URLs for the new member.");

const LEARNER: Flag = Flag::new("learner", Kind::Bool, "indicates if the new member is raft learner");

const MEMBER_ADD: Command<Action> = leaf("add <memberName> [options]", "Adds a member into the cluster", &member::add)
    .flags(&[PEER_URLS, LEARNER])
    .example("PROGRAM member add node4 --peer-urls=http://10.0.0.4:2380 --learner");

const MEMBER_LIST: Command<Action> = leaf("list", "Lists all members in the cluster", &member::list)
    .long(
        "When --write-out is set to simple, this command prints out comma-separated member lists for each \
         endpoint.\nThe items in the lists are ID, Status, Name, Peer Addrs, Client Addrs, Is Learner.",
    )
    .flags(&[CONSISTENCY])
    .example("PROGRAM member list -w table");

const MEMBER_PROMOTE: Command<Action> =
    leaf("promote <memberID>", "Promotes a non-voting member in the cluster", &member::promote)
        .long("Promotes a non-voting learner member to a voting one in the cluster.")
        .example("PROGRAM member promote node4");

const MEMBER_REMOVE: Command<Action> = leaf("remove <memberID>", "Removes a member from the cluster", &member::remove)
    .example("PROGRAM member remove node2\nPROGRAM member remove 8e9e05c52164694d");

const MEMBER_UPDATE: Command<Action> =
    leaf("update <memberID> [options]", "Updates a member in the cluster", &member::update)
        .flags(&[Flag::new("peer-urls", Kind::Text, "comma separated peer URLs for the updated member.")])
        .example("PROGRAM member update node4 --peer-urls=http://10.0.0.4:2380");

pub(super) const MEMBER: Command<Action> = topic!("member", "Membership related commands").group(CLUSTER).children(&[
    MEMBER_ADD,
    MEMBER_LIST,
    MEMBER_PROMOTE,
    MEMBER_REMOVE,
    MEMBER_UPDATE,
]);

/// `member` with the additional subcommands of `quorate ctl`.
pub(super) const QUORATE_MEMBER: Command<Action> = MEMBER.children(&[
    MEMBER_ADD
        .flags(&[
            PEER_URLS,
            LEARNER,
            Flag::new(
                "auto-promote",
                Kind::Bool,
                "add the member as a learner; the leader promotes it as soon as it has caught up",
            ),
        ])
        .example("PROGRAM member add node4 --peer-urls=http://10.0.0.4:2380 --auto-promote"),
    leaf("allow <memberName>...", "Lets members without data join by themselves, even after their removal", &member::allow)
        .long(
            "The leader then adds a member of this name when it starts without data, or replaces the one that has lost its \
             data. This works with any --initial-cluster-state, and ends when the member has started.",
        )
        .example("PROGRAM member allow node3")
        .newer(),
    leaf("keep <memberName>...", "Removes all members except the named ones", &member_keep::keep)
        .long("Shrinks a cluster, one member at a time. The command is safe to repeat, and stops before the cluster would lose its quorum.")
        .flags(&[
            Flag::new("only-pods-of", Kind::Text, "remove only members that are pods of these StatefulSets (comma-separated)"),
            Flag::new("remove-only", Kind::Text, "remove only the members with these names, if they exist (comma-separated)"),
        ])
        .completing(Lookup::MemberNames)
        .example("PROGRAM member keep node1 node2 node3"),
    MEMBER_LIST,
    leaf("may-stop <memberName>", "Exits with 0 if a member may be stopped now, as in a rolling restart", &survey::may_stop)
        .long(
            "A voter may stop if all other voters are healthy, have caught up, and form a quorum. A member without a \
             vote or without a leader may always stop. The command reserves nothing, so restart one member at a time.",
        )
        .flags(&[
            Flag::new("skip", Kind::Text, "members that may be down, if a quorum remains without them (comma-separated)"),
            Flag::new("wait", Kind::Duration, "how long to wait until the member may stop"),
        ])
        .completing(Lookup::MemberNames)
        .example("PROGRAM member may-stop node2 --wait=2m"),
    Command { usage: "promote <member name or ID>", ..MEMBER_PROMOTE.completing(Lookup::Learner) },
    Command { usage: "remove <member name or ID>", ..MEMBER_REMOVE.completing(Lookup::Member) },
    leaf("replace <old member name or ID> <new member name> [options]", "Replaces a member with a new one", &replace::replace)
        .long(
            "Adds the new member as a learner. Once it is running and has caught up, it takes over the old member's \
             vote in one step. If both have the same peer URL, the old member is removed first. Use --resume to \
             continue an interrupted replacement.",
        )
        .flags(&[
            PEER_URLS,
            Flag::new("resume", Kind::Bool, "continue with the learner that an earlier run of this command added"),
            Flag::new("wait", Kind::Duration, "how long the new member may take to start and to catch up").or("10m"),
        ])
        .completing(Lookup::Member)
        .example("PROGRAM member replace node2 node4 --peer-urls=http://10.0.0.4:2380"),
    Command { usage: "update <member name or ID> [options]", ..MEMBER_UPDATE.completing(Lookup::Member) },
]);
