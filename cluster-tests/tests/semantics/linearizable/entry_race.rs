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

/// If a lookup began while its own mount was changing the same entry, moves the lookup's start to the start of that
/// change. The lookup is still checked, and must show a state that the entry had since then. Returns the number of
/// such lookups.
pub(super) fn widen_lookups(lookups: &mut [Operation], others: &[Operation]) -> usize {
    let mut changes: BTreeMap<_, Vec<&Operation>> = BTreeMap::new();
    let mut first_seen: BTreeMap<Inode, u64> = BTreeMap::new();
    for operation in others.iter().chain(&*lookups) {
        if let Reply::Node(inode) = operation.reply {
            first_seen.entry(inode).and_modify(|end| *end = operation.end.min(*end)).or_insert(operation.end);
        }
    }
    // A create that has only opened an existing file changes no entry.
    let is_open = |call: &Operation| matches!(call.reply, Reply::Node(inode) if first_seen[&inode] < call.begin);
    for change in others.iter().filter(|operation| !is_open(operation)) {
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

#[test]
fn only_a_concurrent_change_of_the_same_entry_on_the_same_mount_excuses_an_old_state() {
    use cairn_cluster_tests::checker::{Life, ROOT, check};

    let operation = |client, (begin, end), call, reply| {
        let life = Life { client, number: 1 };
        Operation { life, call, reply, begin, end }
    };
    let create = |name: &str| Call::Create { directory: ROOT, name: name.into(), exclusive: true };
    let lookup = |name: &str| Call::Lookup { directory: ROOT, name: name.into() };
    // Mount 0 creates `f0`, and mount 1 sees the file before that call returns. Other calls on mount 0 run longer.
    let others = [
        operation(0, (10, 50), create("f0"), Reply::Node(7)),
        operation(1, (20, 25), lookup("f0"), Reply::Node(7)),
        operation(0, (15, 90), create("f1"), Reply::Node(8)),
        operation(0, (40, 95), Call::Create { directory: ROOT, name: "f0".into(), exclusive: false }, Reply::Node(7)),
    ];
    let may_miss_the_file = |client, span| {
        let mut lookups = [operation(client, span, lookup("f0"), Reply::Refused("not found".into()))];
        widen_lookups(&mut lookups, &others);
        let mut all = [&others[..], &lookups].concat();
        all.sort_by_key(|operation| operation.begin);
        check(&all).violations.is_empty()
    };
    assert!(may_miss_the_file(0, (30, 35)));
    assert!(!may_miss_the_file(1, (30, 35)), "the lookup is on another mount");
    assert!(!may_miss_the_file(0, (60, 65)), "the create has returned, and only another entry is being changed");
}
