//! Formats one refresh of `top` as text or JSON.

use std::collections::HashMap;
use std::fmt::Write as _;

use quorate_proto::etcdserverpb as pb;
use serde_json::{Value, json};

use super::metrics::Metrics;
use super::sample::{MemberSample, Sample};
use crate::action::server_error;
use quorate_go_compat::size_text;

const REQUESTS: &str = "etcd_server_request_duration_seconds";
const REPLICA_LAG: &str = "quorate_replica_lag_seconds";
const SYNCS: &str = "etcd_disk_wal_fsync_duration_seconds";

/// A member's request rates and latencies between two samples.
struct Rates {
    requests: f64,
    failed: f64,
    request_p99_s: Option<f64>,
    sync_p99_s: Option<f64>,
}

impl Rates {
    /// Returns `None` if a sample has no metrics, or if the member restarted between the samples.
    fn between(before: Option<&Metrics>, after: Option<&Metrics>, seconds: f64) -> Option<Self> {
        let (before, after) = (before?, after?);
        let requests = after.requests - before.requests;
        (requests >= 0.0 && seconds > 0.0).then(|| Self {
            requests: requests / seconds,
            failed: (after.failed - before.failed) / seconds,
            request_p99_s: after.percentile_99_s(before, REQUESTS),
            sync_p99_s: after.percentile_99_s(before, SYNCS),
        })
    }
}

/// The data for one member's row of the table.
struct MemberRow<'a> {
    sample: &'a MemberSample,
    role: String,
    lag: u64,
    rates: Option<Rates>,
}

impl MemberRow<'_> {
    /// The lag in seconds, which only a replica measures.
    fn lag_s(&self) -> Option<f64> {
        self.sample.metrics.as_ref().filter(|_| self.sample.member.is_replica).map(|metrics| metrics.sum(REPLICA_LAG))
    }

    fn lag_text(&self) -> String {
        match self.lag_s() {
            None => self.lag.to_string(),
            lag_s => format!("{} ({})", self.lag, span_text(lag_s)),
        }
    }
}

fn member_rows<'a>(sample: &'a Sample, before: Option<&Sample>) -> Vec<MemberRow<'a>> {
    let earlier: HashMap<u64, &MemberSample> =
        before.iter().flat_map(|before| &before.members).map(|member| (member.member.id, member)).collect();
    let seconds = before.map_or(0.0, |before| sample.at.duration_since(before.at).as_secs_f64());
    let (leader, last_index) = (sample.leader(), sample.last_index());
    let row = |member: &'a MemberSample| {
        let role = match &member.status {
            Err(reason) => reason.clone(),
            Ok(_) if member.member.is_replica => "replica".to_owned(),
            Ok(status) if status.is_learner => "learner".to_owned(),
            Ok(_) if leader == Some(member.member.id) => "leader".to_owned(),
            Ok(_) => "follower".to_owned(),
        };
        let lag = member.status.as_ref().map_or(0, |status| last_index.saturating_sub(status.raft_applied_index));
        let known = earlier.get(&member.member.id).and_then(|before| before.metrics.as_ref());
        MemberRow { sample: member, role, lag, rates: Rates::between(known, member.metrics.as_ref(), seconds) }
    };
    sample.members.iter().map(row).collect()
}

/// Summarizes the cluster's health.
fn state(sample: &Sample) -> String {
    let unreachable = sample.members.iter().filter(|member| member.status.is_err()).count();
    let has_errors = |member: &&MemberSample| member.status.as_ref().is_ok_and(|status| !status.errors.is_empty());
    let write_blocked = sample.members.iter().filter(has_errors).count();
    if sample.leader().is_none() {
        "no leader".to_owned()
    } else if sample.alarms.as_ref().is_some_and(|alarms| !alarms.is_empty()) {
        "alarm".to_owned()
    } else if unreachable > 0 {
        format!("{unreachable} of {} members do not answer", sample.members.len())
    } else if write_blocked > 0 {
        format!("{write_blocked} of {} members cannot write", sample.members.len())
    } else {
        "healthy".to_owned()
    }
}

