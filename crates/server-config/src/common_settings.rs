//! The settings that all members of a cluster should have in common, for `quorate ctl health` to compare.
//!
//! Invariant: no value is a secret or is derived from `--initial-cluster-token`, which could then be guessed offline.

use super::auth_token::TokenOptions;
use super::checks::Config;
use super::operations::AutoCompaction;
use quorate_go_compat::duration_text;
use std::collections::BTreeMap;

impl Config {
    /// Returns the effective values by the names of their flags, so two spellings of one value are equal. A setting
    /// that has no effect on this member is left out. The quota is not here, because a member's status has it, and neither is
    /// `enable-v2`, whose default depends on the data.
    ///
    /// Members of different releases compare these texts, so the text for a value must not change.
    pub fn common_settings(&self, backup_key_id: Option<u64>) -> BTreeMap<&'static str, String> {
        let none = || "none".to_owned();
        let compaction = self.operations.auto_compaction.map_or_else(none, |kept| match kept {
            AutoCompaction::Periodic(age) => duration_text(age),
            AutoCompaction::Revision(count) => format!("{count} revisions"),
        });
        let tokens = match &self.tokens {
            TokenOptions::Simple { ttl } => format!("simple for {}", duration_text(*ttl)),
            TokenOptions::Jwt(jwt) => format!("jwt with {} for {}", jwt.method.name(), duration_text(jwt.ttl)),
            TokenOptions::None => none(),
        };

        let mut settings = BTreeMap::from([
            ("auth-token", tokens),
            ("auto-compaction-retention", compaction),
            ("client-cert-auth", self.clients.tls.client_cert_auth.to_string()),
            ("election-timeout", self.consensus.election_timeout_ms.to_string()),
            ("heartbeat-interval", self.consensus.heartbeat_interval_ms.to_string()),
            ("max-learners", self.cluster.max_learners.to_string()),
            ("max-request-bytes", self.limits.max_request_bytes.to_string()),
            ("max-txn-ops", self.limits.max_txn_ops.to_string()),
            ("peer-client-cert-auth", self.peers.tls.asks_for_certificate().to_string()),
            ("quorate-backup-key-file", backup_key_id.map_or_else(none, |id| format!("key {id:016x}"))),
            ("quorate-backup-to", if self.backup.to.is_empty() { none() } else { self.backup.to.clone() }),
            ("quorate-sticky-nospace", self.integrity.sticky_nospace.to_string()),
            ("strict-reconfig-check", self.cluster.strict_reconfig_check.to_string()),
            ("unsafe-no-fsync", self.unsafe_no_fsync.to_string()),
        ]);
        settings.extend(self.dns.as_ref().map(|dns| ("quorate-dns-prefix", dns.prefix.escape_ascii().to_string())));
        settings
    }
}
