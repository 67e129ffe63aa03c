//! The rights that the access list carries as hashes. A hash reveals no secret, but shows a restored group that the
//! right was still in force, and unchanged, when the list was made.

use std::ops::ControlFlow;

use cairn_proto::codec;
use serde::Serialize;

use super::command::CatalogChange;
use super::keys::{self, CLUSTER_WIDE, Counter, KeyFields, Table};
use super::read::{self, Direction};
use super::records::{self, Granted, StoredBucket, StoredKey, StoredSettings};
use crate::access::text;
use crate::storage::{ReadView, StorageError};

/// Stored lists contain these hashes, so neither the kinds nor the encodings may change.
fn hash(kind: &str, name: &str, terms: &impl Serialize) -> u128 {
    // Encoding cannot fail: the terms have no unsupported type.
    let hash = blake3::hash(&codec::encode(&(kind, name, terms)).unwrap_or_default());
    let mut start = [0; 16];
    start.copy_from_slice(&hash.as_bytes()[..16]);
    u128::from_be_bytes(start)
}

/// Returns the permit of a manager.
pub(crate) fn of_manager(certificate: &str) -> u128 {
    hash("manager", certificate, &())
}

/// Returns the permit of a gateway.
pub(crate) fn of_gateway(certificate: &str) -> u128 {
    hash("gateway", certificate, &())
}

/// Returns the permits of all managers and gateways.
pub(crate) fn of_certificates(view: &dyn ReadView) -> Result<Vec<u128>, StorageError> {
    let mut all = Vec::new();
    read::scan(view, keys::table_range(Table::Granted, CLUSTER_WIDE), Direction::Forward, &mut |key, value| {
        let Granted { is_manager, is_gateway, .. } = records::decode(value)?;
        let name = text(KeyFields::of(key).rest())?;
        all.extend(is_manager.then(|| of_manager(&name)));
        all.extend(is_gateway.then(|| of_gateway(&name)));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}

/// Returns the permits of the S3 access keys and of the buckets' settings, each with the change that withdraws it.
pub(crate) fn of_catalog(view: &dyn ReadView) -> Result<Vec<(u128, CatalogChange)>, StorageError> {
    let mut all = Vec::new();
    read::scan(view, keys::table_range(Table::AccessKey, CLUSTER_WIDE), Direction::Forward, &mut |key, value| {
        let name = text(KeyFields::of(key).rest())?;
        let StoredKey { key, creation, .. } = records::decode(value)?;
        all.push((hash("key", &name, &(key, creation)), CatalogChange::RemoveKey { name }));
        Ok(ControlFlow::Continue(()))
    })?;
    read::scan(view, keys::table_range(Table::Bucket, CLUSTER_WIDE), Direction::Forward, &mut |key, value| {
        let bucket = text(KeyFields::of(key).rest())?;
        let StoredBucket { directory, .. } = records::decode(value)?;
        let stored = read::plain::<StoredSettings>(view, &keys::bucket_settings(directory))?;
        let settings = stored.map(|stored| stored.settings).unwrap_or_default();
        if let Some(anonymous) = settings.anonymous {
            let withdrawal = CatalogChange::SetAnonymous { bucket: bucket.clone(), anonymous: None };
            all.push((hash("anonymous", &bucket, &(directory, anonymous)), withdrawal));
        }
        if let Some(rules) = settings.lifecycle {
            let withdrawal = CatalogChange::SetLifecycle { directory, within: directory, lifecycle: None };
            all.push((hash("lifecycle", &bucket, &(directory, rules)), withdrawal));
        }
        if let Some(day_s) = settings.day_s {
            let withdrawal = CatalogChange::SetExpiry { bucket: bucket.clone(), day_s: None };
            all.push((hash("expiry", &bucket, &(directory, day_s)), withdrawal));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}

/// Returns a counter that increases whenever [`of_catalog`] changes.
pub(crate) fn catalog_changes(view: &dyn ReadView) -> Result<u64, StorageError> {
    Ok(read::counter(view, Counter::AccessKeyChanges, 0)? + read::counter(view, Counter::BucketChanges, 0)?)
}
