//! Compares a rollback with the quotas of prefixes, so that it does not stop half way.

use quorate_go_compat::quote;
use quorate_proto::quoratepb::{ActivityRequest, limit::Kind};
use quorate_store::meta::limits::prefix_quota;

use super::difference::Difference;
use super::order::Step;
use super::refusal::{Reason, Refusal};
use crate::action::change::Change;
use crate::client::Client;

/// Reports each quota that one of the steps would exceed. A server that does not show its quotas still enforces them.
pub(super) async fn check(client: &mut Client, difference: &Difference, steps: &[Step], refusal: &mut Refusal) {
    let activity = client.call_with_timeout(ActivityRequest { limits: true, ..Default::default() }).await;
    for status in activity.map(|activity| activity.limits).unwrap_or_default() {
        let Some((limit, unit)) = prefix_quota(&status) else { continue };
        let weight = |bytes: usize| if limit.kind() == Kind::Keys { u64::from(bytes > 0) } else { bytes as u64 };

        let (mut used, mut peak) = (status.used, 0);
        for step in steps {
            // A step that is too large for one request may be divided anywhere.
            let fits = step.iter().map(Change::bytes).sum::<usize>() <= client.settings().request_bytes_max;
            for transaction in step.chunks(if fits { usize::MAX } else { 1 }) {
                let before = used;
                for change in transaction.iter().filter(|change| change.key.starts_with(&limit.name)) {
                    used += weight(if change.wanted.is_some() { change.bytes() } else { 0 });
                    used = used.saturating_sub(weight(difference.present_bytes(&change.key)));
                }
                if used > before {
                    peak = peak.max(used);
                }
            }
        }
        if peak > limit.amount {
            let case = format!("{} would hold {peak} {unit}, and its quota is {}", quote(&limit.name), limit.amount);
            refusal.add(Reason::Quota, case);
        }
    }
}
