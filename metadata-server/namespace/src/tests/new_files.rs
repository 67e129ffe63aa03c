//! Files whose create, contents and release share a batch.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{AttributeChanges, LoggedOperation, Mutation, MutationResult, NewNode};

use crate::command::Outcome;
use crate::migrate::rules::Rule;
use crate::storage::{ReadView, Transaction};
use crate::test_kit::builders::{ROOT, creation, stamp, with_fences};
use crate::test_kit::machine::Machine;

#[test]
fn contents_need_their_create_in_the_same_batch() {
    let level = Rule::CheckedContents.level();
    for (level, errors) in [(level - 1, vec![]), (level, vec![(0, FsError::Stale)])] {
        let mut machine = Machine::at_level(level);
        let (session, time) = (machine.open_session(), machine.now());
        let reserved = machine.mutate(session, Mutation::ReserveInodes { count: 1 });
        let Ok(MutationResult::InodeNumbers { first: inode, .. }) = reserved else { panic!("{reserved:?}") };
        let logged = |mutation| LoggedOperation { time, inode: Some(inode), user: None, mutation };
        let contents = logged(Mutation::SetAttributes { inode, changes: AttributeChanges::default() });
        let mut refused = |slot, operations| {
            let batch = with_fences(stamp(session, slot, 1), Mutation::Batch { operations }, &[ROOT, inode], None);
            match machine.act(batch) {
                Outcome::Mutated { result: Ok(MutationResult::Batch { refused, .. }), .. } => refused,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(refused(1, vec![logged(creation(ROOT, "file", NewNode::File)), contents.clone()]), []);
        assert_eq!(refused(2, vec![contents]), errors);
    }
}

#[test]
fn a_reserved_number_can_be_used_after_a_higher_one_but_only_once() {
    let (level, invalid) = (Rule::SkippedNumbers.level(), |index| (index, FsError::Invalid));
    for (level, errors) in
        [(level - 1, vec![invalid(1), invalid(2), invalid(3)]), (level, vec![invalid(2), invalid(3)])]
    {
        let mut machine = Machine::at_level(level);
        let (session, time) = (machine.open_session(), machine.now());
        let reserved = machine.mutate(session, Mutation::ReserveInodes { count: 3 });
        let Ok(MutationResult::InodeNumbers { first, .. }) = reserved else { panic!("{reserved:?}") };
        let create = |(name, number): (&str, u64)| {
            let (inode, mutation) = (Some(InodeId(first.0 + number)), creation(ROOT, name, NewNode::Fifo));
            LoggedOperation { time, inode, user: None, mutation }
        };
        let operations = [("a", 1), ("b", 0), ("c", 0), ("d", 1), ("e", 2)].map(create).to_vec();
        match machine.act(with_fences(stamp(session, 1, 1), Mutation::Batch { operations }, &[ROOT], None)) {
            Outcome::Mutated { result: Ok(MutationResult::Batch { refused, .. }), .. } => assert_eq!(refused, errors),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn only_the_deletion_of_a_key_that_is_known_to_be_new_is_omitted() {
    let mut machine = Machine::new();
    machine.base.transact(|tx| tx.put("stored", "1"));
    let mut tx = Transaction::new(&machine.base);
    let savepoint = tx.savepoint();
    tx.put_new("undone", "1");
    tx.roll_back(savepoint);
    tx.put("unknown", "1");
    tx.put_new("new", "1");
    tx.put_new("kept", "1");
    assert_eq!(["stored", "absent"].map(|key| tx.get(key.as_bytes()).unwrap().is_some()), [true, false]);
    ["stored", "absent", "unknown", "new"].into_iter().for_each(|key| tx.delete(key));
    assert_eq!(Vec::from_iter(tx.into_changes().into_keys()), ["kept", "stored", "unknown"]);
}