fn alarm_texts(sample: &Sample) -> Vec<String> {
    let name = |id: u64| {
        let found =
            sample.members.iter().find(|member| member.member.id == id).map(|member| member.member.name.clone());
        found.unwrap_or_else(|| format!("{id:x}"))
    };
    let alarms = sample.alarms.iter().flatten();
    alarms
        .map(|alarm: &pb::AlarmMember| format!("{} at {}", alarm.alarm().as_str_name(), name(alarm.member_id)))
        .collect()
}

/// Returns the revisions per second since the previous sample.
fn revisions_per_second(sample: &Sample, before: Option<&Sample>) -> Option<f64> {
    let before = before?;
    let seconds = sample.at.duration_since(before.at).as_secs_f64();
    #[expect(clippy::cast_precision_loss, reason = "a rate for people")]
    let grown = (sample.revision() - before.revision()) as f64;
    (seconds > 0.0).then(|| grown / seconds)
}

fn span_text(seconds: Option<f64>) -> String {
    match seconds {
        None => "-".to_owned(),
        Some(seconds) if seconds >= 1.0 => format!("{seconds:.2}s"),
        Some(seconds) if seconds >= 1e-3 => format!("{:.1}ms", seconds * 1e3),
        Some(seconds) => format!("{:.0}us", seconds * 1e6),
    }
}

/// The columns that are dropped on a narrow terminal, in that order.
const OPTIONAL_COLUMNS: [&str; 8] = ["ENDPOINT", "FAILED/S", "IN USE", "KEYS", "TERM", "WATCHERS", "SYNC P99", "DISK"];

/// Wraps a text in an ANSI colour, if colours are enabled.
fn coloured(text: &str, colour: &str, in_colour: bool) -> String {
    if in_colour && !colour.is_empty() { format!("\x1b[{colour}m{text}\x1b[0m") } else { text.to_owned() }
}

const GOOD: &str = "1;32";
const BAD: &str = "1;31";
const HEADING: &str = "2";

