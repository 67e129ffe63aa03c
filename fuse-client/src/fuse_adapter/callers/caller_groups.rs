//! Reads the groups of a caller from /proc, for the decisions that the kernel leaves to the client: whether a change
//! clears the setgid bit, and whether a caller may open a file that its create request has found. The calling process
//! sleeps until the response arrives, so the client can inspect the process.

use std::ops::Range;

use super::caller_task::CallerTask;
use super::task_status::Capability;
use cairn_client::filesystem::CallerGroups;

/// Returns the caller's groups. A caller that the client cannot inspect is assumed to have no supplementary groups and
/// no capabilities.
pub(crate) async fn groups_of(task: CallerTask) -> CallerGroups {
    let Some(status) = task.status() else { return CallerGroups::default() };
    let own = CallerTask::of(std::process::id());
    let mapped = |name| Some(mapped_ids(&task.read(name)?, &own.read(name)?));
    let capable_of = status.has(Capability::Fsetid).then(|| mapped("uid_map").zip(mapped("gid_map"))).flatten();
    CallerGroups { supplementary: status.groups(), capable_of: capable_of.unwrap_or_default() }
}

/// Returns the IDs of the client's user namespace that a caller's namespace maps. Linux shows them in the second column
/// of the caller's map, or in the first if both share a namespace.
fn mapped_ids(map: &str, own_map: &str) -> Vec<Range<u64>> {
    let range = |line: &str| {
        let numbers: Vec<u64> = line.split_whitespace().map_while(|number| number.parse().ok()).collect();
        let (first, count) = (numbers.get(usize::from(map != own_map))?, numbers.get(2)?);
        Some(*first..first + count)
    };
    map.lines().filter_map(range).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn who_cannot_be_seen_has_no_groups() {
        assert_eq!(groups_of(CallerTask::of(0)).await, CallerGroups::default());
        let own = groups_of(CallerTask::of(std::process::id())).await;
        assert_eq!(own.supplementary.len(), rustix::process::getgroups().unwrap().len() + 1);
    }

    #[test]
    fn the_ids_of_a_map_are_those_of_the_client() {
        let map = "   0  1000  1\n   1  100000  65536\n";
        assert_eq!(mapped_ids(map, "0 0 4294967295\n"), [1000..1001, 100_000..165_536]);
        assert_eq!(mapped_ids(map, map), [0..1, 1..65_537]);
    }
}
