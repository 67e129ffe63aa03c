//! What a restored state learns from the access lists of the chunk servers, and when it stops waiting for them.

use cairn_proto::access_list::{AccessList, NotAdmitted, ShownCertificate};
use cairn_proto::ids::{ClusterId, InodeId, KeyId, TokenId};
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::access_list::{AccessEntry, NamedKey, RecordPolicy};
use cairn_proto::protocol::catalog::{AccessKey, AnonymousReads, BucketSettings, Credentials, KeyUser, LifecycleRules};
use cairn_proto::protocol::joining::TokenTerms;
use cairn_proto::protocol::metadata::Mutation;
use cairn_proto::protocol::revocation::Revocation;

use crate::command::{Action, CatalogChange, Outcome, SuspensionChange};
use crate::migrate::FORMAT;
use crate::migrate::rules::Rule;
use crate::suspension::{self, Doubt};
use crate::test_kit::machine::Machine;
use crate::{access, access_list, catalog, restored, tokens};

const ROOT: InodeId = InodeId::ROOT;
const READ_ONLY: Grant = Grant { read_only: true, ..Grant::ALL };
const USER: KeyUser = KeyUser { uid: 0, gid: 0, groups: Vec::new(), read_only: false };

fn list(machine: &Machine) -> AccessList {
    access_list::list(&machine.base).unwrap()
}

fn key(role: Role, name: &str) -> NamedKey {
    NamedKey { role, name: name.to_owned(), key: KeyId(1) }
}

fn record(machine: &mut Machine, role: Role, name: &str) {
    let base = list(machine).version().changes;
    assert_eq!(machine.act(Action::RecordKeys { base, keys: vec![key(role, name)], token: None }), Outcome::Done);
}

fn revoke(machine: &mut Machine, role: Role, name: &str) {
    machine.act(Action::Revoke(Revocation { role, name: name.to_owned(), valid_from_s: 0 }));
}

fn admit(machine: &Machine, role: Role, name: &str) -> Result<(), NotAdmitted> {
    let shown = ShownCertificate { cluster: ClusterId(1), key: key(role, name), valid_from_s: 0, is_delegated: true };
    list(machine).admit(&shown)
}

fn grant(machine: &mut Machine, name: &str, grant: Option<Grant>) {
    machine.act(Action::Grant { certificate: name.into(), grant });
}

fn change(machine: &mut Machine, change: CatalogChange) {
    assert_eq!(machine.act(Action::ChangeCatalog(change)), Outcome::Catalog(Ok(())));
}

fn create_key(machine: &mut Machine, name: &str, secret: &str) {
    let credentials = Credentials { id: name.into(), secret: secret.into() };
    let key = AccessKey { credentials, user: USER, folder: ROOT };
    change(machine, CatalogChange::CreateKey { name: name.into(), key });
}

fn key_names(machine: &Machine) -> Vec<String> {
    catalog::keys_after(&machine.base, "", usize::MAX).unwrap().into_iter().map(|key| key.name).collect()
}

fn open_bucket(machine: &mut Machine, prefix: &str) {
    let user = KeyUser { read_only: true, ..USER };
    let anonymous = Some(AnonymousReads { user, prefixes: vec![prefix.into()], may_list: false });
    change(machine, CatalogChange::SetAnonymous { bucket: "site".into(), anonymous });
}

/// Returns a cluster with three chunk servers and every kind of right.
fn cluster() -> Machine {
    let mut machine = Machine::with(4, 1);
    for (number, name) in (1..).zip(["a", "b", "c"]) {
        machine.register(number, name, &[number]);
        record(&mut machine, Role::Chunk, name);
    }
    record(&mut machine, Role::Admin, "stolen");
    for name in ["kept", "changed"] {
        grant(&mut machine, name, Some(Grant::ALL));
        machine.act(Action::AppointManager { certificate: name.into() });
        change(&mut machine, CatalogChange::AppointGateway { certificate: name.into() });
        create_key(&mut machine, name, "first");
    }
    change(&mut machine, CatalogChange::AddBucket { name: "site".into(), directory: ROOT, within: ROOT });
    open_bucket(&mut machine, "");
    change(&mut machine, CatalogChange::SetExpiry { bucket: "site".into(), day_s: Some(1) });
    let lifecycle = Some(("kept".into(), LifecycleRules { key: "kept".into(), rules: "[]".into() }));
    change(&mut machine, CatalogChange::SetLifecycle { directory: ROOT, within: ROOT, lifecycle });
    let until = cairn_proto::clock::Timestamp { seconds: 1 << 40, nanos: 0 };
    let terms = Some(TokenTerms { roles: vec![Role::Mount], uses: 1, until, grant: READ_ONLY });
    machine.act(Action::PutToken { token: TokenId(1), terms });
    machine
}

/// Returns what a restore makes of a backup that is taken now.
fn restore(original: &Machine) -> Machine {
    let mut machine = Machine::with(4, 1);
    (machine.base, machine.clock) = (original.base.clone(), original.clock + 1000);
    machine.base.transact(|tx| restored::start_new_group(tx, original.now(), 0).unwrap());
    machine
}

