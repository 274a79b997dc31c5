//! Judges the alarms, the storage quota and the quotas of prefixes.

use crate::finding::{Finding, Kind};
use crate::observation::{Cluster, Report, bound_command};
use quorate_go_compat::{count, counted, quote, size_text};
use quorate_proto::quoratepb::{LimitStatus, limit};
use quorate_store::meta::limits;
use quorate_store::meta::quota::Quota;
use std::collections::BTreeSet;

/// The remedy if live keys fill the storage quota.
const MORE_SPACE: &str = "delete keys that you do not need (`quorate ctl du` lists the largest prefixes) and compact again, \
    or raise --quota-backend-bytes";

pub(crate) fn findings(cluster: &Cluster) -> Vec<Finding> {
    let store = no_space(cluster).or_else(|| nearly_full(cluster));
    let corrupt = alarmed(cluster, "CORRUPT").map(|subject| {
        let text = format!(
            "{subject} a CORRUPT alarm, so its data is not to be trusted. Its log says whether it repairs itself"
        );
        Finding::new(Kind::Alarm, &text)
    });
    store.into_iter().chain(corrupt).chain(cluster.limits.iter().filter_map(prefix_quota)).collect()
}

/// Begins a sentence about the members that have an alarm, if there are any.
fn alarmed(cluster: &Cluster, alarm: &str) -> Option<String> {
    let errors = cluster.reports().flat_map(|(_, report)| &report.errors);
    let ids = errors.filter(|error| error.contains(&format!("alarm:{alarm}"))).map(|error| {
        // etcd leaves the ID out if it is 0.
        let id = error.split_whitespace().find_map(|word| word.strip_prefix("memberID:")?.parse().ok());
        id.unwrap_or(0)
    });
    let names = Vec::from_iter(ids.map(|id| cluster.name_of(id)).collect::<BTreeSet<_>>());
    match names.as_slice() {
        [] => None,
        [name] => Some(format!("member {name} has")),
        _ => Some(format!("members {} have", names.join(", "))),
    }
}

fn compaction(cluster: &Cluster) -> String {
    bound_command("compaction --physical $(quorate ctl revision)", cluster.id)
}

/// If this is true, a manual compaction would only discard history that no write needs to go.
fn compacts_early(cluster: &Cluster) -> bool {
    let compacts =
        |report: &Report| report.settings.get("auto-compaction-retention").is_some_and(|kept| kept != "none");
    cluster.reports().all(|(_, report)| !report.is_etcd && compacts(report))
}

fn no_space(cluster: &Cluster) -> Option<Finding> {
    let subject = alarmed(cluster, "NOSPACE")?;
    let is_etcd = cluster.reports().any(|(_, report)| report.is_etcd);
    let mut sticky = cluster.reports().filter_map(|(_, report)| report.settings.get("quorate-sticky-nospace"));
    let must_disarm = is_etcd || sticky.any(|value| value == "true");

    let must_compact = must_disarm || !compacts_early(cluster);
    let remedy = if must_compact {
        format!(
            "Old versions and deleted keys take space until a compaction discards the history, so compact as shown below. If the \
             alarm stays, {MORE_SPACE}"
        )
    } else {
        "The history gives way to writes, so do not compact. Delete keys that you do not need (`quorate ctl du` lists the largest \
         prefixes), or raise --quota-backend-bytes"
            .to_owned()
    };
    let text =
        format!("{subject} a NOSPACE alarm: the storage quota is full, and the cluster refuses writes. {remedy}");
    let commands = [
        must_compact.then(|| compaction(cluster)),
        is_etcd.then(|| "quorate ctl defrag --cluster".to_owned()),
        must_disarm.then(|| "quorate ctl alarm disarm".to_owned()),
    ];
    Some(Finding::new(Kind::Alarm, &text).with_commands(commands.into_iter().flatten()))
}

fn percent(used: u64, quota: u64) -> u128 {
    (u128::from(used) * 100).checked_div(u128::from(quota)).unwrap_or(100)
}

fn nearly_full(cluster: &Cluster) -> Option<Finding> {
    let bounded = cluster.reports().filter(|(_, report)| report.quota_bytes > 0);
    let shares = bounded.filter_map(|(member, report)| {
        let (used, bytes) = (report.used_bytes.unsigned_abs(), report.quota_bytes.unsigned_abs());
        Quota { bytes }.should_warn(used).then(|| (percent(used, bytes), &member.name))
    });
    let (share, name) = shares.max()?;

    if compacts_early(cluster) {
        return Some(Finding::warning(&format!(
            "member {name} is using {share}% of its storage quota. When it is full, the oldest history gives way to writes. If the \
             current data grows (see `quorate ctl du`), or to keep the whole retention, raise --quota-backend-bytes"
        )));
    }

    let text = format!(
        "member {name} is using {share}% of its storage quota. A compaction frees the space of old versions and deleted keys, \
         and discards the history. If that is not enough, {MORE_SPACE}"
    );
    Some(Finding::warning(&text).with_commands([compaction(cluster)]))
}

fn prefix_quota(status: &LimitStatus) -> Option<Finding> {
    let (limit, _) = limits::prefix_quota(status)?;
    let holds = match limit.kind() {
        limit::Kind::Bytes => format!("{} of {}", size_text(status.used), size_text(limit.amount)),
        _ => format!("{} of {}", count(status.used), counted(limit.amount, "key")),
    };

    // Values seldom fill a quota to its last byte. If one more like the others does not fit, at least half of it is in use.
    let state = match percent(status.used, limit.amount) {
        100.. => "is full",
        50.. if status.hits > 0 => "is full for some writes",
        _ if limits::should_warn(status) => "is nearly full",
        _ => return None,
    };
    Some(Finding::warning(&format!(
        "the quota of the prefix {} {state}: it holds {holds}, and has refused {}. Delete keys there, or raise the quota with \
         `quorate ctl limit set`",
        quote(&limit.name),
        counted(status.hits, "write")
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observation::{Member, Role, State};

    #[test]
    fn only_a_cluster_without_a_retention_is_told_to_discard_its_history() {
        for (retention, is_told) in [("none", true), ("1h0m0s", false)] {
            let settings = [("auto-compaction-retention".to_owned(), retention.to_owned())].into();
            let errors = vec!["memberID:1 alarm:NOSPACE".to_owned()];
            let report = Some(Report { used_bytes: 83, quota_bytes: 100, settings, errors, ..Report::default() });
            let (name, label) = (String::new(), String::new());
            let members = vec![Member { id: 1, name, label, role: Role::Voter, state: State::Serving, report }];
            let cluster = Cluster { members, ..Cluster::default() };
            for finding in [nearly_full(&cluster), no_space(&cluster)] {
                assert_eq!(finding.unwrap().lines().contains("compaction --physical"), is_told);
            }
        }
    }
}
