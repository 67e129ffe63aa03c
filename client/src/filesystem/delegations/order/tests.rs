//! Tests of the order in which operations, closes and flushes are stored.

use std::collections::HashSet;

use cairn_proto::clock::Timestamp;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::Placement;
use cairn_proto::tunables::Tunables;

use super::*;

const ANN: Option<u32> = Some(1000);
const BOB: Option<u32> = Some(1001);

fn waiting(user: Option<u32>, mutation: Mutation, touches: &[u64]) -> Waiting {
    let operation = LoggedOperation { time: Timestamp::default(), inode: None, user, mutation };
    Waiting::new(operation, touches.iter().copied().map(InodeId).collect())
}

fn entry() -> Name {
    Name::new(&b"name"[..]).unwrap()
}

fn link(order: &mut Order, user: Option<u32>, touches: &[u64]) -> u64 {
    order.add(waiting(user, Mutation::Link { inode: InodeId(1), parent: InodeId(1), name: entry() }, touches)).0
}

fn unlink(order: &mut Order, user: Option<u32>, touches: &[u64]) -> u64 {
    order.add(waiting(user, Mutation::Unlink { parent: InodeId(1), name: entry() }, touches)).0
}

fn flush(order: &mut Order, file: u64, is_whole: bool) -> u64 {
    let mutation = Mutation::Flush {
        inode: InodeId(file),
        extents: Vec::new(),
        generations: Vec::new(),
        placement: Placement::Offsets,
        mtime: None,
        clear_suid_sgid: false,
        changes: None,
    };
    order.cover(InodeId(file), is_whole);
    order.add(waiting(None, mutation, &[file])).0
}

fn close(order: &mut Order, file: u64, user: Option<u32>) {
    order.close(InodeId(file), user, |_| None);
}

/// Stores the next batch, and returns its numbers.
fn store(order: &mut Order) -> Vec<u64> {
    let batch = order.next_batch().unwrap_or_default();
    for number in &batch {
        if let Some(file) = order.remove(*number, &mut Vec::new()).unwrap().flushed() {
            order.end_covered(file);
        }
    }
    batch
}

fn store_all(order: &mut Order) -> Vec<u64> {
    order.need(order.newest());
    store(order)
}

#[test]
fn a_name_shares_its_batch_with_the_flush_of_a_file_that_was_closed_before_it() {
    let order = &mut Order::default();
    let create = link(order, ANN, &[1, 7]);
    close(order, 7, ANN);
    let marker = link(order, BOB, &[2, 8]);
    assert_eq!(store_all(order), [0; 0], "a batch without the marker would end no wait");
    assert_eq!((order.request_needed_flushes(), order.request_needed_flushes()), (vec![InodeId(7)], vec![]));
    assert!(order.awaits_flush());
    let flushed = flush(order, 7, true);
    assert_eq!((order.awaits_flush(), store(order)), (false, vec![create, flushed, marker]));
    assert_eq!((order.first_close(InodeId(7)), order.newest_of(InodeId(7))), (None, None));
}

#[test]
fn a_flush_that_lacks_changes_from_before_the_close_frees_no_name() {
    for is_closed_again in [false, true] {
        let order = &mut Order::default();
        close(order, 7, ANN);
        let part = flush(order, 7, is_closed_again);
        if is_closed_again {
            close(order, 7, ANN);
        }
        let marker = link(order, ANN, &[1]);
        order.need(part);
        assert_eq!((store_all(order), store(order)), (vec![part], vec![]));
        assert_eq!(vec![flush(order, 7, true), marker], store(order));
    }
}

#[test]
fn a_close_delays_only_names_and_is_flushed_only_for_them() {
    let order = &mut Order::default();
    (0..100).for_each(|_| close(order, 7, ANN));
    assert_eq!(order.newest(), 1, "closes without a name in between share their place");
    let other = flush(order, 8, true);
    order.need(other);
    assert_eq!((order.request_needed_flushes(), store(order)), (vec![], vec![other]));
    assert!(order.may_skip(InodeId(7)));
    unlink(order, ANN, &[1, 7]);
    assert!(order.may_skip(InodeId(7)));
    link(order, ANN, &[1, 9]);
    assert!(!order.may_skip(InodeId(7)));
}