/// Formats aligned columns. If `width` is given, columns are dropped until the lines fit.
pub(super) fn text(sample: &Sample, before: Option<&Sample>, width: Option<usize>, in_colour: bool) -> String {
    let mut text = String::new();
    let rate = revisions_per_second(sample, before).map_or(String::new(), |rate| format!(" (+{rate:.1}/s)"));
    let leases = sample.leases.map_or("-".to_owned(), |leases| leases.to_string());
    let _ = writeln!(
        text,
        "cluster {:x}   {}   revision {}{rate}   leases {leases}",
        sample.cluster_id,
        coloured(&state(sample), if state(sample) == "healthy" { GOOD } else { BAD }, in_colour),
        sample.revision()
    );
    for alarm in alarm_texts(sample) {
        let _ = writeln!(text, "{}", coloured(&format!("ALARM {alarm}"), BAD, in_colour));
    }
    for MemberSample { member, status, .. } in &sample.members {
        // A member repeats the cluster's alarms among its errors.
        let is_repeated_alarm =
            |error: &&String| server_error::is_alarm(error) && sample.alarms.iter().flatten().next().is_some();
        for error in status.iter().flat_map(|status| &status.errors).filter(|error| !is_repeated_alarm(error)) {
            let _ = writeln!(text, "{}", coloured(&format!("{}: {error}", member.name), BAD, in_colour));
        }
    }
    text.push('\n');
    let head = [
        "MEMBER", "ROLE", "TERM", "APPLIED", "LAG", "DISK", "IN USE", "REQ/S", "FAILED/S", "P99", "SYNC P99",
        "WATCHERS", "KEYS", "ENDPOINT",
    ];
    let mut rows: Vec<Vec<String>> = vec![head.iter().map(|&cell| cell.to_owned()).collect()];
    for row in member_rows(sample, before) {
        let member = &row.sample.member;
        let status = row.sample.status.as_ref().ok();
        let of_status = |show: &dyn Fn(&pb::StatusResponse) -> String| status.map_or("-".to_owned(), show);
        let of_metrics = |name: &str| {
            row.sample.metrics.as_ref().map_or("-".to_owned(), |metrics| format!("{:.0}", metrics.sum(name)))
        };
        let of_rates = |show: &dyn Fn(&Rates) -> String| row.rates.as_ref().map_or("-".to_owned(), show);
        let bytes = |bytes: i64| size_text(u64::try_from(bytes).unwrap_or(0));
        rows.push(vec![
            if member.name.is_empty() { format!("{:x}", member.id) } else { member.name.clone() },
            row.role.clone(),
            of_status(&|status| status.raft_term.to_string()),
            of_status(&|status| status.raft_applied_index.to_string()),
            of_status(&|_| row.lag_text()),
            of_status(&|status| bytes(status.db_size)),
            of_status(&|status| bytes(status.db_size_in_use)),
            of_rates(&|rates| format!("{:.1}", rates.requests)),
            of_rates(&|rates| format!("{:.1}", rates.failed)),
            of_rates(&|rates| span_text(rates.request_p99_s)),
            of_rates(&|rates| span_text(rates.sync_p99_s)),
            of_metrics("etcd_debugging_mvcc_watcher_total"),
            of_metrics("etcd_debugging_mvcc_keys_total"),
            member.client_urls.join(","),
        ]);
    }
    let widths: Vec<usize> =
        (0..head.len()).map(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0)).collect();
    let mut shown: Vec<usize> = (0..head.len()).collect();
    for name in OPTIONAL_COLUMNS {
        let taken: usize = shown.iter().map(|&column| widths[column] + 2).sum();
        if width.is_none_or(|width| taken <= width + 2) {
            break;
        }
        shown.retain(|&column| head[column] != name);
    }
    for (number, row) in rows.iter().enumerate() {
        let mut out = String::new();
        for &column in &shown {
            let (cell, width) = (&row[column], widths[column]);
            let is_text = column < 2 || column == head.len() - 1;
            let padded = if is_text { format!("{cell:<width$}") } else { format!("{cell:>width$}") };
            let colour = match (number, column, cell.as_str()) {
                (0, ..) => HEADING,
                (_, 1, "leader") => GOOD,
                (_, 1, "follower" | "learner" | "replica") => "",
                (_, 1, _) => BAD,
                _ => "",
            };
            let _ = write!(out, "{}  ", coloured(&padded, colour, in_colour));
        }
        let _ = writeln!(text, "{}", out.trim_end());
    }
    text
}

