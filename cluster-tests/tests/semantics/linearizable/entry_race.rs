//! Models one of the exceptions in `docs/guarantees.md`: the kernel updates a cached directory entry only when the call
//! that changes the entry returns. A concurrent path lookup on the same mount can therefore see the old state, although
//! other mounts already see the new one.

use std::collections::{BTreeMap, BTreeSet};

use cairn_cluster_tests::checker::{Call, Inode, Operation, Reply};

/// Returns the directory entries that an operation has changed.
fn changed_entries(operation: &Operation) -> Vec<(Inode, &str)> {
    if matches!(operation.reply, Reply::Refused(_) | Reply::Unknown) {
        return Vec::new();
    }
    match &operation.call {
        Call::Create { directory, name, .. }
        | Call::MakeDirectory { directory, name }
        | Call::Unlink { directory, name }
        | Call::RemoveDirectory { directory, name }
        | Call::Link { directory, name, .. } => vec![(*directory, name)],
        Call::Rename { from, to } => vec![(from.0, &from.1), (to.0, &to.1)],
        _ => Vec::new(),
    }
}

/// Turns each create that has opened a file which was known before into a lookup. It has changed no entry, and from
/// Linux 6.12 on, it uses the cached one without the directory's lock.
pub(super) fn take_opens(lookups: &mut Vec<Operation>, others: &mut Vec<Operation>) {
    let mut first_seen: BTreeMap<Inode, u64> = BTreeMap::new();
    for operation in others.iter().chain(&*lookups) {
        if let Reply::Node(inode) = operation.reply {
            first_seen.entry(inode).and_modify(|end| *end = operation.end.min(*end)).or_insert(operation.end);
        }
    }
    others.retain(|operation| match (&operation.call, &operation.reply) {
        (Call::Create { directory, name, exclusive: false }, Reply::Node(inode))
            if first_seen[inode] < operation.begin =>
        {
            let call = Call::Lookup { directory: *directory, name: name.clone() };
            lookups.push(Operation { call, ..operation.clone() });
            false
        }
        _ => true,
    });
}

/// If a lookup began while its own mount was changing the same entry, moves the lookup's start to the start of that
/// change. The lookup is still checked, and must show a state that the entry had since then. Returns the number of
/// such lookups.
pub(super) fn widen_lookups(lookups: &mut [Operation], others: &[Operation]) -> usize {
    let mut changes: BTreeMap<_, Vec<&Operation>> = BTreeMap::new();
    for change in others {
        for entry in changed_entries(change) {
            changes.entry((change.life, entry)).or_default().push(change);
        }
    }
    let mut taken: BTreeSet<u64> = others.iter().chain(&*lookups).map(|operation| operation.begin).collect();
    let mut widened = 0;
    for lookup in lookups {
        let Call::Lookup { directory, name } = &lookup.call else { continue };
        let own = changes.get(&(lookup.life, (*directory, name.as_str()))).into_iter().flatten();
        let running = own.filter(|change| change.begin < lookup.begin && lookup.begin < change.end);
        if let Some(begin) = running.map(|change| change.begin).min() {
            // The checker needs distinct times.
            lookup.begin = (begin..).find(|time| taken.insert(*time)).expect("a free time");
            widened += 1;
        }
    }
    widened
}

#[cfg(test)]
mod tests {
    use cairn_cluster_tests::checker::{Life, ROOT, check};

    use super::*;

    fn operation(client: u32, (begin, end): (u64, u64), call: Call, reply: Reply) -> Operation {
        Operation { life: Life { client, number: 1 }, call, reply, begin, end }
    }

    fn create(name: &str, exclusive: bool) -> Call {
        Call::Create { directory: ROOT, name: name.into(), exclusive }
    }

    fn lookup(name: &str) -> Call {
        Call::Lookup { directory: ROOT, name: name.into() }
    }

    fn is_allowed(mut lookups: Vec<Operation>, mut others: Vec<Operation>) -> bool {
        take_opens(&mut lookups, &mut others);
        widen_lookups(&mut lookups, &others);
        others.append(&mut lookups);
        others.sort_by_key(|operation| operation.begin);
        check(&others).violations.is_empty()
    }

    #[test]
    fn only_a_concurrent_change_of_the_same_entry_on_the_same_mount_excuses_an_old_state() {
        // Mount 0 creates `f0`, and mount 1 sees the file before that call returns. Other calls on mount 0 run longer.
        let others = vec![
            operation(0, (10, 50), create("f0", true), Reply::Node(7)),
            operation(1, (20, 25), lookup("f0"), Reply::Node(7)),
            operation(0, (15, 90), create("f1", true), Reply::Node(8)),
            operation(0, (40, 95), create("f0", false), Reply::Node(7)),
        ];
        let may_miss_the_file = |client, span| {
            is_allowed(vec![operation(client, span, lookup("f0"), Reply::Refused("not found".into()))], others.clone())
        };
        assert!(may_miss_the_file(0, (30, 35)));
        assert!(!may_miss_the_file(1, (30, 35)), "the lookup is on another mount");
        assert!(!may_miss_the_file(0, (60, 65)), "the create has returned, and only another entry is being changed");
    }

    #[test]
    fn a_create_may_open_the_old_file_only_while_its_own_mount_removes_the_name() {
        let may_open = |client, span| {
            let others = vec![
                operation(0, (1, 5), create("f0", true), Reply::Node(7)),
                operation(0, (10, 50), Call::Unlink { directory: ROOT, name: "f0".into() }, Reply::Done),
                operation(1, (20, 25), lookup("f0"), Reply::Refused("not found".into())),
                operation(client, span, create("f0", false), Reply::Node(7)),
            ];
            is_allowed(Vec::new(), others)
        };
        assert_eq!([may_open(0, (30, 55)), may_open(1, (30, 55)), may_open(0, (60, 65))], [true, false, false]);
    }
}
