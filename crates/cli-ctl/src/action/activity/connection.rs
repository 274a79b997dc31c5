//! The watchers and leases that `clients ID` prints below the connection.

use quorate_go_compat::{count, counted, escape, lease_text};
use quorate_proto::quoratepb::{ActivityResponse, LeaseActivity, WatcherStatus};
use quorate_store::kv::range::prefix_end;
use serde_json::{Value, json};

use super::lease::{call_json, state};
use super::{columns, time_text};

/// The rows to print, and the numbers of the watchers and the existing leases that are left out.
pub(super) struct Details<'a> {
    watchers: &'a [WatcherStatus],
    leases: &'a [LeaseActivity],
    omitted: [u64; 2],
}

impl<'a> Details<'a> {
    pub(super) fn new(member: &'a ActivityResponse, rows_max: usize) -> Self {
        let watchers = &member.watchers[..member.watchers.len().min(rows_max)];
        let leases = &member.leases[..member.leases.len().min(rows_max)];

        let (all_watchers, all_leases) = member.clients.first().map_or((0, 0), |it| (it.watchers, it.leases));
        let all_leases = all_leases.max(member.leases.len() as u64);
        let omitted = [all_watchers.saturating_sub(watchers.len() as u64), all_leases - leases.len() as u64];
        Self { watchers, leases, omitted }
    }

    pub(super) fn text(&self) -> String {
        let table = |titles: &[&str], rows: Vec<Vec<String>>, omitted: u64, noun: &str| match (rows.len(), omitted) {
            (0, _) => format!("\nIt has no {noun}s.\n"),
            (_, 0) => format!("\n{}", columns::draw(titles, rows)),
            _ => format!("\n{}The list leaves out {}.\n", columns::draw(titles, rows), counted(omitted, noun)),
        };
        let watchers = self.watchers.iter().map(watcher_cells).collect();
        let leases = self.leases.iter().map(lease_cells).collect();
        table(&[">WATCHER", ">LAG", "WAITS FOR", "KEYS"], watchers, self.omitted[0], "watcher")
            + &table(&["LEASE", "STATE", ">TTL", ">KEYS", "GRANTED OR RENEWED"], leases, self.omitted[1], "lease")
    }

    pub(super) fn json(&self, connection: Option<Value>) -> Value {
        let watcher = |WatcherStatus { watch_id, key, range_end, lag, waits_for }: &WatcherStatus| {
            json!({
                "id": watch_id, "key": escape(key), "range_end": escape(range_end), "lag": lag,
                "waits_for": escape(waits_for.as_bytes()),
            })
        };
        let lease = |lease: &LeaseActivity| {
            json!({
                "id": lease_text(lease.id), "state": state(lease), "ttl": lease.ttl_s, "keys": lease.keys,
                "last_call": lease.last_call.as_ref().map(call_json),
            })
        };
        json!({
            "connection": connection,
            "watchers": self.watchers.iter().map(watcher).collect::<Value>(), "watchers_omitted": self.omitted[0],
            "leases": self.leases.iter().map(lease).collect::<Value>(), "leases_omitted": self.omitted[1],
        })
    }
}

fn watcher_cells(WatcherStatus { watch_id, key, range_end, lag, waits_for }: &WatcherStatus) -> Vec<String> {
    let keys = match &range_end[..] {
        [] => escape(key),
        [0] if key[..] == [0] => "(all keys)".to_owned(),
        [0] => format!("from {}", escape(key)),
        end if end == prefix_end(key) => format!("prefix {}", escape(key)),
        end => format!("from {} to {}", escape(key), escape(end)),
    };
    vec![watch_id.to_string(), count(*lag), escape(waits_for.as_bytes()), keys]
}

fn lease_cells(lease: &LeaseActivity) -> Vec<String> {
    let time = lease.last_call.as_ref().map(|call| time_text(call.unix_ms / 1_000)).unwrap_or_default();
    let [ttl, keys] = match lease.ttl_s {
        0 => [String::new(), String::new()],
        ttl_s => [format!("{ttl_s}s"), count(lease.keys)],
    };
    vec![lease_text(lease.id), state(lease).to_owned(), ttl, keys, time]
}
