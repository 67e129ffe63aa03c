//! The group's time may go back when it was led ahead: what is new has the right time then, and the changes
//! of an inode stay in order.

use std::collections::BTreeMap;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{Mutation, NewNode};
use proptest::prelude::*;

use crate::test_kit::builders::{ROOT, chmod, rename_in, truncate};
use crate::test_kit::machine::Machine;

/// Changes the first file in one of several ways; the directory changes with some.
fn change(file: InodeId, kind: u8, name: &mut u64) -> Mutation {
    match kind {
        0 => chmod(file, 0o600),
        1 => truncate(file, 0),
        _ => {
            *name += 1;
            rename_in(ROOT, &format!("name{}", *name - 1), &format!("name{name}"))
        }
    }
}

proptest! {
    #[test]
    fn changes_stay_in_order_when_time_goes_back(steps in prop::collection::vec((-500i64..500, 0u8..4), 1..40)) {
        let mut machine = Machine::new();
        machine.clock = 100_000;
        let session = machine.open_session();
        let file = machine.create(session, ROOT, "name0", NewNode::File, None).inode;
        let (mut seen, mut name) = (BTreeMap::new(), 0);
        for (number, (jump, kind)) in steps.into_iter().enumerate() {
            machine.clock += jump;
            machine.mutate(session, change(file, kind, &mut name)).unwrap();
            let new = machine.create(session, ROOT, &format!("new{number}"), NewNode::File, None);
            prop_assert_eq!(new.ctime, machine.now());
            for inode in [ROOT, file] {
                let ctime = machine.attributes(inode).unwrap().ctime;
                let before = seen.insert(inode, ctime);
                prop_assert!(before.is_none_or(|before| before <= ctime), "{inode:?}: {before:?}, then {ctime:?}");
            }
        }
        machine.check();
    }
}