#[test]
fn a_stuck_file_delays_the_names_of_its_user_and_what_depends_on_them() {
    let order = &mut Order::default();
    close(order, 7, ANN);
    let (marker, beside, after) = (link(order, ANN, &[1, 8]), link(order, BOB, &[1, 9]), link(order, BOB, &[3]));
    let (free, data) = (link(order, Some(0), &[2]), flush(order, 10, true));
    let goal = |inodes, user: Option<Option<u32>>| {
        let name = user.map(|user| NextName { user, is_removal: false, removed: None });
        Goal { up_to: data, inodes, name }
    };
    assert_eq!(store_all(order), [0; 0]);
    assert!(order.set_stuck(InodeId(7), Obstacle::Servers) && !order.is_reached(goal(&[], None)));
    assert_eq!(store(order), [free, data]);
    assert!(order.is_reached(goal(&[InodeId(2)], Some(Some(0)))));
    assert!(!order.is_reached(goal(&[InodeId(1)], None)) && !order.is_reached(goal(&[], Some(BOB))));
    let waits = |user, removed| order.close_before(data, NextName { user, is_removal: true, removed });
    assert_eq!([waits(ANN, None), waits(None, None)], [Some(false); 2]);
    assert_eq!([waits(BOB, None), waits(ANN, Some(InodeId(7)))], [None; 2]);
    assert_eq!(vec![flush(order, 7, true), marker, beside, after], store_all(order));
}

#[test]
fn a_lack_of_space_refuses_names_and_delays_no_removal() {
    let order = &mut Order::default();
    close(order, 7, ANN);
    link(order, ANN, &[1]);
    let removal = unlink(order, ANN, &[2]);
    order.set_stuck(InodeId(7), Obstacle::Space);
    assert_eq!(store_all(order), [removal]);
    let waits = |is_removal| order.close_before(removal, NextName { user: ANN, is_removal, removed: None });
    assert_eq!([waits(false), waits(true)], [Some(true), None]);
}

#[test]
fn a_batch_takes_more_of_other_operations_than_of_unlinks() {
    let Tunables { operations_per_batch, unlink_cost, .. } = Tunables::PRODUCTION;
    for (add, most) in
        [(link as fn(&mut Order, _, &[u64]) -> _, operations_per_batch), (unlink, operations_per_batch / unlink_cost)]
    {
        let order = &mut Order::default();
        (0..=most).for_each(|_| _ = add(order, ANN, &[7]));
        assert_eq!([store_all(order).len(), store(order).len()], [most, 1]);
    }
}

/// Tries every sequence of seven names, closes, flushes and batches for two files.
#[test]
fn no_name_is_ever_stored_before_an_earlier_close() {
    Tunables { operations_per_batch: 2, unlink_cost: 1, ..Tunables::PRODUCTION }.install();
    let mut stored_names = HashSet::new();
    for steps in 0..6u64.pow(7) {
        let order = &mut Order::default();
        // For each file, how often it was closed, and how many of those closes its flush in the log and the cluster have.
        let (mut closed, mut logged, mut stored) = ([0; 2], [None; 2], [0; 2]);
        let mut names = BTreeMap::new();
        for step in (0..7).map(|at| steps / 6u64.pow(at) % 6) {
            let file = step as usize % 2;
            match step {
                0 | 1 => {
                    close(order, step, ANN);
                    closed[file] += 1;
                }
                2 | 3 if logged[file].is_none() => logged[file] = Some((flush(order, step % 2, true), closed[file])),
                4 => _ = names.insert(link(order, ANN, &[9]), closed),
                _ => {
                    order.needed.extend(order.operations.keys());
                    let batch = store(order);
                    for file in 0..2 {
                        let flushed = logged[file].take_if(|(number, _)| batch.contains(number));
                        stored[file] = flushed.map_or(stored[file], |(_, closes)| closes);
                    }
                    for before in batch.iter().filter_map(|number| names.get(number)) {
                        assert!(before[0] <= stored[0] && before[1] <= stored[1], "{steps}");
                        stored_names.insert(*before);
                    }
                }
            }
        }
    }
    assert!(stored_names.contains(&[1, 1]));
}
