//! Reads a member's configuration from the command line, the environment or a file into one validated [`Config`].
//!
//! One table has the name, kind, default and help of every flag. This crate does not create files or listen on ports. Every
//! `Config` is consistent, so its users do not validate it again.

mod audit;
pub mod auth_token;
mod backup;
mod checks;
mod cluster;
mod common_settings;
mod discovery;
mod dns;
mod enforced;
mod export;
mod features;
mod file;
mod flag_values;
mod help;
mod integrity;
mod operations;
mod parse;
mod retired;
mod sections;
mod security;
mod table;
pub mod users_file;
mod value;

#[cfg(test)]
mod etcd_flags;
#[cfg(test)]
mod tests;

pub use backup::{BackupSettings, KeyFileError};
pub use checks::Config;
pub use cluster::{ClusterSettings, InitialClusterState};
pub use cluster::{member_text, parse_cluster};
pub use discovery::{DiscoveryMethod, Password, RegistrySettings};
pub use dns::DnsSettings;
pub use export::export;
pub use features::Features;
pub use flag_values::Note;
pub use help::{OWN_USAGE, expectation_text, flags_text, own_flag_help, own_flags_text, usage_text};
pub use integrity::IntegritySettings;
pub use operations::{AutoCompaction, OperationsSettings};
pub use parse::{ConfigError, FileReader, Parsed, environment, parse};
pub use sections::{ClientSettings, ConsensusSettings, LimitSettings, LogSettings, PeerSettings};
pub use table::{FLAGS, Flag, Kind, Section, Support};
