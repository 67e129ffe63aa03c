//! Holds against a model, their limits, and what ends them.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{InodeId, SessionEpoch, SessionId, SnapshotId};
use cairn_proto::protocol::Role;
use cairn_proto::protocol::holds::{HoldError, HoldId, HoldMode, Holder, NewHolds};
use cairn_proto::protocol::revocation::Revocation;
use cairn_proto::protocol::snapshots::MAX_KEPT;
use cairn_proto::tunables::{Tunables, tunables};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};

use super::tree::Files;
use crate::command::{Action, Outcome};
use crate::migrate;
use crate::snapshots::catalog;
use crate::storage::ReadView;
use crate::test_kit::builders::ROOT;
use crate::{holds, invariants, keys, restored};

const PLACED: Outcome = Outcome::Holds(Ok(()));

/// A holder, with its session if it is a client.
type Sender = (Holder, Option<SessionId>);

fn administrator() -> Sender {
    (Holder { is_administrator: true, name: "a".into() }, None)
}

fn client(files: &mut Files, name: &str) -> Sender {
    let open = Action::OpenSessionOf { client: "test".into(), slots: 2, certificate: name.into() };
    let Outcome::Session { session, .. } = files.machine.act(open) else { panic!("no session") };
    (Holder { is_administrator: false, name: name.into() }, Some(session))
}

fn place((holder, session): &Sender, mode: HoldMode, tag: &str, snapshots: &[SnapshotId]) -> Action {
    let new = NewHolds { snapshots: snapshots.to_vec(), tag: tag.into(), description: "a test".into(), mode };
    Action::PlaceHolds { holder: holder.clone(), session: *session, new }
}

/// Returns commands that hold a snapshot, fail to delete it and release it, each with its outcome.
pub(super) fn refused_deletion(view: &dyn ReadView, snapshot: SnapshotId) -> Vec<(Action, Outcome)> {
    let hold = |snapshots: &[SnapshotId]| place(&administrator(), HoldMode::Replace, "t", snapshots);
    if migrate::format(view).unwrap() < Some(7) {
        return vec![(hold(&[snapshot]), Outcome::NotApplicable)];
    }
    vec![(hold(&[snapshot]), PLACED), (Action::DeleteSnapshot { snapshot }, Outcome::Held), (hold(&[]), PLACED)]
}

/// Lists holds in pages of two.
fn listed(view: &dyn ReadView, directory: Option<InodeId>) -> Vec<HoldId> {
    let mut all = Vec::new();
    loop {
        let page = holds::page(view, directory, all.last(), 2).unwrap();
        assert!(page.len() <= 2);
        if page.is_empty() {
            all.sort();
            return all;
        }
        all.extend(page.into_iter().map(|hold| hold.id));
    }
}

/// The snapshots with their directories, and the holds.
#[derive(Default)]
struct Model {
    snapshots: BTreeMap<SnapshotId, InodeId>,
    holds: BTreeSet<HoldId>,
}

impl Model {
    fn place(&mut self, sender: &Sender, mode: HoldMode, tag: &str, wanted: &[SnapshotId]) -> Result<(), HoldError> {
        if let Some(missing) = wanted.iter().find(|snapshot| !self.snapshots.contains_key(snapshot)) {
            return Err(HoldError::NoSnapshot(*missing));
        }
        let (holder, session) = (&sender.0, sender.1.filter(|_| mode == HoldMode::ReplaceInSession));
        let id = |snapshot| HoldId { snapshot, holder: holder.clone(), session, tag: tag.into() };
        let mut holds = self.holds.clone();
        holds.retain(|old| mode == HoldMode::Add || *old != id(old.snapshot));
        holds.extend(wanted.iter().copied().map(id));
        let own = Vec::from_iter(holds.iter().filter(|hold| hold.holder == *holder).map(|hold| hold.snapshot));
        let limit = tunables().holds_per_holder;
        if own.len() as u64 > limit {
            return Err(HoldError::TooMany { limit });
        }
        let held_in = |directory| self.snapshots.iter().filter(|(id, of)| *of == directory && own.contains(id)).count();
        let limit = tunables().held_snapshots_per_directory;
        if !holder.is_administrator && self.snapshots.values().any(|directory| held_in(directory) as u64 > limit) {
            return Err(HoldError::TooManyInDirectory { limit });
        }
        self.holds = holds;
        Ok(())
    }
}

