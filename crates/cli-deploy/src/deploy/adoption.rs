//! The record of how a member ran when `quorate adopt` found it.

use super::unit::{self, CONFIG_DIR, HEADER};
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

    fn parse(text: &str) -> anyhow::Result<Self> {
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

    /// Returns the drop-in for our unit. An adopted member keeps its user, so that no file needs a new owner.
    pub(super) fn drop_in(&self) -> String {
        let Self { user, group, other_groups, .. } = self;
        let mut text = format!("{HEADER}[Service]\nUser={user}\nGroup={group}\n");
        if !other_groups.is_empty() {
            text += &format!("SupplementaryGroups={}\n", other_groups.join(" "));
        }
        if user == "root" {
            text += "CapabilityBoundingSet=CAP_CHOWN CAP_DAC_OVERRIDE CAP_FOWNER CAP_NET_BIND_SERVICE\n";
        } else if self.may_bind_low_ports {
            text += "CapabilityBoundingSet=CAP_NET_BIND_SERVICE\nAmbientCapabilities=CAP_NET_BIND_SERVICE\n";
        }
        if self.unit == unit::NAME {
            // The unit may have been written for a start script.
            text += "Type=notify\nTimeoutStartSec=infinity\nPIDFile=\nKillMode=control-group\n";
            text += &format!(
                "EnvironmentFile=-{CONFIG_DIR}/environment\nExecStart=\nExecStart=quorate server --config-file={CONFIG_DIR}/quorate.yaml\n"
            );
        }
        text
    }

    /// Returns the unit that ours replaces.
    pub(super) fn old_unit(&self) -> Option<&str> {
        (self.unit != unit::NAME).then_some(&self.unit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_adopted_member_keeps_its_user_and_its_low_ports() {
        let record = "{unit: etcd.service, user: u, group: g, other-groups: [a, b], may-bind-low-ports: true, originals: {}, restart: [], \
                      fingerprint: f, found-checksum: c, configuration: c}";
        let text = Adoption::parse(record).unwrap().drop_in();
        assert!(
            text.contains(
                "User=u\nGroup=g\nSupplementaryGroups=a b\nCapabilityBoundingSet=CAP_NET_BIND_SERVICE\nAmbient"
            )
        );
    }

    #[test]
    fn the_record_is_read_back() {
        let earlier = "host: null\nunit: etcd.service\nuser: '7'\ngroup: g\nother-groups: []\nmay-bind-low-ports: false\nrestart:\n\
                       - Restart=always\noriginals:\n  ca.crt: /a\nfingerprint: 1e5a\nfound-checksum: c\nconfiguration: |\n  name: a\n";
        let adoption = Adoption::parse(&Adoption::parse(earlier).unwrap().text()).unwrap();
        assert_eq!([adoption.user, adoption.configuration], ["7", "name: a\n"]);
        assert_eq!((adoption.host, adoption.restart), (None, vec!["Restart=always".to_owned()]));
    }
}
