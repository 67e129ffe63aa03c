//! What certificates may do, and where inodes lie.

use cairn_proto::clock::Timestamp;
use cairn_proto::grant_rules::Need;
use cairn_proto::ids::{InodeId, TokenId};
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::joining::TokenTerms;
use cairn_proto::protocol::metadata::{NewNode, RenameMode};
use cairn_proto::protocol::revocation::Revocation;

use crate::command::{Action, Outcome};
use crate::migrate::name_index;
use crate::migrate::rules::Rule;
use crate::test_kit::builders::{ROOT, chmod, link, rename, unlink};
use crate::test_kit::machine::Machine;
use crate::{access, ancestry, tokens};

fn lies(machine: &Machine, inode: InodeId, folder: InodeId) -> bool {
    ancestry::lies_within(&machine.base, inode, folder).unwrap()
}

#[test]
fn where_an_inode_lies_follows_links_and_moves() {
    let mut machine = Machine::at_level(Rule::AccessControl.level());
    let session = machine.open_session();
    let mut make = |parent, name, node| machine.create(session, parent, name, node, None).inode;
    let [one, two] = ["one", "two"].map(|name| make(ROOT, name, NewNode::Directory));
    let deep = make(one, "deep", NewNode::Directory);
    let file = make(deep, "file", NewNode::File);
    assert!(lies(&machine, file, one) && lies(&machine, deep, one) && lies(&machine, file, deep));
    assert!(!lies(&machine, file, two) && !lies(&machine, one, two) && !lies(&machine, one, deep));
    assert_eq!(ancestry::path_of(&machine.base, file).unwrap().unwrap(), b"/one/deep/file");
    let moves = ancestry::moves(&machine.base).unwrap();

    machine.mutate(session, link(file, two, "link")).unwrap();
    assert!(lies(&machine, file, one) && lies(&machine, file, two), "by either name");
    machine.mutate(session, unlink(deep, "file")).unwrap();
    assert!(!lies(&machine, file, one) && lies(&machine, file, two));
    assert!(ancestry::moves(&machine.base).unwrap() > moves, "who remembers it looks again");

    machine.mutate(session, rename((one, "deep"), (two, "moved"), RenameMode::Replace)).unwrap();
    assert!(lies(&machine, deep, two) && !lies(&machine, deep, one));
    assert_eq!(ancestry::path_of(&machine.base, deep).unwrap().unwrap(), b"/two/moved");
}

#[test]
fn names_from_before_the_level_are_recorded_in_steps() {
    let mut machine = Machine::at_level(Rule::BlockGc.level());
    let session = machine.open_session();
    let folder = machine.create(session, ROOT, "folder", NewNode::Directory, None).inode;
    let files: Vec<_> = (0..7)
        .map(|number| machine.create(session, folder, &format!("f{number}"), NewNode::File, None).inode)
        .collect();
    assert!(!lies(&machine, files[3], folder));
    machine.raise_to(Rule::AccessControl.level());
    let mut steps = 0;
    while !name_index::is_complete(&machine.base).unwrap() {
        machine.act(Action::IndexNames { limit: 3 });
        steps += 1;
    }
    assert!(steps == 3 && files.iter().all(|file| lies(&machine, *file, folder)), "{steps} steps");
    machine.check();
}

#[test]
fn a_mount_may_what_those_may_for_whom_it_speaks() {
    let (mut machine, session) = Machine::with_session();
    // Of user 10 and group 20.
    let file = machine.create(session, ROOT, "file", NewNode::File, None).inode;
    let mut allow = |mode| {
        machine.mutate(session, chmod(file, mode)).unwrap();
        let facts = access::facts(&machine.base, session, file).unwrap().unwrap();
        let may = |users, need| facts.allow(&Grant { users, ..Grant::ALL }, need);
        [(0, u32::MAX), (10, 10), (20, 20), (30, 40)]
            .map(|users| (may(users, Need::Read), may(users, Need::ChangeEntries)))
    };
    assert_eq!(allow(0o600), [(true, true), (true, true), (false, false), (false, false)]);
    assert_eq!(allow(0o674), [(true, true), (true, true), (true, true), (true, false)]);
    let facts = access::facts(&machine.base, session, file).unwrap().unwrap();
    assert!(facts.allow(&Grant { users: (5, 10), ..Grant::ALL }, Need::Own));
    assert!(!facts.allow(&Grant { users: (11, 90), ..Grant::ALL }, Need::Own));
}

