//! After a restore or a recovery, the state may contain rights that were withdrawn in the lost period. The group
//! therefore suspends all access until it has merged the access lists that the chunk servers have kept.
//!
//! Every list can revoke keys. A list that is at least as new as the state also withdraws the S3 rights that it lacks.
//! Only the newest list so far adds keys and replaces grants. If an administrator ends the suspension early, the list
//! of each missing server is merged when that server returns.

use std::collections::BTreeSet;

use cairn_proto::access_list::AccessList;
use cairn_proto::clock::Timestamp;
use cairn_proto::codec;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::access_list::{AccessEntry, KeyRecord, NamedKey, RecordPolicy};
use cairn_proto::tunables::tunables;
use serde::{Deserialize, Serialize};

use super::command::{Action, ListPosition, ListedGrant, SuspensionChange};
use super::fault::corrupt;
use super::keys::{self, Counter};
use super::migrate::rules::Rule;
use super::records::{Granted, Opaque, RecordedKey, RevokedCertificates};
use super::state::State;
use super::{access, access_list, cluster, lost_ids, ops, permits, read, tokens};
use crate::storage::{ReadView, StorageError};

/// What a restored or recovered group knows of the lost period. The record exists until no list is missing. It is
/// stored in the encoding of the Raft log, so its fields never change.
#[derive(Debug, Serialize, Deserialize)]
pub struct Suspension {
    /// Whether access has resumed.
    pub has_ended: bool,
    /// The chunk servers of the newest list. Once access has resumed, only those whose lists are missing.
    pub chunk_servers: BTreeSet<String>,
    is_restore: bool,
    /// The position of the state from which the group has started.
    start: ListPosition,
    /// The newest merged list, unless all were older than `start`.
    newest: Option<ListPosition>,
    /// The keys of the servers whose lists have added keys or replaced grants.
    sources: Vec<NamedKey>,
    /// The permits of the S3 rights with which the group has started.
    inherited: BTreeSet<u128>,
    /// No grant with which the group has started is newer than this.
    last_grant: Timestamp,
    /// The times at which lists have replaced grants.
    merged_grants: Vec<Timestamp>,
    /// The last inode number of the backup, if the access list bounds the later ones.
    last_inode: Option<u64>,
}

/// The reason why a suspension cannot end automatically.
#[derive(Debug, PartialEq, Eq)]
pub enum Doubt {
    /// These chunk servers have not offered their lists.
    Missing(Vec<String>),
    /// No list is as new as the state, or the newest one says nothing about the state's S3 rights.
    OldLists,
    /// Fewer than half of the state's chunk servers have offered their lists. A stolen one could have declared the
    /// others revoked.
    FewLists,
    /// The list of this server was merged, and its key has turned out to be revoked.
    RevokedSource(String),
}

/// Reads the record.
pub fn record(view: &dyn ReadView) -> Result<Option<Suspension>, StorageError> {
    let Some(Opaque(bytes)) = read::plain(view, &keys::suspension())? else { return Ok(None) };
    codec::decode(&bytes).map(Some).map_err(|error| corrupt(format!("invalid record of a suspension: {error}")))
}

/// Returns whether access is suspended.
pub fn is_active(view: &dyn ReadView) -> Result<bool, StorageError> {
    Ok(record(view)?.is_some_and(|suspension| !suspension.has_ended))
}

/// Returns how new a list is.
pub fn position(list: &AccessList) -> ListPosition {
    let catalog = list.entries().iter().find_map(|entry| match entry {
        AccessEntry::Catalog(changes) => Some(*changes),
        _ => None,
    });
    ListPosition { lineage: list.version().lineage, changes: list.version().changes, catalog: catalog.unwrap_or(0) }
}

