//! Access times under the `strictatime` rule.

use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, Mutation, MutationResult};

use crate::test_kit::builders::ROOT;
use crate::test_kit::machine::Machine;

#[test]
fn every_later_access_counts_once_the_feature_level_allows_it() {
    let mut machine = Machine::at_level(1);
    let session = machine.open_session();
    let before = machine.attributes(ROOT).unwrap();
    let at = |nanos| Timestamp { nanos: before.atime.nanos + nanos, ..before.atime };
    let relative = |nanos| Mutation::Accessed { accesses: vec![(ROOT, at(nanos))] };
    let strict = |nanos| Mutation::AccessedStrictly { accesses: vec![(ROOT, at(nanos))] };
    let level = 6;
    machine.raise_to(level - 1);
    assert_eq!(machine.mutate(session, strict(1)), Err(FsError::NotSupported));
    assert_eq!(machine.attributes(ROOT).unwrap(), before);

    machine.raise_to(level);
    for (mutation, expected) in [(strict(1), 1), (relative(2), 1), (strict(4), 4), (strict(3), 4)] {
        assert_eq!(machine.mutate(session, mutation), Ok(MutationResult::Done));
        assert_eq!(machine.attributes(ROOT).unwrap(), Attributes { atime: at(expected), ..before });
    }
}