fn merge(machine: &mut Machine, server: &str, list: &AccessList) {
    let record = suspension::record(&machine.base).unwrap().unwrap();
    for action in record.merge(&machine.base, (server, Some(key(Role::Chunk, server))), list).unwrap() {
        machine.act(action);
    }
}

fn doubt(machine: &Machine, heard: &[&str]) -> Option<Doubt> {
    let heard = heard.iter().map(|name| (*name).to_owned()).collect();
    suspension::record(&machine.base).unwrap().unwrap().doubt(&machine.base, &heard).unwrap()
}

fn end(machine: &mut Machine, heard: &[&str]) {
    let heard = heard.iter().map(|name| (*name).to_owned()).collect();
    machine.act(Action::ChangeSuspension(SuspensionChange::End { heard }));
}

fn withdraw(machine: &mut Machine) {
    revoke(machine, Role::Admin, "stolen");
    grant(machine, "changed", Some(READ_ONLY));
    change(machine, CatalogChange::RemoveKey { name: "changed".into() });
    create_key(machine, "changed", "second");
    open_bucket(machine, "public/");
    change(machine, CatalogChange::SetLifecycle { directory: ROOT, within: ROOT, lifecycle: None });
}

fn assert_withdrawn(machine: &Machine) {
    assert_eq!(admit(machine, Role::Admin, "stolen"), Err(NotAdmitted::Revoked));
    assert_eq!(list(machine).grant_of("changed"), Some(READ_ONLY));
    assert_eq!(access::managers(&machine.base).unwrap(), ["kept"]);
    assert_eq!(catalog::summary(&machine.base).unwrap().certificates, ["kept"]);
    assert!(key_names(machine).starts_with(&["kept".to_owned()]));
    let settings = catalog::settings(&machine.base, ROOT).unwrap();
    assert_eq!(settings, BucketSettings { anonymous: None, day_s: Some(1), lifecycle: None });
    machine.check();
}

#[test]
fn what_was_withdrawn_stays_withdrawn_in_any_order_of_the_lists() {
    let mut lost = cluster();
    let (older, backups) = (list(&lost), [restore(&lost), restore(&lost)]);
    withdraw(&mut lost);
    record(&mut lost, Role::Mount, "joined");
    let newer = list(&lost);
    for (mut machine, lists) in backups.into_iter().zip([[&older, &newer], [&newer, &older]]) {
        assert!(suspension::is_active(&machine.base).unwrap() && tokens::all(&machine.base).unwrap().is_empty());
        lists.into_iter().for_each(|list| merge(&mut machine, "a", list));
        assert_withdrawn(&machine);
        assert_eq!(admit(&machine, Role::Mount, "joined"), Ok(()));
    }
}

#[test]
fn an_unchanged_list_confirms_every_right() {
    let lost = cluster();
    let mut machine = restore(&lost);
    merge(&mut machine, "a", &list(&lost));
    assert_eq!(doubt(&machine, &["a", "b"]), Some(Doubt::Missing(vec!["c".into()])));
    assert_eq!(doubt(&machine, &["a", "b", "c"]), None);
    end(&mut machine, &["a", "b", "c"]);
    assert_eq!(list(&machine).entries(), list(&lost).entries());
    assert!(suspension::record(&machine.base).unwrap().is_none());
}

#[test]
fn a_list_that_is_empty_older_or_of_an_earlier_release_proves_and_withdraws_nothing() {
    let mut lost = cluster();
    let older = list(&lost);
    create_key(&mut lost, "later", "first");
    let is_old_kind = |entry: &&AccessEntry| entry.holder().is_some();
    let entries = list(&lost).entries().iter().filter(is_old_kind).cloned().collect();
    let of_earlier_release = AccessList::new(older.version().changes + 1, RecordPolicy::Required, entries);
    for offered in [AccessList::default(), older, of_earlier_release] {
        let mut machine = restore(&lost);
        merge(&mut machine, "a", &offered);
        assert_eq!(doubt(&machine, &["a", "b", "c"]), Some(Doubt::OldLists));
        assert_eq!(key_names(&machine), ["changed", "kept", "later"]);
    }
}

#[test]
fn revoked_servers_are_not_awaited_unless_they_are_most_and_their_lists_are_not_trusted() {
    let mut lost = cluster();
    lost.register(4, "d", &[4]);
    let [mut machine, mut misled] = [restore(&lost), restore(&lost)];
    revoke(&mut lost, Role::Chunk, "a");
    merge(&mut misled, "b", &list(&lost));
    revoke(&mut lost, Role::Chunk, "b");
    merge(&mut misled, "c", &list(&lost));
    assert_eq!(doubt(&misled, &["b", "c", "d"]), Some(Doubt::RevokedSource("b".into())));
    merge(&mut machine, "d", &list(&lost));
    assert_eq!(doubt(&machine, &["c", "d"]), None);
    revoke(&mut lost, Role::Chunk, "c");
    merge(&mut machine, "d", &list(&lost));
    assert_eq!(doubt(&machine, &["d"]), Some(Doubt::FewLists));
}

