//! The flags of `quorate deploy`, of which `adopt` and `retire` have some.

use super::plan::{Intent, Scope};
use crate::update::RELEASE_DIRECTORY;
use quorate_cli_common::failure::Failure;
use quorate_cli_common::new_member::path;
use quorate_go_compat::flags::Values;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Default)]
pub(super) struct Options {
    /// The directory, as the operator has typed it.
    pub(super) directory: String,
    /// The members that were named. None means all.
    pub(super) chosen: Vec<String>,
    pub(super) intent: Intent,
    pub(super) release: Option<PathBuf>,
    pub(super) is_dry_run: bool,
    pub(super) is_confirmed: bool,
    pub(super) overwrites: bool,
    pub(super) may_downgrade: bool,
    pub(super) verifies_certificates: bool,
    pub(super) uses_tunnel: bool,
    pub(super) ssh: String,
    /// How long a step may wait for its turn, and a member for its health.
    pub(super) wait: Duration,
}

impl Options {
    /// Reads the arguments, and the flags of all three commands.
    pub(super) fn read_connection(values: &Values) -> Result<Self, Failure> {
        let [directory, chosen @ ..] = &values.words[..] else {
            return Err(Failure::arguments("name the directory that `quorate init` wrote"));
        };
        if values.text("ssh").trim().is_empty() {
            return Err(Failure::arguments("--ssh is empty"));
        }
        Ok(Self {
            directory: directory.clone(),
            chosen: chosen.iter().map(|name| name.trim_end_matches('/').to_owned()).collect(),
            uses_tunnel: values.is_set("tunnel"),
            ssh: values.text("ssh").to_owned(),
            ..Self::default()
        })
    }

    /// Also reads the flags that `deploy` and `retire` share.
    pub(super) fn read_common(values: &Values) -> Result<Self, Failure> {
        let skipped = values.each("skip").flat_map(|names| names.split(',')).filter(|name| !name.is_empty());
        Ok(Self {
            intent: Intent { skipped: skipped.map(str::to_owned).collect(), ..Intent::default() },
            is_dry_run: values.is_set("dry-run"),
            is_confirmed: values.is_set("yes"),
            wait: values.duration("wait"),
            ..Self::read_connection(values)?
        })
    }

    pub(super) fn read(values: &Values) -> Result<Self, Failure> {
        let common = Self::read_common(values)?;
        let modes = ["certificates-only", "no-start", "bootstrap", "restart"];
        if let [one, other, ..] = modes.into_iter().filter(|flag| values.is_set(flag)).collect::<Vec<_>>()[..] {
            return Err(Failure::arguments(format!("--{one} and --{other} exclude each other")));
        }

        let scope = match (values.is_set("certificates-only"), values.is_set("no-start")) {
            (true, _) => Scope::Certificates,
            (_, true) => Scope::Files,
            _ => Scope::Everything,
        };
        let intent = Intent {
            scope,
            may_bootstrap: values.is_set("bootstrap"),
            restarts_all: values.is_set("restart"),
            may_interrupt_quorum: values.is_set("interrupt-quorum"),
            skipped: common.intent.skipped,
        };
        let release = match values.given("release") {
            Some("") => None,
            Some(given) => Some(path(given)),
            None => Some(path(&common.directory).join(RELEASE_DIRECTORY))
                .filter(|default| default.symlink_metadata().is_ok()),
        };

        Ok(Self {
            intent,
            release,
            overwrites: values.is_set("overwrite"),
            may_downgrade: values.is_set("downgrade"),
            verifies_certificates: !values.is_set("no-verify"),
            ..common
        })
    }
}
