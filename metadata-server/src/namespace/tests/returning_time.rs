//! The group's time may go back when it was led ahead: what is new has the right time then, and the changes
//! of an inode stay in order.

use std::collections::BTreeMap;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{AttributeChanges, Mutation, NewNode, RenameMode};
use proptest::prelude::*;

use super::machine::{Machine, named};

const ROOT: InodeId = InodeId::ROOT;

/// Changes the first file in one of several ways; the directory changes with some.
fn change(file: InodeId, kind: u8, name: &mut u64) -> Mutation {
    let old = named(&format!("name{name}"));
    *name += 1;
    let new = named(&format!("name{name}"));
    match kind {
        0 => {
            *name -= 1;
            Mutation::SetAttributes {
                inode: file,
                changes: AttributeChanges { mode: Some(0o600), ..Default::default() },
            }
        }
        1 => {
            *name -= 1;
            Mutation::SetAttributes { inode: file, changes: AttributeChanges { size: Some(0), ..Default::default() } }
        }
        _ => Mutation::Rename { parent: ROOT, name: old, new_parent: ROOT, new_name: new, mode: RenameMode::Replace },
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
            prop_assert_eq!(new.ctime, Timestamp { seconds: machine.clock, nanos: 0 });
            for inode in [ROOT, file] {
                let ctime = machine.attributes(inode).unwrap().ctime;
                let before = seen.insert(inode, ctime);
                prop_assert!(before.is_none_or(|before| before <= ctime), "{inode:?}: {before:?}, then {ctime:?}");
            }
        }
        machine.check();
    }
}
