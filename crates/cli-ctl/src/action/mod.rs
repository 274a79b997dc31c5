//! The implementations of the commands, with one file for each subject.
//!
//! Flags and help are in `tree`, and output formats in `print`. An action validates its arguments before it connects,
//! so a mistake is reported even if no server is reachable.

pub(crate) mod about;
pub(crate) mod accounts;
pub(crate) mod activity;
pub(crate) mod admin;
pub(crate) mod alarm;
pub(crate) mod auth;
pub(crate) mod backup;
pub(crate) mod change;
pub(crate) mod check;
pub(crate) mod comparison;
pub(crate) mod config;
pub(crate) mod debounce;
pub(crate) mod downgrade;
pub(crate) mod elect;
pub(crate) mod endpoint;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod import;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod line;
pub(crate) mod lock;
pub(crate) mod maintenance;
pub(crate) mod make_mirror;
pub(crate) mod member;
pub(crate) mod member_keep;
mod nested;
pub(crate) mod only_cluster;
mod own_backup;
pub(crate) mod pages;
pub(crate) mod queue;
pub(crate) mod register;
pub(crate) mod render;
pub(crate) mod replace;
pub(crate) mod revision;
pub(crate) mod role;
pub(crate) mod rollback;
pub(crate) mod same_cluster;
mod server_error;
pub(crate) mod service;
pub(crate) mod service_login;
pub(crate) mod shell;
pub(crate) mod snapshot;
pub(crate) mod survey;
pub(crate) mod top;
pub(crate) mod txn;
pub(crate) mod user;
pub(crate) mod watch;
pub(crate) mod watch_cache;
