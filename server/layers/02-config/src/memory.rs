//! The defaults of `--request-memory` and `--memory-budget`.

use std::fs;
use std::path::Path;

/// The default if the size of the memory is unknown.
const UNKNOWN: u64 = 1 << 30;

/// The memory for open requests, in bytes. 0: a quarter of the memory that this process may use. Negative: no limit.
pub fn for_requests(flag: i64) -> usize {
    let bytes = match flag {
        0 => available(Path::new("/")).map_or(UNKNOWN, |bytes| bytes / 4),
        bytes => u64::try_from(bytes).unwrap_or(u64::MAX),
    };
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

/// The memory for caches and write buffers, in bytes: `usual`, or less on a small machine or in a small container.
pub fn for_caches(usual: u64) -> u64 {
    for_caches_below(Path::new("/"), usual)
}

fn for_caches_below(root: &Path, usual: u64) -> u64 {
    available(root).map_or(usual, |bytes| usual.min(bytes / 4))
}

/// The memory of the machine, or the lowest limit of the control groups of this process if that is lower. `root` is `/`
/// except in tests.
fn available(root: &Path) -> Option<u64> {
    let read = |path: &Path| fs::read_to_string(root.join(path)).ok();
    let machine = read(Path::new("proc/meminfo")).and_then(|text| {
        let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
        total.trim().strip_suffix(" kB")?.parse::<u64>().ok()
    });
    let groups = read(Path::new("proc/self/cgroup")).unwrap_or_default();
    let limits = groups.lines().flat_map(|line| {
        let mut parts = line.splitn(3, ':').skip(1);
        let controllers = parts.next().unwrap_or_default();
        let group = parts.next().unwrap_or_default();
        // Version 2 of control groups has a single hierarchy, without names of controllers.
        let (mount, file) = match controllers {
            "" => ("sys/fs/cgroup", "memory.max"),
            _ => ("sys/fs/cgroup/memory", "memory.limit_in_bytes"),
        };
        let has_memory = controllers.is_empty() || controllers.split(',').any(|name| name == "memory");
        // The limits of all groups around this one count, too. In a container, only the outermost path may exist.
        let groups = Path::new(group.trim_start_matches('/')).ancestors().filter(move |_| has_memory);
        let limit =
            move |group: &Path| read(&Path::new(mount).join(group).join(file))?.trim().parse::<u64>().ok();
        groups.filter_map(limit).collect::<Vec<_>>()
    });
    limits.chain(machine.map(|kib| kib << 10)).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_counts() {
        let root = tempfile::tempdir().expect("a folder");
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("a folder")).expect("created");
            fs::write(path, text).expect("written");
        };
        assert_eq!(available(root.path()), None);
        write("proc/meminfo", "MemFree: 1 kB\nMemTotal:       4096 kB\n");
        write("proc/self/cgroup", "4:cpu:/x\n3:memory:/pod/a\n0::/system.slice/etcd.service\n");
        assert_eq!(available(root.path()), Some(4 << 20));
        write("sys/fs/cgroup/system.slice/etcd.service/memory.max", "max\n");
        write("sys/fs/cgroup/system.slice/memory.max", "3000000\n");
        assert_eq!(available(root.path()), Some(3_000_000));
        write("sys/fs/cgroup/memory/memory.limit_in_bytes", "2000000\n");
        assert_eq!(available(root.path()), Some(2_000_000));
        assert_eq!([1, 1 << 30].map(|usual| for_caches_below(root.path(), usual)), [1, 500_000]);
    }

    #[test]
    fn a_flag_replaces_the_default() {
        assert!(for_requests(0) > 0);
        assert_eq!((for_requests(5), for_requests(-1)), (5, usize::MAX));
    }
}
