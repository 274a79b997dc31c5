//! Bugs that the simulator can plant in its driver, to prove that the checkers find them.

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Plant {
    /// A write to the log is reported as durable before its sync.
    AcknowledgeBeforeSync,
    /// The log is written and never synced.
    LogWithoutSync,
    /// One member leaves out an entry that has commands.
    SkipEntry,
    /// Linearizable reads skip the read index.
    StaleRead,
    /// One event of a watcher is left out.
    DropEvent,
    /// One delivery to a watcher is made twice.
    RepeatEvent,
    /// Leases expire after half of their TTL.
    ExpireEarly,
    /// The nodes are never told of leases, so that nobody ends them.
    ForgetLeases,
    /// A client is told that its command was refused, although the node has it.
    FalseRefusal,
    /// A client's command is handed to the node twice.
    ProposeTwice,
    /// One member's node gets no more completions from its disk.
    DeafMember,
    /// A member that lost its power comes back with an empty disk under its old name.
    EmptyDisk,
    /// Voters are replaced without a joint configuration.
    SkipJoint,
    /// Members do not announce their addresses.
    Strangers,
    /// Members do not check the quota.
    IgnoreQuota,
    /// The NOSPACE alarm is never cleared.
    KeepAlarm,
    /// The cluster's version follows no downgrade.
    StuckVersion,
    /// Reads are judged by the users and roles that there were when the member started.
    StaleAccess,
    /// Members lend records with another value than was written, and a checksum that fits.
    ForgeRecords,
    /// Leases expire as soon as they are renewed.
    ExpireRenewed,
    /// Transactions ignore comparisons of the create revision, except those with 0.
    ForgetTokens,
    /// The clean-up after a lock call removes its key even if that key has the turn.
    CleanUpHolder,
    /// The store is compacted and checkpointed while an entry is partly applied.
    Overtake,
    /// Members upload what is in their logs, committed or not.
    UploadUncommitted,
    /// A member acknowledges a renewal without telling any other.
    RenewLocally,
    /// Each append takes a narrow link three times.
    RepeatAppends,
    /// The bytes that find the disk full are dropped instead of kept in memory.
    DropUnwritten,
}

impl Plant {
    /// All of them.
    pub const ALL: [Self; 27] = [
        Self::AcknowledgeBeforeSync,
        Self::LogWithoutSync,
        Self::SkipEntry,
        Self::StaleRead,
        Self::DropEvent,
        Self::RepeatEvent,
        Self::ExpireEarly,
        Self::ForgetLeases,
        Self::FalseRefusal,
        Self::ProposeTwice,
        Self::DeafMember,
        Self::EmptyDisk,
        Self::SkipJoint,
        Self::Strangers,
        Self::IgnoreQuota,
        Self::KeepAlarm,
        Self::StuckVersion,
        Self::StaleAccess,
        Self::ForgeRecords,
        Self::ExpireRenewed,
        Self::ForgetTokens,
        Self::CleanUpHolder,
        Self::Overtake,
        Self::UploadUncommitted,
        Self::RenewLocally,
        Self::RepeatAppends,
        Self::DropUnwritten,
    ];

    /// Its name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::AcknowledgeBeforeSync => "acknowledge-before-sync",
            Self::LogWithoutSync => "log-without-sync",
            Self::SkipEntry => "skip-entry",
            Self::StaleRead => "stale-read",
            Self::DropEvent => "drop-event",
            Self::RepeatEvent => "repeat-event",
            Self::ExpireEarly => "expire-early",
            Self::ForgetLeases => "forget-leases",
            Self::FalseRefusal => "false-refusal",
            Self::ProposeTwice => "propose-twice",
            Self::DeafMember => "deaf-member",
            Self::EmptyDisk => "empty-disk",
            Self::SkipJoint => "skip-joint",
            Self::Strangers => "strangers",
            Self::IgnoreQuota => "ignore-quota",
            Self::KeepAlarm => "keep-alarm",
            Self::StuckVersion => "stuck-version",
            Self::StaleAccess => "stale-access",
            Self::ForgeRecords => "forge-records",
            Self::ExpireRenewed => "expire-renewed",
            Self::Overtake => "overtake",
            Self::ForgetTokens => "forget-tokens",
            Self::CleanUpHolder => "clean-up-holder",
            Self::UploadUncommitted => "upload-uncommitted",
            Self::RenewLocally => "renew-locally",
            Self::RepeatAppends => "repeat-appends",
            Self::DropUnwritten => "drop-unwritten",
        }
    }

    /// Returns whether the bug needs membership changes, and whether it needs an administrator, to show.
    pub fn needs(self) -> (bool, bool) {
        match self {
            Self::SkipJoint | Self::Strangers => (true, false),
            Self::IgnoreQuota | Self::KeepAlarm | Self::StuckVersion | Self::StaleAccess => (false, true),
            _ => (false, false),
        }
    }

    /// The bug of a name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|plant| plant.name() == name)
    }
}
