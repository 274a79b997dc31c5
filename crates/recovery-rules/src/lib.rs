//! The rules that decide which members may serve, bootstrap a cluster or recover one, and from which data.
//!
//! A **timeline** is the sequence of changes that follows one bootstrap, restore, import or recovery. The rules keep two
//! timelines of one cluster from serving at the same time (split brain), and keep a copy of a cluster from stopping its
//! original. A copy of a disk has every file that the original has, so no file can show that a cluster is lost. The only evidence
//! is that the cluster does not answer when it is probed. An original that is down or cut off just then looks lost, too, which is
//! why copies need `--drill` ("Limits of fencing" in docs/disaster-recovery.md).
//!
//! **Start.** A member without data bootstraps a cluster only if no peer that listens may have data, and if the backup does not hold
//! the cluster. With `--initial-cluster-state=auto`, every known member must say so. Otherwise it joins, waits or exits.
//!
//! **Recovery.** `quorate recover` begins a new timeline only if no member has a leader, the members with data are no quorum,
//! and `--lost` names every member that does not answer. It then probes the old cluster through the backup destination, which a
//! site that is cut off may still reach. Any sign of life refuses the recovery. If the destination cannot be
//! probed, the recovery reports that risk and goes on. Only `--fence`, with the id of a cluster,
//! allows a recovery to stop that cluster while it serves.
//!
//! **Choice of data.** The recovery takes the data of the member or backup that has every committed change of all the others.
//! If two of them have diverged, or the newest is doubtful, the operator must choose with `--from`. Replicas take the votes of
//! lost voters. The members keep their old data, and `--undo` is a recovery from that data.
//!
//! **Fencing.** The recovered cluster tells the timelines that it has replaced, at their peer ports and with a notice in the
//! backup destination. A member that learns of a *certain* replacement is fenced: it serves no client, even after a restart. If
//! the recovery could not probe the old cluster, the replacement is *unconfirmed*. A member that is just starting then waits,
//! and a running cluster with a leader withdraws the notice and keeps serving. A member that is fenced or waits is
//! called *superseded*.
//!
//! **Drills.** `--drill` recovers a copy with a new cluster id. It probes nobody and has no backup. Without `--fence` it
//! replaces only earlier drills, and it fences nothing else.
//!
//! | question | module |
//! |---|---|
//! | May a member with data serve? | [`fencing`] |
//! | How does a member start? | [`start`], with [`backup_check`] |
//! | When do the members of an etcd cluster take over, and with which log? | [`takeover`] |
//! | Do the members' reports allow a recovery? | [`preconditions`] |
//! | Does the old cluster answer through the backup destination? | [`liveness`] |
//! | Which data does a recovery take, and which timelines does it replace? | [`plan`], with [`compare`] |
//! | Which members vote afterwards? | [`votes`] |
//! | How does a cluster that was cut off learn of a recovery? | [`fence_notice`] |
//!
//! [`flags`] and [`member_report`] are the inputs. [`refusal`], [`peer_error`] and [`summary`] have the texts for the operator.
//! The crate uses no clock, thread or socket, so the simulator runs all of it.

pub mod backup_check;
pub mod compare;
pub mod fence_notice;
pub mod fencing;
pub mod flags;
pub mod liveness;
pub mod member_report;
pub mod peer_error;
pub mod plan;
pub mod preconditions;
pub mod refusal;
pub mod start;
pub mod summary;
pub mod takeover;
pub mod votes;

/// The sentence that follows every advice to run `quorate recover`, since a copy of a cluster gets the same advice.
pub const DRILL_ADVICE: &str = "If this is a copy for staging or a drill, run `quorate recover --drill` instead";
