//! No value that a message can hold ends a metadata server: whatever is in a command, `apply` answers it, and the
//! state holds together. An entry that it cannot apply would end every server, and again after each restart.

use cairn_proto::ids::{SessionEpoch, SessionId, SlotId};
use cairn_proto::limits::FILE_MAX_BYTES;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Mutation, MutationResult, NewNode, OpenMode, Query, Stamp};
use proptest::prelude::*;
use proptest::test_runner::Config;

use super::extreme_messages::{mutation, number, query};
use crate::command::{Action, Outcome};
use crate::test_kit::builders::{ROOT, allocation, stamp, truncate};
use crate::test_kit::machine::Machine;

#[derive(Clone, Debug)]
enum Step {
    Change { session: bool, mutation: Mutation },
    Stamped { stamp: Stamp },
    Ask(Query),
    CollectGarbage { limit: u32 },
    EndSession(SessionId),
}

fn step() -> impl Strategy<Value = Step> {
    let stamp = (number(), 0..3_u32, any::<u16>(), number()).prop_map(|(session, epoch, slot, sequence)| {
        let (session, epoch, slot) = (SessionId(session), SessionEpoch(epoch), SlotId(slot));
        Step::Stamped { stamp: Stamp { session, epoch, slot, sequence } }
    });
    prop_oneof![
        40 => (any::<bool>(), mutation()).prop_map(|(session, mutation)| Step::Change { session, mutation }),
        1 => stamp,
        8 => query().prop_map(Step::Ask),
        2 => prop::sample::select(vec![0, 1, 5, u32::MAX]).prop_map(|limit| Step::CollectGarbage { limit }),
        1 => number().prop_map(|session| Step::EndSession(SessionId(session.max(3)))),
    ]
}

fn cases() -> u32 {
    256 * cairn_testing::scale() as u32
}

proptest! {
    #![proptest_config(Config { cases: cases(), failure_persistence: None, ..Config::default() })]

    #[test]
    fn every_command_is_applied_whatever_it_says(steps in prop::collection::vec(step(), 1..80)) {
        let mut machine = Machine::new();
        // So few that truncated files often leave garbage.
        machine.max_removals = 2;
        let sessions = [machine.open_session(), machine.open_session()];
        let mut sequences = [0; 2];
        for name in ["a", "b"] {
            machine.create(sessions[0], ROOT, name, NewNode::File, None);
            sequences[0] += 1;
        }
        for step in steps {
            match step {
                Step::Change { session, mutation } => {
                    let own = usize::from(session);
                    let (session, sequence) = (sessions[own], sequences[own] + 1);
                    match machine.change(stamp(session, 0, sequence), mutation.clone()) {
                        Outcome::Mutated { .. } => sequences[own] = sequence,
                        other => prop_assert!(matches!(other, Outcome::OutsideFence { .. }), "{mutation:?}: {other:?}"),
                    }
                }
                Step::Stamped { stamp } => {
                    let outcome = machine.change(stamp, Mutation::Release { opens: Vec::new() });
                    if let Outcome::Mutated { remembered: false, .. } = outcome {
                        let own = sessions.iter().position(|session| *session == stamp.session);
                        if let Some(own) = own.filter(|_| stamp.slot == SlotId(0)) {
                            sequences[own] = stamp.sequence;
                        }
                    }
                }
                // An error of the program's is an answer, too; one of the server's ends the test.
                Step::Ask(query) => drop(machine.ask(query)),
                Step::CollectGarbage { limit } => drop(machine.act(Action::CollectGarbage { limit })),
                Step::EndSession(session) => drop(machine.act(Action::EndSession { session })),
            }
        }
        machine.check();
    }
}

/// What a truncate has cut counts until it is collected, so a file can have more allocated than there are numbers
/// for.
#[test]
fn more_is_allocated_than_can_be_counted() {
    let (mut machine, session) = Machine::with_session();
    machine.max_removals = 2;
    let inode = machine.create(session, ROOT, "a", NewNode::File, Some(OpenMode::Write)).inode;
    for hole in 0..3 {
        machine.mutate(session, allocation(inode, hole * 2, 1)).unwrap();
    }
    let mut refused = None;
    for round in 0..4 {
        let offset = 1 << (20 + round);
        refused = machine.mutate(session, allocation(inode, offset, FILE_MAX_BYTES - offset)).err();
        if refused.is_some() {
            break;
        }
        machine.mutate(session, truncate(inode, 0)).unwrap();
        machine.check();
    }
    assert_eq!(refused, Some(FsError::NoSpace));
    machine.check();
    // Once the garbage is collected there is room again.
    machine.act(Action::CollectGarbage { limit: 100 });
    let again = machine.mutate(session, allocation(inode, 0, FILE_MAX_BYTES)).unwrap();
    assert!(matches!(again, MutationResult::Ranged { done: FILE_MAX_BYTES, .. }), "{again:?}");
    machine.check();
}
