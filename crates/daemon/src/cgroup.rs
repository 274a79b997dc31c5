//! Reads the memory limit of this process from its control groups, in version 1 or 2, and from its machine.

use std::path::{Path, PathBuf};

/// Version 1 shows the absence of a limit as a number just below 2^63.
const UNLIMITED_BYTES: u64 = 1 << 62;

/// The memory that is assumed if nothing can be read.
const UNKNOWN_BYTES: u64 = 4 << 30;

/// Returns the lowest memory limit of this process's cgroup and its ancestors, or the machine's memory if that is lower.
pub fn memory_limit() -> u64 {
    let read = |path: &Path| std::fs::read(path).ok().map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    let physical = read(Path::new("/proc/meminfo")).and_then(|text| physical_bytes(&text));
    limit_in(read).into_iter().chain(physical).min().unwrap_or(UNKNOWN_BYTES)
}

fn physical_bytes(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:")?.strip_suffix("kB"))?;
    total.trim().parse::<u64>().ok()?.checked_mul(1 << 10)
}

fn limit_in(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let (groups, mounts) = (read(Path::new("/proc/self/cgroup"))?, read(Path::new("/proc/self/mountinfo"))?);
    let directories = mounts.lines().filter_map(|mount| visible_groups(mount, &groups)).flatten();
    directories.filter_map(|directory| limit_of(&directory, &read)).filter(|&bytes| bytes < UNLIMITED_BYTES).min()
}

/// Returns the directories of this process's cgroup and its ancestors, if `mount` is a hierarchy that can limit memory.
fn visible_groups(mount: &str, groups: &str) -> Option<Vec<PathBuf>> {
    // proc_pid_mountinfo(5) and cgroups(7) describe the two formats. Version 2 has an empty list of controllers.
    let (place, file_system) = mount.split_once(" - ")?;
    let (root, mount_point) = (place.split(' ').nth(3)?, Path::new(place.split(' ').nth(4)?));
    let controller = match file_system.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => "",
        ["cgroup", _, options] if options.split(',').any(|option| option == "memory") => "memory",
        _ => return None,
    };
    let mut memberships = groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (_, group) = memberships.find(|(controllers, _)| controllers.split(',').any(|name| name == controller))?;

    // A container's mount shows only the part of the hierarchy below `root`. The kernel escapes a backslash there, which
    // systemd's names contain.
    let below = Path::new(group).strip_prefix(root.replace("\\134", "\\")).ok()?;
    Some(below.ancestors().map(|ancestor| mount_point.join(ancestor)).collect())
}

fn limit_of(directory: &Path, read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    let number = |text: &str| text.trim().parse::<u64>().ok();
    let limits =
        ["memory.max", "memory.high", "memory.limit_in_bytes"].map(|name| number(&read(&directory.join(name))?));

    // Version 1 also tells the limit of ancestors that the mount hides.
    let statistics = read(&directory.join("memory.stat")).unwrap_or_default();
    let inherited = statistics.lines().find_map(|line| number(line.strip_prefix("hierarchical_memory_limit ")?));
    limits.into_iter().flatten().chain(inherited).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "30 23 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw,nsdelegate";

    fn limit(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        let files = [files, &[("/proc/self/cgroup", groups), ("/proc/self/mountinfo", mounts)]].concat();
        limit_in(|path| files.iter().find(|(name, _)| Path::new(name) == path).map(|(_, text)| format!("{text}\n")))
    }

    #[test]
    fn the_memory_of_the_machine_is_read() {
        assert_eq!(physical_bytes("MemTotal:        2048 kB\nMemFree: 1 kB\n"), Some(2 << 20));
    }

    #[test]
    fn the_lowest_limit_of_nested_groups_counts() {
        let files = [("/cg/a/b/memory.max", "max"), ("/cg/a/memory.max", "500"), ("/cg/a/c/memory.high", "300")];
        assert_eq!(limit("0::/a/b", V2, &files), Some(500));
        assert_eq!(limit("0::/a/c", V2, &files), Some(300));
        assert_eq!(limit("0::/other", V2, &files), None);
    }

    #[test]
    fn a_container_sees_its_group_at_the_mount_point() {
        assert_eq!(limit("0::/", V2, &[("/cg/memory.max", "500")]), Some(500));

        let mount = r"36 32 0:33 /pod\134x2d1/c /cg/memory ro - cgroup cgroup rw,memory";
        let groups = "5:cpu:/\n4:memory:/pod\\x2d1/c";
        let own = ("/cg/memory/memory.limit_in_bytes", "500");
        assert_eq!(limit(groups, mount, &[own]), Some(500));
        let of_pod = ("/cg/memory/memory.stat", "cache 1\nhierarchical_memory_limit 400");
        assert_eq!(limit(groups, mount, &[own, of_pod]), Some(400));
    }

    #[test]
    fn version_1_is_read_beside_version_2() {
        let mounts = format!("{V2}\n36 32 0:33 / /memory rw - cgroup cgroup rw,memory");
        let files =
            [("/memory/memory.limit_in_bytes", "9223372036854771712"), ("/memory/a/memory.limit_in_bytes", "500")];
        assert_eq!(limit("4:memory:/a\n0::/", &mounts, &files), Some(500));
        assert_eq!(limit("4:memory:/\n0::/", &mounts, &files), None);
        assert_eq!(limit("", "", &files), None);
    }
}