#[test]
fn random_holds_do_what_the_model_does() {
    Tunables { holds_per_holder: 6, held_snapshots_per_directory: 3, ..Tunables::PRODUCTION }.install();
    let mut seen = BTreeSet::new();
    for seed in 0..cairn_testing::size(30, 60, 3000) as u64 {
        let (mut files, mut model) = (Files::at_level(7), Model::default());
        let (rng, mut created) = (&mut StdRng::seed_from_u64(seed), vec![SnapshotId(1 << 40)]);
        let directories = ["x", "y"].map(|name| files.directory(ROOT, name));
        // One name is the beginning of another, and the administrator has the name of a client.
        let mut senders = Vec::from(["a", "a", "ab"].map(|name| client(&mut files, name)));
        senders.push(administrator());
        for step in 0..200 {
            let index = rng.random_range(0..senders.len());
            let (sender, recent) = (senders[index].clone(), created[created.len().saturating_sub(9)..].to_vec());
            match rng.random_range(0..20) {
                0..2 => {
                    let directory = *directories.choose(rng).unwrap();
                    created.push(files.snapshot(directory));
                    model.snapshots.insert(created[created.len() - 1], directory);
                }
                2..4 => {
                    let snapshot = *recent.choose(rng).unwrap();
                    let is_held = model.holds.iter().any(|hold| hold.snapshot == snapshot);
                    let outcome = files.machine.act(Action::DeleteSnapshot { snapshot });
                    assert_eq!(outcome, if is_held { Outcome::Held } else { Outcome::Done }, "seed {seed}");
                    model.snapshots.retain(|id, _| is_held || *id != snapshot);
                    assert_eq!(catalog::status(&files.machine.base, snapshot).unwrap().is_some(), is_held);
                }
                4 | 5 => {
                    let released = model.holds.iter().cloned().sample(rng, 3);
                    model.holds.retain(|hold| !released.contains(hold));
                    files.machine.act(Action::ReleaseHolds { holds: [released.clone(), released].concat() });
                }
                6 => {
                    let Some(session) = sender.1 else { continue };
                    let ends = [Action::EndSession { session }, Action::ExpireSession { session }];
                    files.machine.act(ends.choose(rng).unwrap().clone());
                    model.holds.retain(|hold| hold.session != Some(session));
                    assert_eq!(files.machine.act(place(&sender, HoldMode::Replace, "t", &[])), Outcome::NotApplicable);
                    senders[index] = client(&mut files, &sender.0.name);
                }
                _ => {
                    let modes = [HoldMode::Add, HoldMode::Replace, HoldMode::ReplaceInSession];
                    let mode = *modes[..2 + usize::from(sender.1.is_some())].choose(rng).unwrap();
                    let (tag, count) = (*["t", "tt"].choose(rng).unwrap(), rng.random_range(0..4));
                    let wanted = Vec::from_iter((0..count).map(|_| *recent.choose(rng).unwrap()));
                    let expected = model.place(&sender, mode, tag, &wanted);
                    let outcome = files.machine.act(place(&sender, mode, tag, &wanted));
                    assert_eq!(outcome, Outcome::Holds(expected), "seed {seed}, step {step}");
                    seen.insert(format!("{expected:?}").replace(char::is_numeric, ""));
                }
            }
            assert_eq!(listed(&files.machine.base, None), Vec::from_iter(model.holds.clone()), "seed {seed}");
        }
        for directory in directories {
            let expected = model.holds.iter().filter(|hold| model.snapshots[&hold.snapshot] == directory);
            assert_eq!(listed(&files.machine.base, Some(directory)), Vec::from_iter(expected.cloned()));
        }
        files.machine.check();
    }
    assert_eq!(seen.len(), 4, "success and all three refusals must occur: {seen:?}");
}

