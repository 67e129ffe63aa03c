//! The records of keys: how they are made and revoked.

use cairn_proto::access_list::{AccessList, NotAdmitted, ShownCertificate};
use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{ClusterId, KeyId, TokenId};
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::access_list::{NamedKey, RecordPolicy};
use cairn_proto::protocol::joining::TokenTerms;
use cairn_proto::protocol::revocation::Revocation;

use crate::access_list;
use crate::command::{Action, Outcome};
use crate::migrate::rules::Rule;
use crate::test_kit::machine::Machine;

const READ_ONLY: Grant = Grant { read_only: true, ..Grant::ALL };

fn key(role: Role, name: &str, key: u128) -> NamedKey {
    NamedKey { role, name: name.to_owned(), key: KeyId(key) }
}

fn list(machine: &Machine) -> AccessList {
    access_list::list(&machine.base).unwrap()
}

fn admit(machine: &Machine, key: &NamedKey) -> Result<(), NotAdmitted> {
    let shown = ShownCertificate { cluster: ClusterId(1), key: key.clone(), valid_from_s: 0, is_delegated: true };
    list(machine).admit(&shown)
}

fn record(machine: &mut Machine, key: &NamedKey, token: Option<TokenId>) -> Outcome {
    let base = list(machine).version().changes;
    machine.act(Action::RecordKeys { base, keys: vec![key.clone()], token })
}

/// Revokes a name with a date that covers no certificate.
fn revoke(machine: &mut Machine, role: Role, name: &str) {
    machine.act(Action::Revoke(Revocation { role, name: name.to_owned(), valid_from_s: i64::MIN }));
}

fn token(machine: &mut Machine, uses: u32) -> Option<TokenId> {
    let until = Timestamp { seconds: machine.clock + 1_000, nanos: 0 };
    let terms = Some(TokenTerms { roles: vec![Role::Mount], uses, until, grant: READ_ONLY });
    machine.act(Action::PutToken { token: TokenId(1), terms });
    Some(TokenId(1))
}

#[test]
fn only_a_cluster_that_had_tokens_admits_keys_at_their_first_use() {
    assert_eq!(list(&Machine::at_level(5)).policy(), RecordPolicy::NotRecorded);
    assert_eq!(list(&Machine::at_level(Rule::KeyRecords.level())).policy(), RecordPolicy::Required);
    let mut upgraded = Machine::at_level(5);
    upgraded.raise_to(Rule::KeyRecords.level());
    revoke(&mut upgraded, Role::Chunk, "c");
    assert_eq!(list(&upgraded).policy(), RecordPolicy::FirstUse);
    revoke(&mut upgraded, Role::Metadata, "m");
    assert_eq!(list(&upgraded).policy(), RecordPolicy::Required, "that server has the joining key");
}

#[test]
fn a_revocation_covers_the_keys_of_one_name_for_good() {
    let mut machine = Machine::at_level(Rule::KeyRecords.level());
    let revoked = [key(Role::Mount, "a", 1), key(Role::Mount, "a", 2)];
    let others = [key(Role::Mount, "ab", 1), key(Role::Admin, "a", 1)];
    for key in revoked.iter().chain(&others) {
        assert_eq!(record(&mut machine, key, None), Outcome::Done);
    }
    let (base, late) = (list(&machine).version().changes, key(Role::Mount, "a", 3));
    revoke(&mut machine, Role::Mount, "a");
    assert_eq!(machine.act(Action::RecordKeys { base, keys: vec![late.clone()], token: None }), Outcome::BadSequence);
    assert_eq!(admit(&machine, &late), Err(NotAdmitted::Unrecorded), "it was checked before the revocation");
    record(&mut machine, &revoked[0], None);
    assert_eq!(revoked.map(|key| admit(&machine, &key)), [Err(NotAdmitted::Revoked); 2]);
    assert_eq!(others.map(|key| admit(&machine, &key)), [Ok(()); 2]);
    machine.check();
}

#[test]
fn joining_uses_the_token_and_replaces_earlier_keys() {
    let mut machine = Machine::at_level(Rule::KeyRecords.level());
    let (keys, token) = ([1, 2, 3].map(|number| key(Role::Mount, "a", number)), token(&mut machine, 2));
    let outcomes = keys.each_ref().map(|key| record(&mut machine, key, token));
    assert_eq!(outcomes, [Outcome::Done, Outcome::Done, Outcome::NotApplicable]);
    assert_eq!(
        keys.map(|key| admit(&machine, &key)),
        [Err(NotAdmitted::Revoked), Ok(()), Err(NotAdmitted::Unrecorded)]
    );
    assert_eq!(list(&machine).grant_of("a"), Some(READ_ONLY));
}
