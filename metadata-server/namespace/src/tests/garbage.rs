//! Files with very many extents: removing them takes bounded commands, and nobody sees the rest.

use cairn_proto::block::{BlockHash, BlockId};
use cairn_proto::extent::{Extent, ExtentContent};
use cairn_proto::ids::{InodeId, PoolId, SessionId};
use cairn_proto::limits::MAX_EXTENTS_PER_MESSAGE;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, MutationResult, NewNode, OpenMode, Query, QueryResult};

use crate::cluster;
use crate::command::Action;
use crate::keys::{self, CLUSTER_WIDE, Table, VOLUME};
use crate::test_kit::builders::{ROOT, commit, inline_extent, new_extent, truncate, unlink, whole_block};
use crate::test_kit::machine::Machine;

/// Bytes of each extent of [`write`].
const LENGTH: u64 = 10;

fn write(machine: &mut Machine, session: SessionId, inode: InodeId, first: u64, count: u64) {
    let extent = |number: u64| {
        let block = BlockId { pool: PoolId::DEFAULT, hash: BlockHash::of(&number.to_be_bytes()) };
        new_extent(whole_block(number * LENGTH, block, LENGTH as u32), 0, &[])
    };
    let extents = (first..first + count).map(extent).collect();
    machine.mutate(session, commit(inode, extents, false, None)).unwrap();
}

fn extents(machine: &Machine, inode: InodeId) -> Vec<u64> {
    match machine.ask(Query::Extents { inode, from: 0, to: u64::MAX }).unwrap() {
        QueryResult::Extents { extents, .. } => extents.iter().map(|extent| extent.offset).collect(),
        other => panic!("{other:?}"),
    }
}

fn count(machine: &Machine, table: Table) -> usize {
    let in_table = |volume| {
        let (from, to) = keys::table_range(table, volume);
        machine.base.range(&from, &to).count()
    };
    in_table(VOLUME) + in_table(CLUSTER_WIDE)
}

/// A file of 20 extents on a machine that removes no more than 5 at once.
fn with_file() -> (Machine, SessionId, InodeId) {
    let (mut machine, session) = Machine::with_session();
    machine.max_removals = 5;
    let inode = machine.create(session, ROOT, "a", NewNode::File, Some(OpenMode::Write)).inode;
    write(&mut machine, session, inode, 0, 20);
    (machine, session, inode)
}

fn collect_all(machine: &mut Machine, limit: u32) -> usize {
    let mut commands = 0;
    while cluster::has_garbage(&machine.base).unwrap() {
        let before = count(machine, Table::Extent);
        machine.act(Action::CollectGarbage { limit });
        assert!(before - count(machine, Table::Extent) <= limit as usize);
        machine.check();
        commands += 1;
        assert!(commands < 100, "garbage never ends");
    }
    commands
}

#[test]
fn a_deleted_file_leaves_its_extents_to_be_collected() {
    let (mut machine, session, inode) = with_file();
    machine.mutate(session, unlink(ROOT, "a")).unwrap();
    assert!(!cluster::has_garbage(&machine.base).unwrap(), "it is open");
    machine.mutate(session, Mutation::Release { opens: vec![(inode, OpenMode::Write)] }).unwrap();
    assert_eq!(machine.attributes(inode), Err(FsError::Stale));
    assert_eq!(count(&machine, Table::Extent), 20);
    machine.check();
    assert_eq!(collect_all(&mut machine, 7), 3);
    assert_eq!((count(&machine, Table::Extent), count(&machine, Table::Backref)), (0, 0));
}

#[test]
fn one_command_that_removes_several_files_has_one_bound() {
    let (mut machine, session) = Machine::with_session();
    machine.max_removals = 5;
    for name in ["a", "b", "c"] {
        let inode = machine.create(session, ROOT, name, NewNode::File, Some(OpenMode::Write)).inode;
        write(&mut machine, session, inode, 0, 4);
        machine.mutate(session, unlink(ROOT, name)).unwrap();
    }
    machine.act(Action::EndSession { session });
    assert_eq!(count(&machine, Table::Extent), 8, "the first file went at once");
    machine.check();
    collect_all(&mut machine, 100);
}