#[test]
fn what_was_said_of_certificates_is_kept_and_grows() {
    let mut machine = Machine::at_level(1);
    let revoke = |valid_from_s| Action::Revoke(Revocation { role: Role::Mount, name: "laptop".into(), valid_from_s });
    assert_eq!(machine.act(revoke(5)), Outcome::Done);
    assert!(access::revocations(&machine.base).unwrap().is_empty(), "below the level nothing is stored");
    machine.raise_to(Rule::AccessControl.level());
    [9, 7].into_iter().for_each(|valid_from_s| drop(machine.act(revoke(valid_from_s))));
    let (revocation, at) = access::revocations(&machine.base).unwrap().remove(0);
    assert_eq!((revocation.valid_from_s, at.seconds), (9, machine.clock));
    assert_eq!(access::revocation_count(&machine.base).unwrap(), 2);

    let grant = Grant { folder: InodeId(7), read_only: true, users: (1, 9) };
    for given in [Some(grant), None] {
        machine.act(Action::Grant { certificate: "laptop".into(), grant: given });
        assert_eq!(access::grant_of(&machine.base, "laptop").unwrap(), given);
    }
    assert_eq!(access::grant_of(&machine.base, "other").unwrap(), Some(Grant::ALL));

    let open = Action::OpenSessionOf { client: "c".into(), slots: 1, certificate: "laptop".into() };
    let Outcome::Session { session, .. } = machine.act(open) else { panic!("a session") };
    assert_eq!(access::session_owner(&machine.base, session).unwrap().as_deref(), Some("laptop"));
    machine.act(Action::EndSession { session });
    assert_eq!(access::session_owner(&machine.base, session).unwrap(), None);
    machine.check();
}

#[test]
fn only_an_extension_of_a_grant_keeps_its_time() {
    let mut machine = Machine::new();
    let old = Grant { folder: InodeId(7), read_only: false, users: (5, 9) };
    let extend = |grant| Action::ExtendGrant { certificate: "laptop".into(), grant };
    machine.act(Action::Grant { certificate: "laptop".into(), grant: Some(old) });
    let (_, _, at) = access::grants(&machine.base).unwrap().remove(0);
    let others = [(6, 9), (5, 8), (0, 9)].map(|users| Grant { users, ..old });
    for other in others.into_iter().chain([Grant { read_only: true, ..old }, Grant { folder: InodeId::ROOT, ..old }]) {
        assert_eq!(machine.act(extend(other)), Outcome::NotApplicable, "{other:?}");
    }
    for grant in [old, Grant { users: (1, 10), ..old }] {
        assert_eq!(machine.act(extend(grant)), Outcome::Done);
        assert_eq!(access::grants(&machine.base).unwrap(), [("laptop".to_owned(), Some(grant), at)]);
    }
    machine.act(Action::Grant { certificate: "laptop".into(), grant: None });
    assert_eq!(machine.act(extend(old)), Outcome::NotApplicable, "the grant was removed");
}

#[test]
fn a_token_is_used_as_often_and_as_long_as_it_says() {
    let mut machine = Machine::at_level(1);
    let grant = Grant { folder: InodeId(7), read_only: true, users: (1, 9) };
    let terms = |machine: &Machine, uses, seconds| {
        let until = Timestamp { seconds: machine.clock + seconds, nanos: 0 };
        Some(TokenTerms { roles: vec![Role::Chunk, Role::Mount], uses, until, grant })
    };
    let [twice, soon_over] = [TokenId(1), TokenId(2)];
    let given = terms(&machine, 2, 1_000);
    machine.act(Action::PutToken { token: twice, terms: given.clone() });
    assert_eq!(tokens::terms(&machine.base, twice).unwrap(), None, "below the level nothing is stored");
    machine.raise_to(5);
    machine.act(Action::PutToken { token: twice, terms: given.clone() });
    assert_eq!(tokens::terms(&machine.base, twice).unwrap(), given);

    let join = |token, mount: &str| Action::UseToken { token, mounts: vec![mount.to_owned()] };
    assert_eq!(machine.act(join(twice, "a")), Outcome::Done);
    assert_eq!(machine.act(join(twice, "b")), Outcome::Done);
    assert_eq!(machine.act(join(twice, "c")), Outcome::NotApplicable);
    assert_eq!(["a", "b"].map(|name| access::grant_of(&machine.base, name).unwrap()), [Some(grant); 2]);
    assert_eq!(access::grant_of(&machine.base, "c").unwrap(), Some(Grant::ALL), "nothing was said of it");

    let given = terms(&machine, 5, -1);
    machine.act(Action::PutToken { token: soon_over, terms: given });
    assert_eq!(machine.act(join(soon_over, "d")), Outcome::NotApplicable);
    machine.act(Action::PutToken { token: twice, terms: None });
    assert!(tokens::all(&machine.base).unwrap().is_empty(), "what is over goes with the next change");
    machine.check();
}
