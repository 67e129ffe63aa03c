//! Access times under the `strictatime` rule.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, Mutation, MutationResult, Query, QueryResult};

use super::machine::Machine;
use crate::namespace::command::Action;
use crate::namespace::feature_level::Feature;

fn root(machine: &Machine) -> Attributes {
    match machine.ask(Query::Attributes { inode: InodeId::ROOT }) {
        Ok(QueryResult::Attributes(attributes)) => attributes,
        other => panic!("{other:?}"),
    }
}

#[test]
fn every_later_access_counts_once_the_feature_level_allows_it() {
    let mut machine = Machine::new();
    let session = machine.open_session();
    let before = root(&machine);
    let at = |nanos| Timestamp { nanos: before.atime.nanos + nanos, ..before.atime };
    let relative = |nanos| Mutation::Accessed { accesses: vec![(InodeId::ROOT, at(nanos))] };
    let strict = |nanos| Mutation::AccessedStrictly { accesses: vec![(InodeId::ROOT, at(nanos))] };
    let level = Feature::StrictAccessTimes.level();
    machine.act(Action::RaiseFeatureLevel { level: level - 1 });
    assert_eq!(machine.mutate(session, strict(1)), Err(FsError::NotSupported));
    assert_eq!(root(&machine), before);

    machine.act(Action::RaiseFeatureLevel { level });
    for (mutation, expected) in [(strict(1), 1), (relative(2), 1), (strict(4), 4), (strict(3), 4)] {
        assert_eq!(machine.mutate(session, mutation), Ok(MutationResult::Done));
        assert_eq!(root(&machine), Attributes { atime: at(expected), ..before });
    }
}
