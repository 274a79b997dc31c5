//! The continuous backup: its format, and the rules for upload, retention and restore.
//!
//! **Contents.** A **base** (base backup) is a full copy of the store. A backup consists of bases and the log entries that
//! follow them. The store is a function of its log, so a restore loads a base and replays the log up to the requested revision
//! or time. A **series** is what a cluster uploads after one start of the backup. It has a directory of its own, and a random
//! id that the messages call `series_id`. A **lineage** is all series of one timeline.
//!
//! **Who uploads.** One member uploads, and commits its progress to the Raft log as a **mark** (`BackupMark`). The mark names
//! the uploader and the last uploaded entry, and all members retain their log after that entry, up to a limit in bytes. The
//! other members stand by. One of them takes over by committing a mark with its own id if the uploader is unreachable, reports
//! a problem or makes no progress. Followers do so before the leader, and replicas never do. Tokens in the series' manifest
//! keep a clone of the cluster from writing to the same series.
//!
//! **What can be restored.** A restore point is offered only if the destination lists an earlier base and the whole log from
//! that base to that point. The uploader reads all objects back, and uploads a new base if no intact one leads to the newest
//! entry.
//!
//! **What retention deletes.** By default it keeps every revision for a week, the last restore point of each hour for 30 days,
//! and that of each day for a year. It deletes the objects that none of these restore points needs. The newest restore point of
//! a running series never expires, and time during which no uploader ran does not count towards an object's age. Members delete
//! only objects of their own lineage and its ancestors.
//!
//! | question | module |
//! |---|---|
//! | Which member uploads, and what is due? | [`upload`] |
//! | Can all members use a destination? | [`preflight`] |
//! | Which restore points exist? | [`catalog`] |
//! | Which series and base does a restore use? | [`restore_plan`], with [`target`] and [`time_cutoff`] |
//! | Where does a restore stop? | [`restore`] and `replay` |
//! | Which objects have expired? | [`retention`] |
//! | Is the backup healthy? | [`health`] |
//! | What is the format? | [`names`], [`manifest`], [`base`], [`object`], [`chunk`], [`key`] |
//!
//! The crate uses no clock, thread or socket: the caller passes in the time and a [`storage::ObjectStorage`].

pub mod base;
pub mod catalog;
pub mod chunk;
pub mod health;
pub mod key;
pub mod manifest;
pub mod memory_storage;
pub mod names;
pub mod object;
pub mod preflight;
mod replay;
pub mod restore;
pub mod restore_plan;
pub mod retention;
pub mod storage;
pub mod target;
pub mod time_cutoff;
pub mod upload;
