//! The limits of the walks towards the root.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::NewNode;

use crate::ancestry::{self, MAX_DEPTH, Search};
use crate::batch_paths::BatchPaths;
use crate::migrate::rules::Rule;
use crate::records::Inode;
use crate::state::State;
use crate::storage::Transaction;
use crate::test_kit::builders::{ROOT, named};
use crate::test_kit::machine::Machine;
use crate::{paths, read};

#[test]
fn a_search_ends_at_the_root_or_at_the_depth_limit() {
    let machine = Machine::new();
    let root = read::named_inode(&machine.base, ROOT).unwrap();
    let at_depth = |depth: usize| InodeId(ROOT.0 + depth as u64);
    let mut tx = Transaction::new(&machine.base);
    let mut state = State::new(&mut tx, Timestamp::default(), 0).unwrap();
    for depth in 1..=MAX_DEPTH {
        state.put_inode(at_depth(depth), &Inode { parent: at_depth(depth - 1), ..root.clone() }).unwrap();
    }
    let search = |from, wanted| ancestry::search(&tx, from, |at| Ok((at == wanted).then_some(at))).unwrap();
    assert_eq!(search(at_depth(2), at_depth(2)), Search::Found(at_depth(2)));
    assert_eq!(search(at_depth(2), at_depth(3)), Search::NotFound);
    assert_eq!(search(at_depth(MAX_DEPTH - 1), ROOT), Search::Found(ROOT));
    assert_eq!(search(at_depth(MAX_DEPTH), ROOT), Search::TooDeep);

    let is_below = |tx: &Transaction<'_>, from, top| {
        ancestry::is_in_subtree(tx, at_depth(from), &mut BTreeMap::from([(at_depth(top), true)])).unwrap()
    };
    assert!(is_below(&tx, MAX_DEPTH, 0), "no depth hides a file of a snapshot");
    assert!(!is_below(&tx, 2, 3));
    let mut state = State::new(&mut tx, Timestamp::default(), 0).unwrap();
    state.put_inode(at_depth(1), &Inode { parent: at_depth(2), ..root }).unwrap();
    assert!(!is_below(&tx, 3, 0), "a cycle ends the walk");
}

#[test]
fn each_kind_of_path_is_shortened_at_its_own_limit() {
    let mut machine = Machine::at_level(Rule::AccessControl.level());
    let session = machine.open_session();
    // With its slash, this name takes 16 bytes, so 256 of them fill the 4,096 bytes of a path in a batch.
    let name = "fifteen-letters";
    let mut chain = vec![ROOT];
    for depth in 0..258 {
        chain.push(machine.create(session, chain[depth], name, NewNode::Directory, None).inode);
    }
    let path = |names: usize| format!("/{name}").repeat(names).into_bytes();
    assert_eq!(ancestry::path_of(&machine.base, chain[258]).unwrap(), Some(path(258)));
    assert_eq!(ancestry::path_of(&machine.base, InodeId(99_999)).unwrap(), None);

    let scanned = paths::paths_of(&machine.base, &BTreeSet::from([chain[257], chain[258]]), None, 1000).unwrap();
    assert_eq!(scanned.found, [(chain[257], path(257)), (chain[258], path(257))]);

    let mut batch = BatchPaths::new(&machine.base, 1);
    let shortened = [format!("inode {}", chain[1]).into_bytes(), path(256)].concat();
    assert_eq!(batch.of_inode(chain[256]), path(256));
    assert_eq!(batch.of_inode(chain[257]), shortened);
    assert_eq!(batch.of_name(chain[255], &named(name)), path(256));
    assert_eq!(batch.of_name(chain[256], &named(name)), shortened);
}
