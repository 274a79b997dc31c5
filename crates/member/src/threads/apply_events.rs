//! Handles the events that the apply loop reports. Inputs for the node go to its mailbox, and all other events are
//! logged for operators.

use super::apply::ApplyThread;
use crate::shutdown::die;
use bytes::Bytes;
use quorate_consensus::api::Input;
use quorate_consensus::apply::ApplyEvent;
use std::time::Instant;

/// The most keys of corrupt records in a line of the log, and the most bytes of each.
const KEYS_NAMED_MAX: usize = 20;
const KEY_BYTES_MAX: usize = 256;

impl ApplyThread {
    fn notify_node(&mut self, input: Input) {
        match input {
            // `V2Time` advances the clock by which keys of etcd's v2 API expire. Changes to v2 keys carry a timestamp,
            // so this input is frequent. It is not urgent, so avoid waking the node for it.
            Input::V2Time(time_ns) => {
                self.peers.config().cluster_clock.set_v2_time(Instant::now(), time_ns);
                self.mailbox.post_quietly(input);
            }
            _ => self.mailbox.post(input),
        }
    }

    fn log_unrepaired(&self, reason: &str) {
        let corrupt = self.apply_loop.store.reader().repair().corrupt_keys(KEYS_NAMED_MAX);
        let name = |(key, revision): &(Bytes, i64)| {
            format!("{} at revision {revision}", key[..key.len().min(KEY_BYTES_MAX)].escape_ascii())
        };
        let advice = match self.apply_loop.has_other_members() {
            true => "no other member has supplied them: start the members that are down",
            false => {
                "this is the only member: a restart repairs the newest ones; else run `quorate utl recover`, or restore a backup"
            }
        };
        tracing::error!(
            reason,
            "first-keys" = corrupt.iter().map(name).collect::<Vec<_>>().join(", "),
            "stored records are corrupt, and requests that need their values fail; {advice}. The alarm also ends when their keys are \
             overwritten or deleted, and then compacted"
        );
    }

    /// Forwards or logs the events that the apply loop has reported since the last call.
    pub(super) fn report_events(&mut self) {
        let own_id = self.peers.config().member_id;
        for event in self.apply_loop.take_events() {
            match event {
                ApplyEvent::Node(input) => self.notify_node(*input),
                ApplyEvent::Stalled(reason) => tracing::warn!(
                    reason,
                    "an entry of the log needs a record that is corrupt here: it waits until the record is repaired"
                ),
                ApplyEvent::RecordsRepaired { from, records, bytes, left } => {
                    self.metrics.repair.records.add(records);
                    self.metrics.repair.bytes.add(bytes);
                    if records > 0 {
                        tracing::info!(
                            records,
                            bytes,
                            left,
                            "remote-peer-id" = format!("{from:x}"),
                            "repaired corrupt records from another member"
                        );
                    }
                }
                ApplyEvent::Quarantined(reason) => {
                    tracing::error!(
                        reason,
                        "local-member-id" = format!("{own_id:x}"),
                        "this member's data is not to be trusted: it serves nobody until it has got a store from another member"
                    );
                    self.metrics.counts.repairs_begun.increment();
                    self.compaction = None;
                }
                ApplyEvent::Unrepaired(reason) => self.log_unrepaired(&reason),
                ApplyEvent::Replaced(index) => {
                    tracing::info!(
                        "applied-index" = index,
                        "local-member-id" = format!("{own_id:x}"),
                        "this member's data was repaired from another member"
                    );
                    self.metrics.counts.repairs_done.increment();
                }
                // If this member's own data differs, `ApplyEvent::Quarantined` follows, and that arm logs the error.
                ApplyEvent::DigestMismatch(member) if member == own_id => {}
                ApplyEvent::DigestMismatch(member) => tracing::error!(
                    "alarmed-member-id" = format!("{member:x}"),
                    reason = "the members' data differs: the alarm names the one that is not like the majority (0: there is no majority)",
                    "found hash mismatch"
                ),
                ApplyEvent::NoRepairSource => die(
                    "this member's data is not to be trusted, and no other member has any: restore a backup, or use \
                     `quorate utl recover` to go on with what can be read",
                    &self.apply_loop.store.reader().health().corrupt_reason().unwrap_or_default(),
                ),
                ApplyEvent::BacklogOverflow => {
                    die("too much happened while this member waited for a store from another one", &"start it again")
                }
            }
        }
    }
}