#[test]
fn a_truncated_file_shows_at_once_only_what_is_left() {
    let (mut machine, session, inode) = with_file();
    machine.mutate(session, truncate(inode, 35)).unwrap();
    assert_eq!(extents(&machine, inode), [0, 10, 20, 30]);
    assert_eq!(machine.attributes(inode).unwrap().size, 35);
    assert!(cluster::has_garbage(&machine.base).unwrap());
    machine.check();
    // Grown again, the cut bytes are a hole; new bytes show among hidden ones, at old offsets too.
    machine.mutate(session, truncate(inode, 200)).unwrap();
    assert_eq!(extents(&machine, inode), [0, 10, 20, 30]);
    write(&mut machine, session, inode, 10, 2);
    assert_eq!(extents(&machine, inode), [0, 10, 20, 30, 100, 110]);
    machine.check();
    collect_all(&mut machine, 3);
    assert_eq!(extents(&machine, inode), [0, 10, 20, 30, 100, 110]);
    assert_eq!(machine.attributes(inode).unwrap().allocated, 35 + 20);
    assert_eq!(count(&machine, Table::Backref), 6);
}

#[test]
fn truncated_again_before_the_garbage_is_collected() {
    let (mut machine, session, inode) = with_file();
    machine.mutate(session, truncate(inode, 100)).unwrap();
    write(&mut machine, session, inode, 12, 7);
    machine.act(Action::CollectGarbage { limit: 2 });
    // Higher than the first cut: what was written since goes at once, however much it is.
    machine.mutate(session, truncate(inode, 145)).unwrap();
    assert_eq!(extents(&machine, inode), [0, 10, 20, 30, 40, 50, 60, 70, 80, 90, 120, 130, 140]);
    machine.check();
    // Lower: the second cut takes the first one in, and collection begins again.
    machine.mutate(session, truncate(inode, 20)).unwrap();
    write(&mut machine, session, inode, 4, 1);
    assert_eq!(extents(&machine, inode), [0, 10, 40]);
    machine.check();
    collect_all(&mut machine, 4);
    assert_eq!(extents(&machine, inode), [0, 10, 40]);
    assert_eq!(count(&machine, Table::Extent), 3);
    // And a file that is deleted meanwhile.
    write(&mut machine, session, inode, 0, 20);
    machine.mutate(session, truncate(inode, 10)).unwrap();
    machine.act(Action::CollectGarbage { limit: 3 });
    machine.mutate(session, unlink(ROOT, "a")).unwrap();
    machine.act(Action::EndSession { session });
    machine.check();
    collect_all(&mut machine, 4);
    assert_eq!((count(&machine, Table::Extent), count(&machine, Table::Backref)), (0, 0));
}

#[test]
fn a_page_has_all_needed_extents_and_a_limited_number_of_spare_ones() {
    let (machine, _, inode) = with_file();
    let query = |needed_to, spare| Query::SomeExtents { inode, from: LENGTH + 1, to: u64::MAX, needed_to, spare };
    let page = |needed_to, spare| match machine.ask(query(needed_to, spare)) {
        Ok(QueryResult::Extents { extents, complete_to, .. }) => (extents.len(), complete_to),
        other => panic!("{other:?}"),
    };
    assert_eq!(page(5 * LENGTH, 0), (4, 5 * LENGTH));
    assert_eq!(page(5 * LENGTH + 1, 0), (5, 6 * LENGTH));
    assert_eq!(page(5 * LENGTH, 14), (18, 19 * LENGTH));
    assert_eq!(page(5 * LENGTH, 15), (19, u64::MAX));
}

#[test]
fn many_extents_come_in_pages() {
    let (mut machine, session) = Machine::with_session();
    let inode = machine.create(session, ROOT, "a", NewNode::File, None).inode;
    let most = MAX_EXTENTS_PER_MESSAGE as u64;
    write(&mut machine, session, inode, 0, most);
    write(&mut machine, session, inode, most, 3);
    let page = |from| match machine.ask(Query::Extents { inode, from, to: u64::MAX }) {
        Ok(QueryResult::Extents { extents, complete_to, size, .. }) => (extents.len() as u64, complete_to, size),
        other => panic!("{other:?}"),
    };
    assert_eq!(page(5), (most, most * LENGTH, (most + 3) * LENGTH));
    assert_eq!(page(most * LENGTH), (3, u64::MAX, (most + 3) * LENGTH));
    let Ok(MutationResult::Opened { extents: None, .. }) =
        machine.mutate(session, Mutation::Open { inode, mode: OpenMode::Read, exclusive_lease: false })
    else {
        panic!("too many extents came along with an open")
    };
    // One long extent over all of them.
    let extent = Extent { offset: 5, length: 40_000, content: ExtentContent::Unwritten };
    machine.mutate(session, commit(inode, vec![new_extent(extent, 0, &[])], false, None)).unwrap();
    machine.check();
    let extents = vec![new_extent(inline_extent(0, &[1; 4097]), 0, &[])];
    assert_eq!(machine.mutate(session, commit(inode, extents, false, None)), Err(FsError::Invalid));
}
