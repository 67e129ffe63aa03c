//! The access list that a process currently applies, shared by its server and its transport.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::{AccessList, NotAdmitted, ShownCertificate};
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access_list::NamedKey;

/// How long an access decision waits for a newer access list. A machine that has just joined can connect before this
/// process has received the record of the machine's key.
const NEWER_LIST_WAIT: Duration = Duration::from_secs(2);
/// The maximum number of unrecorded keys that the gate remembers. An unrecorded key was admitted although the access
/// list has no record of it. The gate remembers such keys so that the leader can record them. A key beyond this limit
/// is not remembered, but the gate tries again when the key's holder reconnects.
const MAX_UNRECORDED: usize = 20_000;

/// The reason why a connection is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Closed {
    /// The list refuses the certificate.
    #[error(transparent)]
    Refused(NotAdmitted),
    /// The process has no current access list yet. The caller may try again.
    #[error("the access list has not arrived from the metadata leader yet")]
    NoList,
}

/// Admits or rejects peers. Until an access list is installed, the gate admits every peer that TLS has verified.
#[derive(Debug, Default)]
pub struct Gate {
    state: watch::Sender<State>,
    unrecorded: Mutex<BTreeMap<NamedKey, ShownCertificate>>,
    watchers: Mutex<Watchers>,
}

/// The connections that wait for the exclusion of their peers. A new list wakes only those that it excludes, because a
/// server can have ten thousand of them. Dropping a sender wakes its connection.
#[derive(Debug, Default)]
struct Watchers {
    last: u64,
    waiting: BTreeMap<u64, (ShownCertificate, oneshot::Sender<()>)>,
}

/// Implements the rule of [`Gate::revoked`].
fn excludes(list: &AccessList, shown: &ShownCertificate) -> bool {
    list.admit(shown).is_err_and(|why| why == NotAdmitted::Revoked || shown.key.role != Role::Metadata)
}

#[derive(Clone, Debug, Default)]
struct State {
    list: Arc<AccessList>,
    awaits_leader: bool,
}

impl Gate {
    /// Returns the list in force.
    pub fn list(&self) -> Arc<AccessList> {
        self.state.borrow().list.clone()
    }

    /// Installs a list, which also applies to connections that are already open.
    pub fn install(&self, list: Arc<AccessList>) {
        self.unrecorded.lock().retain(|key, _| !list.has_record(key));
        let mut watchers = self.watchers.lock();
        self.state.send_modify(|state| state.list = list.clone());
        watchers.waiting.retain(|_, (shown, _)| !excludes(&list, shown));
    }

    /// Sets whether the process is still waiting for the leader's access list. During the wait, only metadata servers
    /// are admitted, because the local list may lack revocations.
    pub fn set_awaits_leader(&self, awaits_leader: bool) {
        self.state
            .send_if_modified(|state| std::mem::replace(&mut state.awaits_leader, awaits_leader) != awaits_leader);
    }

    /// Decides whether to admit a new connection. Waits briefly if a newer list might admit the peer.
    pub async fn admit(&self, shown: &ShownCertificate) -> Result<(), Closed> {
        let decide = |state: &State| match state.list.admit(shown) {
            Err(NotAdmitted::Revoked) => Err(Closed::Refused(NotAdmitted::Revoked)),
            _ if state.awaits_leader && shown.key.role != Role::Metadata => Err(Closed::NoList),
            other => other.map_err(Closed::Refused),
        };
        self.wait_for(|state| matches!(decide(state), Ok(()) | Err(Closed::Refused(NotAdmitted::Revoked)))).await;
        let state = self.state.borrow().clone();
        decide(&state)?;
        let mut unrecorded = self.unrecorded.lock();
        if !state.list.has_record(&shown.key) && unrecorded.len() < MAX_UNRECORDED {
            unrecorded.insert(shown.key.clone(), shown.clone());
        }
        Ok(())
    }

    /// Returns whether the access list satisfies `is_permitted`. If the current list does not, this method first waits
    /// briefly for a newer list.
    pub async fn permits(&self, is_permitted: impl Fn(&AccessList) -> bool) -> bool {
        self.wait_for(|state| is_permitted(&state.list)).await
    }

    /// Completes when a peer that was admitted must be disconnected.
    ///
    /// A metadata server is disconnected only if its certificate was revoked, not if the record of its key is missing.
    /// The reason is that a metadata server that is catching up applies old access lists, which may not contain the
    /// current leader's key yet. If that server disconnected the leader, it could never receive the newer lists.
    pub async fn revoked(&self, shown: &ShownCertificate) {
        let (sender, excluded) = oneshot::channel();
        let _watching = {
            let mut watchers = self.watchers.lock();
            if excludes(&self.list(), shown) {
                return;
            }
            let number = watchers.last + 1;
            watchers.last = number;
            watchers.waiting.insert(number, (shown.clone(), sender));
            DropGuard::new(number, |number| drop(self.watchers.lock().waiting.remove(&number)))
        };
        let _ = excluded.await;
    }

