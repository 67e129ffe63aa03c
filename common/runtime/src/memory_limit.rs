//! The amount of memory that this process may use, from which it derives the sizes of its caches and buffers.

use std::path::Path;

/// Returns the machine's memory in bytes, or the limit of the process's cgroup if that limit is lower.
pub fn bytes() -> u64 {
    let machine = rustix::system::sysinfo();
    let machine = machine.totalram as u64 * u64::from(machine.mem_unit.max(1));
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    cgroup_limit(&groups, Path::new("/sys/fs/cgroup")).map_or(machine, |limit| limit.min(machine))
}

/// Returns the lowest memory limit of the process's cgroups and their ancestors. `groups` has one line of the form
/// `ID:CONTROLLERS:PATH` for each hierarchy. In a container, the directory `root` may be the process's own cgroup. The
/// `PATH` from `groups` then does not exist below `root`, and the limit is read from `root` itself.
fn cgroup_limit(groups: &str, root: &Path) -> Option<u64> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let Some((controllers, path)) = line.split_once(':').and_then(|(_, rest)| rest.split_once(':')) else {
            continue;
        };
        for group in Path::new(path.trim_start_matches('/')).ancestors() {
            if controllers.is_empty() {
                files.extend(["memory.max", "memory.high"].map(|name| root.join(group).join(name)));
            } else if controllers.split(',').any(|controller| controller == "memory") {
                files.push(root.join("memory").join(group).join("memory.limit_in_bytes"));
            }
        }
    }
    // A cgroup without a limit has the value `max`, which is not a number.
    files.iter().filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok()).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(groups: &str, files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (name, value) in files {
            let file = root.path().join(name);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, format!("{value}\n")).unwrap();
        }
        cgroup_limit(groups, root.path())
    }

    #[test]
    fn the_lowest_limit_of_the_group_and_its_ancestors_counts() {
        let unit = "0::/slice/unit\n";
        assert_eq!(limit(unit, &[("slice/unit/memory.max", "max"), ("slice/other/memory.max", "1")]), None);
        assert_eq!(limit(unit, &[("slice/unit/memory.max", "900"), ("slice/memory.max", "700")]), Some(700));
        assert_eq!(limit(unit, &[("slice/unit/memory.max", "900"), ("slice/unit/memory.high", "800")]), Some(800));
        assert_eq!(limit("0::/\n", &[("memory.max", "600")]), Some(600));
        assert_eq!(limit("", &[("memory.max", "600")]), None);
    }

    #[test]
    fn version_1_is_read_on_a_host_and_in_a_container() {
        let groups = "5:cpu:/other\n4:memory:/docker/id\n0::/\n";
        let other = ("memory/other/memory.limit_in_bytes", "1");
        assert_eq!(limit(groups, &[("memory/docker/id/memory.limit_in_bytes", "500"), other]), Some(500));
        assert_eq!(limit(groups, &[("memory/memory.limit_in_bytes", "400")]), Some(400));
    }
}
