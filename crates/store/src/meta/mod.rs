//! The replicated tables beside the keys: leases, members, versions, the timeline, the quota, and the states of backup and
//! integrity checks.

pub mod admissions;
pub mod backup;
pub mod command;
pub mod downgrade;
pub(crate) mod ended_leases;
pub mod feature_level;
pub(crate) mod integrity;
pub mod lease;
pub mod limits;
pub mod members;
pub mod quota;
pub mod rank;
pub mod retention;
pub mod timeline;
pub mod times;