/// Formats a sample as one line of JSON. IDs are hexadecimal, as in the tables of the other commands.
pub(super) fn json(sample: &Sample, before: Option<&Sample>) -> String {
    let members: Vec<Value> = member_rows(sample, before)
        .iter()
        .map(|row| {
            let member = &row.sample.member;
            let mut shown = json!({
                "id": format!("{:x}", member.id),
                "name": member.name,
                "client_urls": member.client_urls,
                "role": if row.sample.status.is_ok() { row.role.as_str() } else { "unknown" },
            });
            match &row.sample.status {
                Ok(status) => {
                    shown["errors"] = json!(status.errors);
                    shown["term"] = json!(status.raft_term);
                    shown["applied_index"] = json!(status.raft_applied_index);
                    shown["lag"] = json!(row.lag);
                    shown["disk_bytes"] = json!(status.db_size);
                    shown["in_use_bytes"] = json!(status.db_size_in_use);
                    shown["version"] = json!(status.version);
                }
                Err(reason) => shown["error"] = json!(reason),
            }
            if let Some(metrics) = &row.sample.metrics {
                shown["watchers"] = json!(metrics.sum("etcd_debugging_mvcc_watcher_total"));
                shown["keys"] = json!(metrics.sum("etcd_debugging_mvcc_keys_total"));
            }
            if let Some(lag_s) = row.lag_s() {
                shown["lag_s"] = json!(lag_s);
            }
            if let Some(rates) = &row.rates {
                shown["requests_per_s"] = json!(rates.requests);
                shown["failed_per_s"] = json!(rates.failed);
                shown["request_p99_s"] = json!(rates.request_p99_s);
                shown["sync_p99_s"] = json!(rates.sync_p99_s);
            }
            shown
        })
        .collect();
    let object = json!({
        "cluster_id": format!("{:x}", sample.cluster_id),
        "state": state(sample),
        "revision": sample.revision(),
        "revisions_per_s": revisions_per_second(sample, before),
        "leases": sample.leases,
        "alarms": alarm_texts(sample),
        "members": members,
    });
    format!("{object}\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::Instant;

    fn member(id: u64, name: &str) -> pb::Member {
        pb::Member { id, name: name.to_owned(), client_urls: vec![format!("http://{name}:2379")], ..Default::default() }
    }

    fn sample(at: Instant, revision: i64, requests: u32) -> Sample {
        let status = |id: u64, applied: u64| pb::StatusResponse {
            header: Some(pb::ResponseHeader { member_id: id, revision, ..Default::default() }),
            leader: 1,
            raft_term: 3,
            raft_index: 110,
            raft_applied_index: applied,
            db_size: 4096,
            ..Default::default()
        };
        let page =
            format!("grpc_server_handled_total{{grpc_code=\"OK\"}} {requests}\netcd_debugging_mvcc_watcher_total 4\n");
        let members = vec![
            MemberSample { member: member(1, "a"), status: Ok(status(1, 110)), metrics: Some(Metrics::parse(&page)) },
            MemberSample { member: member(2, "b"), status: Ok(status(2, 100)), metrics: None },
            MemberSample { member: member(3, "c"), status: Err("no answer".to_owned()), metrics: None },
        ];
        let alarm = pb::AlarmMember { member_id: 2, alarm: pb::AlarmType::Nospace as i32 };
        Sample { at, cluster_id: 0xc1, members, alarms: Some(vec![alarm]), leases: Some(5) }
    }

    #[test]
    fn members_rates_and_alarms_stand_in_columns() {
        let start = Instant::now();
        let (before, after) = (sample(start, 10, 100), sample(start + Duration::from_secs(2), 30, 150));
        let expected = "\
cluster c1   alarm   revision 30 (+10.0/s)   leases 5
ALARM NOSPACE at b

MEMBER  ROLE       TERM  APPLIED  LAG    DISK  IN USE  REQ/S  FAILED/S  P99  SYNC P99  WATCHERS  KEYS  ENDPOINT
a       leader        3      110    0  4.1 kB     0 B   25.0       0.0    -         -         4     0  http://a:2379
b       follower      3      100   10  4.1 kB     0 B      -         -    -         -         -     -  http://b:2379
c       no answer     -        -    -       -       -      -         -    -         -         -     -  http://c:2379
";
        assert_eq!(text(&after, Some(&before), None, false), expected);
        assert_eq!(text(&after, Some(&before), Some(120), false), expected);
        for width in [80, 100, 110] {
            let narrow = text(&after, Some(&before), Some(width), false);
            assert!(narrow.lines().all(|text| text.len() <= width), "{narrow}");
            assert!(narrow.contains("REQ/S") && !narrow.contains("ENDPOINT"), "{narrow}");
        }
    }

    #[test]
    fn programs_get_numbers() {
        let start = Instant::now();
        let (before, after) = (sample(start, 10, 100), sample(start + Duration::from_secs(2), 30, 150));
        let shown: Value = serde_json::from_str(&json(&after, Some(&before))).expect("JSON");
        assert_eq!((&shown["revisions_per_s"], &shown["members"][0]["requests_per_s"]), (&json!(10.0), &json!(25.0)));
        assert_eq!((&shown["members"][1]["lag"], &shown["members"][2]["error"]), (&json!(10), &json!("no answer")));
        assert_eq!(shown["members"][2]["role"], "unknown");
        // A member that has restarted counts from 0.
        let restarted = sample(start + Duration::from_secs(4), 30, 1);
        let shown: Value = serde_json::from_str(&json(&restarted, Some(&after))).expect("JSON");
        assert_eq!(shown["members"][0].get("requests_per_s"), None);
    }
}
