//! Chooses the size of the memory budget.

/// The most that a memory limit leads to.
pub(super) const BUDGET_BYTES: usize = 1 << 30;
const BUDGET_BYTES_MIN: usize = 32 << 20;
/// Far more than any machine has, and small enough for sums not to overflow.
const BUDGET_BYTES_MAX: usize = usize::MAX / 16;

/// The budget is the memory limit divided by this. The rest is for the data, the queues and the allocator.
const LIMIT_DIVISOR: usize = 4;
/// A request in JSON is held up to four times while it is decoded, and a connection may hold less than half of the budget.
const REQUEST_FACTOR: usize = 10;

/// The size of the memory budget, and the reason for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// The size of the budget.
    pub bytes: usize,
    source: &'static str,
    memory_limit: u64,
}

impl Budget {
    /// `flag` is `--quorate-client-memory-bytes`, where 0 leaves the choice to `memory_limit`. In either case the budget
    /// has room for a request of `request_bytes_max`.
    pub fn choose(flag: u64, memory_limit: u64, request_bytes_max: usize) -> Self {
        let size = |bytes| usize::try_from(bytes).unwrap_or(usize::MAX);
        let of_limit = Some(size(memory_limit) / LIMIT_DIVISOR).filter(|&bytes| bytes < BUDGET_BYTES);
        let (bytes, source) = match (flag, of_limit) {
            (1.., _) => (size(flag).min(BUDGET_BYTES_MAX), "--quorate-client-memory-bytes"),
            (0, Some(bytes)) => (bytes, "the memory of the cgroup or the machine"),
            (0, None) => (BUDGET_BYTES, "the default"),
        };

        let least = request_bytes_max.saturating_mul(REQUEST_FACTOR).clamp(BUDGET_BYTES_MIN, BUDGET_BYTES);
        if bytes < least {
            return Self { bytes: least, source: "the minimum for the largest request", memory_limit };
        }
        Self { bytes, source, memory_limit }
    }

    pub(super) fn log(self) {
        let Self { bytes, source, memory_limit } = self;
        tracing::info!(
            "budget-bytes" = bytes as u64,
            source,
            "memory-limit-bytes" = memory_limit,
            "set the memory budget for clients"
        );
        if bytes as u64 > memory_limit {
            tracing::warn!(
                "budget-bytes" = bytes as u64,
                source,
                "memory-limit-bytes" = memory_limit,
                "clients may take more memory than this process has, so that it could be killed"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_budget_follows_the_flag_or_else_the_limit() {
        for (flag_mib, limit_mib, request_mib, budget_mib, source) in [
            (0, None, 1, 1_024, "default"),
            (0, None, 2_000, 1_024, "default"),
            (0, Some(16_384), 1, 1_024, "default"),
            (0, Some(256), 1, 64, "cgroup"),
            (200, Some(256), 1, 200, "--quorate"),
            (4_096, None, 1, 4_096, "--quorate"),
            (1, None, 1, 32, "minimum"),
            (0, Some(256), 10, 100, "minimum"),
        ] {
            let budget = Budget::choose(flag_mib << 20, limit_mib.unwrap_or(1_u64 << 20) << 20, request_mib << 20);
            assert!(budget.bytes == budget_mib << 20 && budget.source.contains(source), "{budget:?}");
        }
    }
}
