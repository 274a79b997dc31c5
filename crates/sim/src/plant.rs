//! Bugs planted on purpose, in the simulated shell, to show that the checkers can fail.

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Plant {
    /// A write to the log is told as durable when it begins, and a crash may still lose it.
    AcknowledgeBeforeSync,
    /// The log is written and never synced.
    LogWithoutSync,
    /// One member leaves out an entry that has commands.
    SkipEntry,
    /// Linearizable reads are served without asking anybody.
    StaleRead,
    /// One event of a watcher is left out.
    DropEvent,
    /// One delivery to a watcher is made twice.
    RepeatEvent,
    /// Somebody ends leases after half of their time.
    ExpireEarly,
    /// The nodes are never told of leases, so that nobody ends them.
    ForgetLeases,
    /// A command that was handed to the node is told to its client as certainly not done.
    FalseRefusal,
    /// A client's command is handed to the node twice.
    ProposeTwice,
    /// One member stops hearing of what its disk did.
    DeafMember,
    /// A member that lost its power comes back with an empty disk under its old name.
    EmptyDisk,
    /// Voters are replaced at once: those before have no say in it.
    SkipJoint,
    /// Members do not say where they are reached.
    Strangers,
    /// Nobody looks at the quota.
    IgnoreQuota,
    /// Nobody takes the alarm for want of space back.
    KeepAlarm,
    /// The cluster's version follows no downgrade.
    StuckVersion,
    /// Reads are judged by the users and roles that there were when the member started.
    StaleAccess,
    /// Members lend records with another value than was written, and a checksum that fits.
    ForgeRecords,
    /// Somebody ends leases as soon as they are renewed.
    ExpireRenewed,
    /// Transactions no longer ask for a key's first revision, unless it is to be none.
    ForgetTokens,
    /// The store is compacted and written down while an entry is applied in part.
    Overtake,
    /// Members upload what is in their logs, committed or not.
    UploadUncommitted,
    /// A member acknowledges a renewal without telling any other.
    RenewLocally,
}

impl Plant {
    /// All of them.
    pub const ALL: [Self; 24] = [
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
        Self::Overtake,
        Self::UploadUncommitted,
        Self::RenewLocally,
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
            Self::UploadUncommitted => "upload-uncommitted",
            Self::RenewLocally => "renew-locally",
        }
    }

    /// What has to go on beside the clients for it to show: members that change, an administrator.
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
