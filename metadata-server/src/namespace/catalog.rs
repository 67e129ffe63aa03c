//! Read-only queries for the catalog of the S3 gateways.

use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::catalog::{AccessKey, Bucket, CatalogSummary, GatewayReply, KeyStatus};

use super::keys::{self, CLUSTER_WIDE, Counter, KeyFields, Table};
use super::read::{self, Direction};
use super::records::{self, Opaque, Record, StoredBucket, StoredKey};
use super::{access, ancestry, cluster, tokens};
use crate::storage::{ReadView, StorageError};

/// A bucket and the path of its directory.
type LocatedBucket = (Bucket, Option<Vec<u8>>);

/// The number of bytes that an entry of a listing is assumed to need besides its path.
const ENTRY_BYTES: usize = 512;

/// Returns what a gateway with this grant may know, except for the parts whose version the gateway already has.
pub fn fetch(
    view: &dyn ReadView,
    grant: &Grant,
    known_keys: Option<u64>,
    known_buckets: Option<u64>,
) -> Result<GatewayReply, StorageError> {
    // A change of a grant also changes what a gateway may know. A restore advances the same counter.
    let access_changes = access::revocation_count(view)?;
    let newer = |counter, known| {
        let version = read::counter(view, counter, 0)?.wrapping_add(access_changes);
        Ok::<_, StorageError>((Some(version) != known).then_some(version))
    };
    let (keys, buckets) =
        (newer(Counter::AccessKeyChanges, known_keys)?, newer(Counter::BucketChanges, known_buckets)?);
    Ok(GatewayReply::Catalog {
        keys: keys.map(|version| keys_within(view, grant).map(|keys| (version, keys))).transpose()?,
        buckets: buckets.map(|version| buckets_within(view, grant).map(|buckets| (version, buckets))).transpose()?,
    })
}

fn keys_within(view: &dyn ReadView, grant: &Grant) -> Result<Vec<AccessKey>, StorageError> {
    let mut found = Vec::new();
    each(view, Table::AccessKey, "", |_, StoredKey { key, .. }| {
        if key.user.is_within(grant) && ancestry::lies_within(view, key.folder, grant.folder, &|_| false)? {
            found.push(key);
        }
        Ok(true)
    })?;
    Ok(found)
}

fn buckets_within(view: &dyn ReadView, grant: &Grant) -> Result<Vec<Bucket>, StorageError> {
    let mut found = Vec::new();
    each(view, Table::Bucket, "", |name, StoredBucket { directory, created }| {
        if ancestry::lies_within(view, directory, grant.folder, &|_| false)? {
            found.push(Bucket { name, directory, created });
        }
        Ok(true)
    })?;
    Ok(found)
}

/// Returns the access keys whose names follow `after`. The page ends once it has about `page_bytes`.
pub fn keys_after(view: &dyn ReadView, after: &str, page_bytes: usize) -> Result<Vec<KeyStatus>, StorageError> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    each(view, Table::AccessKey, after, |name, StoredKey { key, created }| {
        let path = ancestry::path_of(view, key.folder)?;
        bytes += ENTRY_BYTES + path.as_ref().map_or(0, Vec::len);
        page.push(KeyStatus { name, id: key.credentials.id, user: key.user, path, created });
        Ok(bytes < page_bytes)
    })?;
    Ok(page)
}

/// Returns the buckets whose names follow `after`. The page ends once it has about `page_bytes`.
pub fn buckets_after(view: &dyn ReadView, after: &str, page_bytes: usize) -> Result<Vec<LocatedBucket>, StorageError> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    each(view, Table::Bucket, after, |name, StoredBucket { directory, created }| {
        let path = ancestry::path_of(view, directory)?;
        bytes += ENTRY_BYTES + path.as_ref().map_or(0, Vec::len);
        page.push((Bucket { name, directory, created }, path));
        Ok(bytes < page_bytes)
    })?;
    Ok(page)
}

/// Returns the directory of a bucket.
pub fn directory_of(view: &dyn ReadView, name: &str) -> Result<Option<InodeId>, StorageError> {
    Ok(read::plain::<StoredBucket>(view, &keys::bucket(name))?.map(|bucket| bucket.directory))
}

/// Returns the name of a directory's bucket.
pub fn bucket_of(view: &dyn ReadView, directory: InodeId) -> Result<Option<String>, StorageError> {
    read::plain(view, &keys::bucket_by_directory(directory))?.map(|Opaque(name)| access::text(&name)).transpose()
}

/// Returns the gateways and the size of the catalog.
pub fn summary(view: &dyn ReadView) -> Result<CatalogSummary, StorageError> {
    let (keys, buckets) = (read::counter(view, Counter::AccessKeys, 0)?, read::counter(view, Counter::Buckets, 0)?);
    let mut summary = CatalogSummary { keys, buckets, ..CatalogSummary::default() };
    for (certificate, ..) in access::grants(view)? {
        summary.certificates.extend(access::gateway_grant(view, &certificate)?.map(|_| certificate));
    }
    for record in cluster::sessions(view)? {
        let owner = access::session_owner(view, record.session)?;
        if owner.is_some_and(|owner| summary.certificates.binary_search(&owner).is_ok()) {
            summary.sessions.push(record.session);
        }
    }
    for (token, _) in tokens::all(view)? {
        summary.tokens.extend(tokens::is_for_gateways(view, token)?.then_some(token));
    }
    Ok(summary)
}

/// Visits the records whose names follow `after`, for as long as the visitor returns true.
fn each<R: Record>(
    view: &dyn ReadView,
    table: Table,
    after: &str,
    mut visit: impl FnMut(String, R) -> Result<bool, StorageError>,
) -> Result<(), StorageError> {
    let (start, end) = keys::table_range(table, CLUSTER_WIDE);
    let from = [&start[..], after.as_bytes(), &[0]].concat();
    read::scan(view, (from, end), Direction::Forward, &mut |key, value| {
        let goes_on = visit(access::text(KeyFields::of(key).rest())?, records::decode(value)?)?;
        Ok(if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })
}
