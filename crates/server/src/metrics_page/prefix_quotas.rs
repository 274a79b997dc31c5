//! Metrics of the quotas of prefixes.

use crate::state::ServerState;
use quorate_go_compat::escape;
use quorate_proto::quoratepb::{Limit, LimitStatus};
use quorate_store::meta::limits::{prefix_quota, should_warn};
use quorate_telemetry::metrics::exposition::{Exposition, label};

/// Every tenant can read the client port's page. While authentication is on, that page therefore names no prefix.
pub(super) fn prefix_quotas(out: &mut Exposition, server: &ServerState, is_client_port: bool) {
    let access = server.handle.reader().access();
    let statuses = access.limits();
    out.gauge("quorate_prefix_quota_warning", "1 while any prefix is beyond 80 percent of one of its quotas.")
        .show(u64::from(statuses.iter().any(should_warn)));
    if is_client_port && access.auth_enabled() {
        return;
    }

    let series = |figure: fn(&LimitStatus, &Limit) -> u64| {
        statuses.iter().filter_map(move |status| {
            let (limit, kind) = prefix_quota(status)?;
            Some(([label("kind", kind), label("prefix", escape(&limit.name))].join(","), figure(status, limit)))
        })
    };
    out.gauge("quorate_prefix_quota_limit", "The bytes or keys that a prefix may hold.")
        .show_each(series(|_, limit| limit.amount));
    out.gauge("quorate_prefix_quota_used", "The bytes or keys that a prefix with a quota holds, without history.")
        .show_each(series(|status, _| status.used));
    out.counter("quorate_prefix_quota_refusals_total", "Writes that the quota of a prefix has refused in the cluster.")
        .show_each(series(|status, _| status.hits));
}
