//! Reads the operating system's statistics of this process.

use std::fs;

/// Statistics of the process. A value that the system does not report is zero.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProcessStats {
    /// User and system time.
    pub cpu_seconds: f64,
    /// Since 1970.
    pub start_time_seconds: f64,
    pub open_files: u64,
    pub open_files_max: u64,
    pub resident_bytes: u64,
    pub virtual_bytes: u64,
    pub virtual_bytes_max: u64,
    pub threads: u64,
    /// Of the whole network namespace, as Prometheus' own library counts it.
    pub network_received_bytes: u64,
    pub network_sent_bytes: u64,
}

/// Kernel ticks of `/proc/self/stat`; 100 a second on every Linux.
pub(crate) const TICKS_PER_SECOND: f64 = 100.0;

/// Reads the statistics from `/proc`.
pub fn stats() -> ProcessStats {
    let mut stats = ProcessStats::default();
    if let Ok(stat) = fs::read_to_string("/proc/self/stat") {
        read_stat(&stat, &mut stats);
    }
    // `stat` counts this in pages, whose size differs between machines.
    if let Ok(status) = fs::read_to_string("/proc/self/status") {
        stats.resident_bytes = field(&status, "VmRSS:").unwrap_or(0) << 10;
    }
    if let Some(boot) = fs::read_to_string("/proc/stat").ok().and_then(|text| field(&text, "btime ")) {
        stats.start_time_seconds += boot as f64;
    }
    stats.open_files = fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count() as u64);
    if let Ok(limits) = fs::read_to_string("/proc/self/limits") {
        stats.open_files_max = field(&limits, "Max open files").unwrap_or(0);
        // "unlimited" is no number.
        stats.virtual_bytes_max = field(&limits, "Max address space").unwrap_or(u64::MAX);
    }
    if let Ok(text) = fs::read_to_string("/proc/self/net/netstat") {
        stats.network_received_bytes = column(&text, "IpExt:", "InOctets").unwrap_or(0);
        stats.network_sent_bytes = column(&text, "IpExt:", "OutOctets").unwrap_or(0);
    }
    stats
}

/// The first number behind `name` at the beginning of a line.
fn field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// The number below `column` in the two lines that begin with `table`.
fn column(text: &str, table: &str, column: &str) -> Option<u64> {
    let mut lines = text.lines().filter(|line| line.starts_with(table));
    let (names, numbers) = (lines.next()?, lines.next()?);
    let at = names.split_whitespace().position(|name| name == column)?;
    numbers.split_whitespace().nth(at)?.parse().ok()
}

/// Parses `/proc/self/stat`. Fields are counted from the end of the program's name, which may contain any character.
fn read_stat(stat: &str, stats: &mut ProcessStats) {
    let Some((_, rest)) = stat.rsplit_once(')') else {
        return;
    };
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let number = |at: usize| fields.get(at).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
    stats.cpu_seconds = (number(11) + number(12)) as f64 / TICKS_PER_SECOND;
    stats.threads = number(17);
    stats.start_time_seconds = number(19) as f64 / TICKS_PER_SECOND;
    stats.virtual_bytes = number(20);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_counted_behind_the_name() {
        let mut stats = ProcessStats::default();
        let stat = "7 (a) b) S 1 1 1 0 -1 4194560 1 0 0 0 250 50 0 0 20 0 5 0 1000 8192 3 18446744073709551615";
        read_stat(stat, &mut stats);
        assert_eq!(stats.cpu_seconds, 3.0);
        assert_eq!(stats.start_time_seconds, 10.0);
        assert_eq!(stats.virtual_bytes, 8192);
        assert_eq!(stats.threads, 5);
    }

    #[test]
    fn tables_of_two_lines_are_read_by_column() {
        let text = "TcpExt: A B\nTcpExt: 1 2\nIpExt: InOctets OutOctets\nIpExt: 30 40\n";
        assert_eq!(column(text, "IpExt:", "OutOctets"), Some(40));
        assert_eq!(column(text, "IpExt:", "None"), None);
    }

    #[test]
    fn this_process_has_figures() {
        let stats = stats();
        assert!(stats.resident_bytes > 0 && stats.open_files > 0 && stats.start_time_seconds > 1e9);
    }
}