#[test]
fn a_client_at_its_limit_can_exchange_holds_and_leaves_room_for_the_largest_schedule() {
    let mut files = Files::at_level(7);
    let (vault, limit) = (client(&mut files, "vault"), tunables().held_snapshots_per_directory);
    // The schedule creates a snapshot before it deletes one, and a transfer needs a few temporary ones.
    assert!(MAX_KEPT + limit + 1 + 6 <= tunables().snapshots_per_directory);
    let all = Vec::from_iter((0..=limit).map(|_| files.snapshot(ROOT)));
    let (newer, refused) = (&all[1..], Outcome::Holds(Err(HoldError::TooManyInDirectory { limit })));
    assert_eq!(files.machine.act(place(&vault, HoldMode::Replace, "t", &all[..all.len() - 1])), PLACED);
    assert_eq!(files.machine.act(place(&vault, HoldMode::ReplaceInSession, "u", newer)), refused);
    assert_eq!(files.machine.act(place(&vault, HoldMode::Replace, "t", newer)), PLACED);
    assert_eq!(files.machine.act(place(&vault, HoldMode::Add, "u", newer)), PLACED, "the same snapshots count once");
    assert_eq!(files.machine.act(place(&administrator(), HoldMode::Add, "t", &all)), PLACED);

    let before = files.machine.base.clone();
    assert_eq!(files.machine.act(place(&vault, HoldMode::Replace, "t", newer)), PLACED);
    assert!(files.machine.base == before, "a repeated request changes nothing");
}

#[test]
fn only_lasting_holds_survive_an_expiry_a_revocation_and_a_restore() {
    for is_restore in [false, true] {
        let mut files = Files::at_level(7);
        let (vault, [base, running]) = (client(&mut files, "vault"), [(); 2].map(|()| files.snapshot(ROOT)));
        files.machine.act(place(&vault, HoldMode::Replace, "t", &[base]));
        files.machine.act(place(&vault, HoldMode::ReplaceInSession, "t", &[running]));
        assert_eq!(listed(&files.machine.base, None).len(), 2);
        if is_restore {
            files.machine.base.transact(|tx| restored::start_new_group(tx, Timestamp::default(), 1).unwrap());
        } else {
            let session = vault.1.unwrap();
            files.machine.act(Action::ExpireSession { session });
            files.machine.act(Action::ResumeSession { session, epoch: SessionEpoch(1) });
            files.machine.act(Action::Revoke(Revocation { role: Role::Mount, name: "vault".into(), valid_from_s: 9 }));
        }
        let outcomes = [base, running].map(|snapshot| files.machine.act(Action::DeleteSnapshot { snapshot }));
        assert_eq!(outcomes, [Outcome::Held, Outcome::Done]);
        files.machine.check();
    }
}

#[test]
fn holds_begin_at_their_level_and_only_in_an_own_session() {
    let mut files = Files::at_level(6);
    let (vault, other, snapshot) = (client(&mut files, "vault"), client(&mut files, "other"), files.snapshot(ROOT));
    let (hold, before) = (place(&vault, HoldMode::Add, "t", &[snapshot]), files.machine.base.clone());
    assert_eq!(files.machine.act(hold.clone()), Outcome::NotApplicable);
    assert!(files.machine.base == before);
    files.machine.raise_to(7);
    for sender in [(vault.0, other.1), administrator()] {
        assert_eq!(
            files.machine.act(place(&sender, HoldMode::ReplaceInSession, "t", &[snapshot])),
            Outcome::NotApplicable
        );
    }
    assert_eq!(files.machine.act(hold), PLACED);
    assert_eq!(files.machine.act(Action::DeleteSnapshot { snapshot }), Outcome::Held);
    files.check();

    let id = listed(&files.machine.base, None).remove(0);
    for key in [keys::hold(&id), keys::hold_by_holder(&id)] {
        let mut damaged = files.machine.base.clone();
        damaged.0.remove(&key[..]);
        assert_eq!(invariants::check(&damaged).unwrap().len(), 1);
    }
}
