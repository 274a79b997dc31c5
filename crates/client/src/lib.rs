//! Coordination recipes over etcd's v3 API, for applications: each works against etcd and against Quorate.
//!
//! **To compile this crate you need `protoc`** (Debian: `protobuf-compiler`), which the published client
//! [`etcd_client`] asks for.
//!
//! ```no_run
//! # use quorate_client::*;
//! # async fn example() -> Result<()> {
//! let namespace = Namespace::connect(&["http://127.0.0.1:2379".to_owned()], "app").await?;
//! let session = Session::open(&namespace, SessionOptions::default()).await?;
//! let held = namespace.mutex("jobs/nightly")?.lock(&session).await?;
//! # Ok(())
//! # }
//! ```
//!
//! Begin with a [`Namespace`], which combines a client of [`etcd_client`] with a key prefix. Locks and other claims
//! belong to a [`Session`], which reports its loss before the store can give them to another client.
//! `docs/rust-library.md` in Quorate's repository says what each recipe guarantees.

#![warn(clippy::unwrap_used)]

/// Compiles the example in the README as a test.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

mod barrier;
mod batch;
mod check;
mod checked;
mod claim;
mod claims;
mod directory;
mod double_barrier;
mod election;
mod ephemeral;
mod error;
mod guard;
mod health;
mod leader_config;
mod membership;
mod mirror;
mod mutex;
mod namespace;
mod observer;
mod queue;
mod registry;
mod resume;
mod rw_lock;
mod same_cluster;
mod semaphore;
mod session;
mod stm;
mod store;
mod task;
mod txn;

pub use etcd_client;

pub use barrier::Barrier;
pub use check::Check;
pub use checked::{CheckedRegistration, Listing};
pub use directory::{Directory, View};
pub use double_barrier::{DoubleBarrier, Entered};
pub use election::{Candidate, Election, Leader, LeaderStream, Leadership, Status};
pub use ephemeral::{Ephemeral, Presence, Standing};
pub use error::{Error, Loss, Result};
pub use guard::{Fence, Guard};
pub use health::{ClusterHealth, EndpointHealth, HealthMonitor, HealthState, HealthStream};
pub use leader_config::LeaderConfig;
pub use membership::{Members, Membership};
pub use mirror::{Mirror, MirrorOptions, MirrorProgress};
pub use mutex::Mutex;
pub use namespace::{Namespace, connect_options};
pub use observer::{Change, Entry, Observer, Start};
pub use queue::{Job, Queue};
pub use registry::{Discovery, Instance, Instances, Registration};
pub use rw_lock::RwLock;
pub use semaphore::Semaphore;
pub use session::{Session, SessionOptions, TTL_DEFAULT};
pub use stm::{Commit, Transaction};
pub use store::Options;