    /// Completes when the list in force meets a condition.
    pub async fn until(&self, condition: impl Fn(&AccessList) -> bool) {
        // The wait cannot fail, because `self` owns the channel's sender and the channel therefore stays open.
        let _ = self.state.subscribe().wait_for(|state| condition(&state.list)).await;
    }

    /// Returns the certificates that were admitted without a record. The metadata leader records them.
    pub fn unrecorded(&self) -> Vec<ShownCertificate> {
        self.unrecorded.lock().values().cloned().collect()
    }

    async fn wait_for(&self, condition: impl Fn(&State) -> bool) -> bool {
        if condition(&self.state.borrow()) {
            return true;
        }
        let mut states = self.state.subscribe();
        tokio::time::timeout(NEWER_LIST_WAIT, states.wait_for(condition)).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_proto::clock::Timestamp;
    use cairn_proto::ids::{ClusterId, KeyId};
    use cairn_proto::protocol::access_list::{AccessEntry, KeyRecord, RecordPolicy};

    fn shown(role: Role, key: usize, is_delegated: bool) -> ShownCertificate {
        let key = NamedKey { role, name: "a".into(), key: KeyId(key as u128) };
        ShownCertificate { cluster: ClusterId(1), key, valid_from_s: 0, is_delegated }
    }

    fn list_of(recorded: &[&ShownCertificate]) -> Arc<AccessList> {
        let record = |key| AccessEntry::Key(KeyRecord { key, is_revoked: false, since: Timestamp::default() });
        let entries = recorded.iter().map(|shown| record(shown.key.clone())).collect();
        Arc::new(AccessList::new(1, RecordPolicy::Required, entries))
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_may_arrive_shortly_before_its_record() {
        let peer = shown(Role::Mount, 1, true);
        let refused = Err(Closed::Refused(NotAdmitted::Unrecorded));
        for (delay, expected) in [(NEWER_LIST_WAIT / 2, Ok(())), (NEWER_LIST_WAIT * 2, refused)] {
            let gate = Gate::default();
            gate.install(list_of(&[]));
            let record = async {
                tokio::time::sleep(delay).await;
                gate.install(list_of(&[&peer]));
            };
            assert_eq!(tokio::join!(gate.admit(&peer), record).0, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_metadata_servers_are_admitted_before_the_leader_has_answered() {
        let gate = Gate::default();
        gate.set_awaits_leader(true);
        assert_eq!(gate.admit(&shown(Role::Metadata, 1, false)).await, Ok(()));
        assert_eq!(gate.admit(&shown(Role::Mount, 1, false)).await, Err(Closed::NoList));
        gate.set_awaits_leader(false);
        assert_eq!(gate.admit(&shown(Role::Mount, 1, false)).await, Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_peer_whose_record_disappears_is_disconnected_unless_it_is_a_metadata_server() {
        let gate = Gate::default();
        gate.install(list_of(&[]));
        for (role, is_disconnected) in [(Role::Mount, true), (Role::Chunk, true), (Role::Metadata, false)] {
            let revoked = tokio::time::timeout(Duration::from_secs(60), gate.revoked(&shown(role, 1, true))).await;
            assert_eq!(revoked.is_ok(), is_disconnected, "{role:?}");
        }
    }

    #[tokio::test]
    async fn a_new_list_ends_only_the_waits_of_excluded_peers_and_an_abandoned_wait_is_forgotten() {
        let (gate, [kept, excluded]) = (Gate::default(), [1, 2].map(|key| shown(Role::Mount, key, true)));
        let [mut first, mut second] = [&kept, &excluded].map(|peer| Box::pin(gate.revoked(peer)));
        assert!(futures::poll!(&mut first).is_pending() && futures::poll!(&mut second).is_pending());
        gate.install(list_of(&[&kept]));
        assert!(futures::poll!(&mut first).is_pending() && futures::poll!(&mut second).is_ready());
        drop(first);
        assert!(gate.watchers.lock().waiting.is_empty());
    }

    #[tokio::test]
    async fn unrecorded_keys_are_remembered_up_to_a_limit_and_until_they_are_recorded() {
        let gate = Gate::default();
        for key in 0..=MAX_UNRECORDED {
            gate.admit(&shown(Role::Mount, key, false)).await.unwrap();
        }
        assert_eq!(gate.unrecorded().len(), MAX_UNRECORDED);
        let (first, last) = (shown(Role::Mount, 0, false), shown(Role::Mount, MAX_UNRECORDED, false));
        gate.install(list_of(&[&first]));
        gate.admit(&last).await.unwrap();
        assert!(gate.unrecorded().contains(&last) && !gate.unrecorded().contains(&first));
    }
}