impl Suspension {
    /// Returns why the lists of the `heard` chunk servers do not suffice, or `None` if they do.
    pub fn doubt(&self, view: &dyn ReadView, heard: &BTreeSet<String>) -> Result<Option<Doubt>, StorageError> {
        let missing = self.missing(view, heard)?;
        if !missing.is_empty() {
            return Ok(Some(Doubt::Missing(missing)));
        }
        if self.newest.is_none_or(|newest| newest.catalog == 0 && !self.inherited.is_empty()) {
            return Ok(Some(Doubt::OldLists));
        }
        let known = cluster::chunk_server_names(view)?;
        if 2 * known.intersection(heard).count() < known.len() {
            return Ok(Some(Doubt::FewLists));
        }
        for source in &self.sources {
            if read::plain::<RecordedKey>(view, &keys::recorded_key(source))?.is_some_and(|key| key.is_revoked) {
                return Ok(Some(Doubt::RevokedSource(source.name.clone())));
            }
        }
        Ok(None)
    }

    /// Returns the chunk servers that have not been heard, except those that are revoked.
    fn missing(&self, view: &dyn ReadView, heard: &BTreeSet<String>) -> Result<Vec<String>, StorageError> {
        let mut missing = Vec::new();
        for name in self.chunk_servers.difference(heard) {
            let records = access_list::key_records(view, keys::recorded_keys_of(Role::Chunk, name))?;
            if records.is_empty() || records.iter().any(|record| !record.is_revoked) {
                missing.push(name.clone());
            }
        }
        Ok(missing)
    }

    fn is_news(&self, position: ListPosition) -> bool {
        position > self.newest.unwrap_or(self.start)
    }

    /// Returns the commands that merge the list of a server. They may be repeated after an interruption. No key or
    /// grant may change between this call and the last command.
    pub fn merge(
        &self,
        view: &dyn ReadView,
        (server, key): (&str, Option<NamedKey>),
        list: &AccessList,
    ) -> Result<Vec<Action>, StorageError> {
        let (position, limit) = (position(list), tunables().access_entries_per_message);
        let (mut listed, mut chunk_servers, mut actions) = (BTreeSet::new(), Vec::new(), Vec::new());
        for entry in list.entries() {
            match entry {
                AccessEntry::Permit(permit) => listed.extend([*permit]),
                AccessEntry::ChunkServer(name) => chunk_servers.push(name.clone()),
                _ => {}
            }
        }
        for records in missing_records(view, list, self.is_news(position))?.chunks(limit) {
            actions.push(Action::ChangeSuspension(SuspensionChange::AddRecords(records.to_vec())));
        }
        if list.policy() == RecordPolicy::Required && read::counter(view, Counter::AdmitsFirstUse, 0)? > 0 {
            actions.push(Action::RequireKeyRecords);
        }
        if self.is_news(position) {
            for grants in self.changed_grants(view, list, &listed)?.chunks(limit) {
                actions.push(Action::ChangeSuspension(SuspensionChange::SetGrants(grants.to_vec())));
            }
        }
        if position >= self.start && position.catalog > 0 {
            for (permit, withdrawal) in permits::of_catalog(view)? {
                if self.inherited.contains(&permit) && !listed.contains(&permit) {
                    actions.push(Action::ChangeCatalog(withdrawal));
                }
            }
        }
        let merged = SuspensionChange::Merged { server: server.to_owned(), key, position, chunk_servers };
        actions.push(Action::ChangeSuspension(merged));
        Ok(actions)
    }

    /// Returns the grants in which a list differs, except those that an administrator has set in this group.
    fn changed_grants(
        &self,
        view: &dyn ReadView,
        list: &AccessList,
        listed: &BTreeSet<u128>,
    ) -> Result<Vec<ListedGrant>, StorageError> {
        let mut changed = Vec::new();
        for entry in list.entries() {
            let AccessEntry::Grant(name, grant) = entry else { continue };
            let present = read::plain::<Granted>(view, &keys::granted(name))?;
            if present.is_some_and(|it| it.at > self.last_grant && !self.merged_grants.contains(&it.at)) {
                continue;
            }
            let present = present.map(|it| (it.grant, it.is_manager, it.is_gateway));
            // After a recovery, another directory may get the number of a lost one, or may have got it already.
            let may_be_reused = self.has_ended && !self.is_restore;
            let grant = match *grant {
                Some(Grant { folder, .. }) if may_be_reused || read::inode(view, folder)?.is_none() => {
                    grant.filter(|_| present.is_some_and(|it| it.0 == *grant))
                }
                grant => grant,
            };
            // Once access has resumed, an appointment can be withdrawn without changing the time of the grant.
            let keeps =
                |permit: u128, had: bool| grant.is_some() && listed.contains(&permit) && (had || !self.has_ended);
            let is_manager = keeps(permits::of_manager(name), present.is_some_and(|it| it.1));
            let is_gateway = keeps(permits::of_gateway(name), present.is_some_and(|it| it.2));
            if present != Some((grant, is_manager, is_gateway)) {
                changed.push(ListedGrant { certificate: name.clone(), grant, is_manager, is_gateway });
            }
        }
        Ok(changed)
    }

