//! Reads the access list from the state: recorded keys, revocations, grants, registered chunk servers and permits.

use std::ops::ControlFlow;

use cairn_proto::access_list::AccessList;
use cairn_proto::protocol::access_list::{AccessEntry, KeyRecord, RecordPolicy};

use super::keys::{self, CLUSTER_WIDE, Counter, KeyFields, Table};
use super::migrate::rules::Rule;
use super::read::{self, Direction};
use super::records::{self, RecordedKey};
use super::{access, cluster, permits};
use crate::storage::{ReadView, StorageError};

/// Reads the whole access list. The cost grows with the number of machines, so do not call this function for every
/// request.
pub fn list(view: &dyn ReadView) -> Result<AccessList, StorageError> {
    let revocations = access::revocations(view)?.into_iter().map(|(revocation, _)| AccessEntry::Revocation(revocation));
    let keys = key_records(view, keys::table_range(Table::Key, CLUSTER_WIDE))?.into_iter().map(AccessEntry::Key);
    let grants = access::grants(view)?.into_iter().map(|(name, grant, _)| AccessEntry::Grant(name, grant));
    let servers = cluster::chunk_server_names(view)?;
    let entries = revocations.chain(keys).chain(grants).chain(servers.into_iter().map(AccessEntry::ChunkServer));
    let of_catalog = permits::of_catalog(view)?.into_iter().map(|(permit, _)| permit);
    let rights = permits::of_certificates(view)?.into_iter().chain(of_catalog).map(AccessEntry::Permit);
    let catalog = Some(permits::catalog_changes(view)?).filter(|changes| *changes > 0).map(AccessEntry::Catalog);
    let entries = entries.chain(rights).chain(catalog);
    Ok(AccessList::new(access::revocation_count(view)?, policy(view)?, entries.collect()))
}

/// Returns four counters. Whenever the access list changes, at least one of the counters changes.
pub fn change_counters(view: &dyn ReadView) -> Result<[u64; 4], StorageError> {
    let counter = |counter| read::counter(view, counter, 0);
    let catalog = permits::catalog_changes(view)?;
    Ok([counter(Counter::Revocations)?, counter(Counter::LastChunkNode)?, counter(Counter::TableEpoch)?, catalog])
}

/// The members must admit each other before they can migrate, so the policy is right in every format.
fn policy(view: &dyn ReadView) -> Result<RecordPolicy, StorageError> {
    Ok(match (Rule::KeyRecords.holds_in(view)?, read::counter(view, Counter::AdmitsFirstUse, 0)?) {
        (false, _) => RecordPolicy::NotRecorded,
        (_, 0) => RecordPolicy::Required,
        _ => RecordPolicy::FirstUse,
    })
}

/// Reads the records in a range of [`Table::Key`].
pub(super) fn key_records(view: &dyn ReadView, range: (Vec<u8>, Vec<u8>)) -> Result<Vec<KeyRecord>, StorageError> {
    let mut all = Vec::new();
    read::scan(view, range, Direction::Forward, &mut |key, value| {
        let RecordedKey { is_revoked, since } = records::decode(value)?;
        all.push(KeyRecord { key: KeyFields::of(key).named_key()?, is_revoked, since });
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}
