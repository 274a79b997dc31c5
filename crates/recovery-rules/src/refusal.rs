//! The reasons for which `quorate recover` does nothing, in the words that the operator reads.

use crate::DRILL_ADVICE;
use thiserror::Error;

/// Members that have lost all their data may know of no backup, and clients may have written to their new cluster. So the command
/// cannot tell that cluster from the real one, and the operator must.
const BOOTSTRAP_ADVICE: &str = "If the members have lost their data and bootstrapped a new cluster, add --from with the old \
                                cluster's backup destination or snapshot file";

/// No member can read the backup or the snapshot file at `destination`.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{destination} cannot be used")]
pub struct UnusableBackup {
    pub destination: String,
}

/// How a cluster has shown through its backup destination that it still serves.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum SignOfLife {
    #[error("one of its members has answered")]
    AnsweredClaim,
    #[error("it uploads new changes")]
    NewEntries,
    #[error("it keeps its backup up to date")]
    NewManifest,
}

/// Why no recovery begins. Several names in one field are joined with commas.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Refusal {
    #[error("{0} has a leader, so a quorum serves and needs no recovery. Nothing was changed")]
    Serves(String),
    #[error("{0} has a leader, so a quorum serves and needs no recovery. {BOOTSTRAP_ADVICE}. Nothing was changed")]
    ServesData(String),
    #[error("{0} has a leader, but its cluster is still at revision 1. {BOOTSTRAP_ADVICE}. Nothing was changed")]
    ServesEmpty(String),
    #[error(
        "{name} has a leader, so its cluster serves. To stop it and replace its data, add --fence={id:016x}. Nothing was changed"
    )]
    NeedsFenceFlag { name: String, id: u64 },
    #[error(
        "{name} has a leader, so its cluster serves, and a drill belongs on other machines. Only if this cluster is itself a copy, \
         add --fence={id:016x} to replace it. Nothing was changed"
    )]
    DrillOnServing { name: String, id: u64 },
    #[error(
        "{name} has data that no drill has made, and a drill belongs on other machines. Only if that data is itself a copy, add \
         --fence={id:016x} to replace it. Nothing was changed"
    )]
    DrillOnData { name: String, id: u64 },
    #[error(
        "--lost names {0}, which would keep serving beside the copy. If they are the original, cut this machine off from them. If \
         they are a copy, too, leave out --lost. Nothing was changed"
    )]
    DrillBesideServing(String),
    #[error(
        "cluster {cluster_id:x} still serves: {sign} in {url}. {DRILL_ADVICE}. Otherwise repair the network, or add \
         --fence={id:016x} to stop that cluster and lose its newer writes. Nothing was changed"
    )]
    ServesElsewhere { cluster_id: u64, url: String, sign: SignOfLife, id: u64 },
    #[error("cannot read {url} any more, so the old cluster may have answered there: {failure}. Nothing was changed")]
    NoAnswerRead { url: String, failure: String },
    #[error(
        "{0} have their data and are a quorum, so they need no recovery. If they elect no leader, look at their logs and the \
         network between them. Nothing was changed"
    )]
    Quorum(String),
    #[error(
        "no member answers. Start the members, also those without data, and give this command the configuration of one"
    )]
    NoMember,
    #[error(
        "there is no answer from {names}. A member that still has its data may make this recovery needless, and may serve clients \
         behind a broken network. Start it, or make sure that it does not run and add --lost={flag}"
    )]
    Silent { names: String, flag: String },
    #[error(
        "an earlier release joins the new cluster only with --initial-cluster-state=auto: upgrade {0}, or add that flag"
    )]
    NotAuto(String),
    #[error("{0} runs an earlier release, which cannot check that the old cluster is lost. Restart it with this one")]
    EarlierRelease(String),
    #[error(
        "{serving} has a leader, and the data of {others} is of another timeline. Stop the members with the data that you do not want, \
         start them with empty data directories, and repeat this command. Nothing was changed"
    )]
    TwoClusters { serving: String, others: String },
    #[error(
        "the recovered cluster serves, so --from and --to do not apply. Leave them out to have the other members \
         join it. To stop it and replace its data instead, add --fence={id:016x}. Nothing was changed"
    )]
    Unfinished { id: u64 },
    #[error("no member has data, and none knows of a backup. Name a backup or a snapshot file with --from")]
    NoData,
    #[error("no member knows of a backup: give its URL with --from")]
    NoBackup,
    #[error("{0}")]
    UnusableBackup(UnusableBackup),
    #[error("{reason}, and may have newer data. To go on without it, add --from={name}")]
    BackupMayBeNewer { reason: UnusableBackup, name: String },
    #[error("{0} has no data, or does not answer")]
    EmptySource(String),
    #[error("--from={0} names no member. A backup needs its URL, and a file its whole path")]
    UnknownSource(String),
    #[error("--to names a restore point of a backup. A member has only its newest state")]
    TargetOfMember,
    #[error(
        "{one} and {other} have diverged: each may have writes that the other lacks. A disk was rolled back or cloned, or a \
         recovery ran beside a cluster that served. Compare them above, and choose with {choices}. Nothing was changed"
    )]
    Diverged { one: String, other: String, choices: String },
    #[error("no data is both sound and the newest: see above, and choose with {0}")]
    Doubtful(String),
    #[error(
        "no member is fenced, and none keeps data from before the last recovery. To recover from other data, use --from or --to"
    )]
    NothingToUndo,
    #[error(
        "a recovery has replaced that cluster already, and its result serves. To replace the result, too, add --fence={id:016x}. \
         Nothing was changed"
    )]
    Replaced { id: u64 },
}