    fn store(&self, state: &mut State<'_, '_>) -> Result<(), StorageError> {
        if self.has_ended && self.chunk_servers.is_empty() {
            state.delete(keys::suspension());
        } else {
            let bytes = codec::encode(self).map_err(|error| corrupt(error.to_string()))?;
            state.put(keys::suspension(), &Opaque(bytes.into()));
        }
        Ok(())
    }
}

/// Returns the revocations and revoked keys that the state lacks, and with `adds_keys` the other keys too.
fn missing_records(view: &dyn ReadView, list: &AccessList, adds_keys: bool) -> Result<Vec<AccessEntry>, StorageError> {
    let mut missing = Vec::new();
    for entry in list.entries() {
        match entry {
            AccessEntry::Revocation(new) => {
                let old = read::plain::<RevokedCertificates>(view, &keys::revoked(new.role, &new.name))?;
                if old.is_some_and(|old| old.valid_from_s >= new.valid_from_s) {
                    continue;
                }
                // A certificate that was revoked only by its date may have had its key recorded since. The key of the
                // restored server is the administrator's choice.
                let recorded = access_list::key_records(view, keys::recorded_keys_of(new.role, &new.name))?;
                for record in recorded.into_iter().filter(|it| new.role != Role::Metadata && !list.has_record(&it.key))
                {
                    missing.push(AccessEntry::Key(KeyRecord { is_revoked: true, ..record }));
                }
                missing.push(entry.clone());
            }
            AccessEntry::Key(new) if new.is_revoked || adds_keys => {
                let old = read::plain::<RecordedKey>(view, &keys::recorded_key(&new.key))?;
                if old.is_none_or(|old| new.is_revoked && !old.is_revoked)
                    && (new.is_revoked || !lacks_revocation(view, list, &new.key)?)
                {
                    missing.push(entry.clone());
                }
            }
            _ => {}
        }
    }
    Ok(missing)
}

/// Returns whether the state has a revocation of the key's name that the list lacks. A record of the key would override
/// that revocation.
fn lacks_revocation(view: &dyn ReadView, list: &AccessList, key: &NamedKey) -> Result<bool, StorageError> {
    let own = read::plain::<RevokedCertificates>(view, &keys::revoked(key.role, &key.name))?;
    let Some(own) = own else { return Ok(false) };
    let covers = |entry: &AccessEntry| match entry {
        AccessEntry::Revocation(it) => {
            it.role == key.role && it.name == key.name && it.valid_from_s >= own.valid_from_s
        }
        _ => false,
    };
    Ok(!list.entries().iter().any(covers))
}

/// Suspends access in a state that stems from this lineage.
pub(crate) fn begin(state: &mut State<'_, '_>, lineage: u64, is_restore: bool) -> Result<(), StorageError> {
    // A token may have been used up or removed in the lost period.
    for (token, _) in tokens::all(state.view())? {
        state.delete(keys::token(token));
    }
    let view = state.view();
    if is_active(view)? {
        return Ok(());
    }
    let is_bounded = is_restore && Rule::BoundedInodeNumbers.holds_in(view)?;
    let (changes, catalog) = (access::revocation_count(view)?, permits::catalog_changes(view)?);
    let suspension = Suspension {
        has_ended: false,
        chunk_servers: cluster::chunk_server_names(view)?,
        is_restore,
        start: ListPosition { lineage, changes, catalog },
        newest: None,
        sources: Vec::new(),
        inherited: permits::of_catalog(view)?.into_iter().map(|(permit, _)| permit).collect(),
        last_grant: access::grants(view)?.into_iter().map(|(_, _, at)| at).max().unwrap_or_default(),
        merged_grants: Vec::new(),
        last_inode: is_bounded.then_some(access::last_inode(view)?.0),
    };
    suspension.store(state)
}

