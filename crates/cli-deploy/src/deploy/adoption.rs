//! The record of how a member ran when `quorate adopt` found it.

use super::unit;
use crate::directory::Directory;
use crate::document::Document;
use crate::sources::ADOPTION_FILE;
use anyhow::Context;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub(super) struct Adoption {
    /// The destination for ssh, if it is not the host of the member's peer URL.
    pub(super) host: Option<String>,
    pub(super) unit: String,
    pub(super) user: String,
    pub(super) group: String,
    pub(super) other_groups: Vec<String>,
    /// Whether the process had `CAP_NET_BIND_SERVICE`, for ports below 1024.
    pub(super) may_bind_low_ports: bool,
    /// The old unit's lines about restarts, on which a member may rely if its address appears late in a boot.
    pub(super) restart: Vec<String>,
    /// For each copy in the member's directory, the path of the original. Other programs may read it, so it is never deleted.
    pub(super) originals: BTreeMap<String, String>,
    /// A checksum of the process's settings and certificates.
    pub(super) fingerprint: String,
    /// The checksum of the `quorate.yaml` that the machine had. A missing file counts as empty.
    pub(super) found_checksum: String,
    /// The process's settings. They stand for the installed configuration until the first deployment.
    pub(super) configuration: String,
}

impl Adoption {
    pub(super) fn read(directory: &Directory, subdirectory: &str) -> anyhow::Result<Option<Self>> {
        let file = format!("{subdirectory}/{ADOPTION_FILE}");
        let parse = |text: String| Self::parse(&text).with_context(|| directory.show(&file));
        directory.read_if_present(&file)?.map(parse).transpose()
    }

    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        Ok(serde_json::from_value(Document::read(text)?.values().map(|(key, value)| (key, value.clone())).collect())?)
    }

    pub(super) fn text(&self) -> String {
        let record = serde_json::to_value(self).expect("plain data");
        let entries = record.as_object().into_iter().flatten();
        let keys: String = entries.map(|(key, value)| quorate_yaml::write(key, value)).collect();
        format!(
            "# `quorate adopt` found the member like this. Keep this file, and change only `host`, which is for ssh.\n{keys}"
        )
    }

    /// Returns the unit that ours replaces.
    pub(super) fn old_unit(&self) -> Option<&str> {
        (self.unit != unit::NAME).then_some(&self.unit)
    }
}