#[test]
fn a_late_list_withdraws_what_the_backup_had_and_leaves_what_was_set_since() {
    let mut lost = cluster();
    let mut machine = restore(&lost);
    withdraw(&mut lost);
    grant(&mut lost, "set", Some(Grant::ALL));
    revoke(&mut lost, Role::Mount, "unused");
    end(&mut machine, &["a", "b"]);
    assert!(!suspension::is_active(&machine.base).unwrap());
    grant(&mut machine, "set", None);
    create_key(&mut machine, "new", "first");
    record(&mut machine, Role::Mount, "unused");

    merge(&mut machine, "c", &list(&lost));
    assert_withdrawn(&machine);
    assert_eq!(key_names(&machine), ["kept", "new"]);
    assert_eq!(list(&machine).grant_of("set"), None);
    assert_eq!(admit(&machine, Role::Mount, "unused"), Err(NotAdmitted::Revoked));
    assert!(suspension::record(&machine.base).unwrap().is_none());
}

#[test]
fn a_recovery_suspends_access_and_skips_no_ids() {
    let (mut machine, mut lost) = (cluster(), cluster());
    let last_inode = access::last_inode(&machine.base).unwrap();
    withdraw(&mut lost);
    machine.act(Action::ChangeSuspension(SuspensionChange::Begin { lineage: 0 }));
    assert!(suspension::is_active(&machine.base).unwrap() && tokens::all(&machine.base).unwrap().is_empty());
    merge(&mut machine, "a", &list(&lost));
    end(&mut machine, &["a", "b", "c"]);
    assert_withdrawn(&machine);
    assert_eq!(access::last_inode(&machine.base).unwrap(), last_inode);
}

#[test]
fn a_list_admits_no_key_whose_name_was_revoked_without_its_knowledge() {
    let mut lost = cluster();
    let mut machine = restore(&lost);
    revoke(&mut lost, Role::Mount, "rejoined");
    let names = ["joined", "rejoined"];
    for name in names {
        record(&mut lost, Role::Mount, name);
        revoke(&mut machine, Role::Mount, name);
    }
    merge(&mut machine, "a", &list(&lost));
    assert_eq!(names.map(|name| admit(&machine, Role::Mount, name)), [Err(NotAdmitted::Revoked), Ok(())]);
}

#[test]
fn a_late_list_grants_no_directory_after_a_recovery() {
    let (mut machine, mut lost) = (cluster(), cluster());
    grant(&mut lost, "changed", Some(READ_ONLY));
    machine.act(Action::ChangeSuspension(SuspensionChange::Begin { lineage: 0 }));
    end(&mut machine, &["a", "b"]);
    merge(&mut machine, "c", &list(&lost));
    assert_eq!(["kept", "changed"].map(|name| list(&machine).grant_of(name)), [Some(Grant::ALL), None]);
}

#[test]
fn a_second_restore_skips_the_ids_of_the_first() {
    let lost = cluster();
    let [mut first, mut second] = [restore(&lost), restore(&lost)];
    end(&mut first, &[]);
    let used = [first.open_session(), first.open_session()];
    for _ in 0..2 {
        merge(&mut second, "a", &list(&first).with_lineage(1));
    }
    end(&mut second, &["a", "b", "c"]);
    assert_eq!(second.open_session().0, used[0].0 + (1 << 32));
}

#[test]
fn a_restore_skips_every_inode_number_that_was_allocated_and_few_more_if_it_knows_a_bound() {
    let bounded = Rule::BoundedInodeNumbers.level();
    for (level, reservations, heard, is_small) in [
        (bounded, 0, &["a"][..], true),
        (bounded, 20_000, &["a"][..], true),
        (bounded, 0, &[][..], false),
        (bounded - 1, 2000, &["a"][..], false),
    ] {
        let mut lost = Machine::at_level(level);
        lost.register(1, "a", &[1]);
        let (session, before) = (lost.open_session(), list(&lost).version().changes);
        let mut machine = restore(&lost);
        for _ in 0..reservations {
            lost.mutate(session, Mutation::ReserveInodes { count: 65_536 }).unwrap();
        }
        assert!(level == bounded || list(&lost).version().changes == before, "old logs replay as before");
        merge(&mut machine, "a", &list(&lost));
        end(&mut machine, heard);
        let [lost, new] = [&lost, &machine].map(|machine| access::last_inode(&machine.base).unwrap().0);
        assert!(new > lost && (new < 1 << 32) == is_small, "{lost} and {new} at level {level}");
    }
}

#[test]
fn a_backup_without_key_records_gets_those_of_a_later_list_and_its_policy() {
    for policy in [RecordPolicy::FirstUse, RecordPolicy::Required] {
        let mut later = Machine::at_level(5);
        let mut machine = restore(&later);
        later.raise_to(FORMAT);
        record(&mut later, Role::Mount, "joined");
        if policy == RecordPolicy::Required {
            later.act(Action::RequireKeyRecords);
        }
        machine.raise_to(FORMAT);
        merge(&mut machine, "a", &list(&later));
        assert_eq!((list(&machine).policy(), list(&machine).entries()), (policy, list(&later).entries()));
    }
}