/// Applies `Action::ChangeSuspension`.
pub(crate) fn change(state: &mut State<'_, '_>, change: &SuspensionChange) -> Result<(), StorageError> {
    if let SuspensionChange::Begin { lineage } = change {
        return begin(state, *lineage, false);
    }
    let Some(mut suspension) = record(state.view())? else { return Ok(()) };
    match change {
        SuspensionChange::AddRecords(entries) => {
            for entry in entries {
                match entry {
                    AccessEntry::Revocation(revocation) => ops::revoke_by_date(state, revocation)?,
                    AccessEntry::Key(record) => ops::put_key(state, record)?,
                    _ => {}
                }
            }
            state.next(Counter::Revocations, 0)?;
        }
        SuspensionChange::SetGrants(grants) => {
            grants.iter().try_for_each(|listed| set_grant(state, listed))?;
            suspension.merged_grants.push(state.time);
            state.next(Counter::Revocations, 0)?;
        }
        SuspensionChange::Merged { server, key, position, chunk_servers } => {
            if suspension.is_news(*position) {
                suspension.sources.extend(key.clone());
            }
            // A server that has never received a list offers an empty one, which proves nothing.
            let is_newest = position.changes > 0 && *position >= suspension.newest.unwrap_or(suspension.start);
            if is_newest {
                suspension.newest = Some(*position);
            }
            if suspension.has_ended {
                suspension.chunk_servers.remove(server);
            } else if is_newest {
                suspension.chunk_servers = chunk_servers.iter().cloned().collect();
                pass(state, position.changes, suspension.is_restore)?;
            }
        }
        SuspensionChange::End { heard } if !suspension.has_ended => {
            let missing = suspension.missing(state.view(), &heard.iter().cloned().collect())?;
            let (start, newest) = (suspension.start, suspension.newest);
            if let (Some(last_inode), Some(newest)) = (suspension.last_inode, newest)
                && missing.is_empty()
                && newest.lineage == start.lineage
            {
                lost_ids::skip_fewer_inodes(state, last_inode, newest.changes - start.changes);
            }
            (suspension.has_ended, suspension.chunk_servers) = (true, missing.into_iter().collect());
        }
        SuspensionChange::Begin { .. } | SuspensionChange::End { .. } => {}
    }
    suspension.store(state)
}

/// Replaces a grant. Setting an unchanged grant again would end the sessions of its clients.
fn set_grant(state: &mut State<'_, '_>, listed: &ListedGrant) -> Result<(), StorageError> {
    let key = keys::granted(&listed.certificate);
    if read::plain::<Granted>(state.view(), &key)?.is_none_or(|present| present.grant != listed.grant) {
        ops::grant(state, &listed.certificate, listed.grant)?;
    }
    if let Some(granted) = read::plain::<Granted>(state.view(), &key)? {
        state.put(key, &Granted { is_manager: listed.is_manager, is_gateway: listed.is_gateway, ..granted });
    }
    Ok(())
}

/// Advances the counters past those of the group whose list has this number of changes. That group may itself have been
/// restored after the backup.
fn pass(state: &mut State<'_, '_>, changes: u64, is_restore: bool) -> Result<(), StorageError> {
    let skipped = lost_ids::skipped_groups(access::revocation_count(state.view())?);
    let due = lost_ids::skipped_groups(changes) + u64::from(is_restore);
    if due > skipped {
        lost_ids::skip(state, due - skipped)?;
    }
    let own = access::revocation_count(state.view())?;
    state.set_counter(Counter::Revocations, own.max(changes));
    Ok(())
}
