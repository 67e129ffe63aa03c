//! Read-only queries for the catalog of the S3 gateways.

use std::ops::ControlFlow;

use cairn_proto::clock::Timestamp;
use cairn_proto::grant_rules::Need;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::catalog::{
    AccessKey, Bucket, BucketCreation, BucketList, BucketSettings, CatalogSummary, KeyList, KeyStatus, SettingsRevision,
};

use super::keys::{self, CLUSTER_WIDE, Counter, KeyFields, Table};
use super::read::{self, Direction};
use super::records::{self, Entry, Number, Opaque, Record, StoredBucket, StoredKey, StoredSettings};
use super::{access, ancestry, cluster, inspection, tokens};
use crate::storage::{ReadView, StorageError};

/// A bucket and the path of its directory.
type LocatedBucket = (Bucket, Option<Vec<u8>>);

/// The number of bytes that an entry of a listing is assumed to need besides its path.
const ENTRY_BYTES: usize = 512;

/// Returns what a gateway with this grant may know, except for the parts whose version the gateway already has.
pub fn fetch_all(
    view: &dyn ReadView,
    grant: &Grant,
    known_keys: Option<u64>,
    known_buckets: Option<u64>,
) -> Result<(Option<KeyList>, Option<BucketList>), StorageError> {
    // A change of a grant also changes what a gateway may know. A restore advances the same counter.
    let access_changes = access::revocation_count(view)?;
    let newer = |counter, known| {
        let version = read::counter(view, counter, 0)?.wrapping_add(access_changes);
        Ok::<_, StorageError>((Some(version) != known).then_some(version))
    };
    let (keys, buckets) =
        (newer(Counter::AccessKeyChanges, known_keys)?, newer(Counter::BucketChanges, known_buckets)?);
    Ok((
        keys.map(|version| keys_within(view, grant).map(|keys| (version, keys))).transpose()?,
        buckets.map(|version| buckets_within(view, grant, access_changes).map(|all| (version, all))).transpose()?,
    ))
}

fn is_within(view: &dyn ReadView, key: &AccessKey, grant: &Grant) -> Result<bool, StorageError> {
    Ok(key.user.is_within(grant) && ancestry::lies_within(view, key.folder, grant.folder)?)
}

fn keys_within(view: &dyn ReadView, grant: &Grant) -> Result<Vec<(AccessKey, BucketCreation)>, StorageError> {
    let mut found = Vec::new();
    each(view, Table::AccessKey, "", |_, StoredKey { key, creation, .. }| {
        if is_within(view, &key, grant)? {
            found.push((key, creation));
        }
        Ok(true)
    })?;
    Ok(found)
}

fn buckets_within(
    view: &dyn ReadView,
    grant: &Grant,
    access_changes: u64,
) -> Result<Vec<(Bucket, Option<SettingsRevision>)>, StorageError> {
    let mut found = Vec::new();
    each(view, Table::Bucket, "", |name, StoredBucket { directory, created }| {
        if ancestry::lies_within(view, directory, grant.folder)? {
            let stored = read::plain::<StoredSettings>(view, &keys::bucket_settings(directory))?;
            let revision = stored.map(|stored| (stored.revision.0.wrapping_add(access_changes), stored.revision.1));
            found.push((Bucket { name, directory, created }, revision));
        }
        Ok(true)
    })?;
    Ok(found)
}

/// Returns the name of the access key with this ID, unless the key exceeds the grant. IDs are not secret, so a gateway
/// must not be able to act through every key whose ID it has seen.
pub fn key_name_within(view: &dyn ReadView, grant: &Grant, id: &str) -> Result<Option<String>, StorageError> {
    let mut found = None;
    each(view, Table::AccessKey, "", |name, StoredKey { key, .. }| {
        if key.credentials.id == id && is_within(view, &key, grant)? {
            found = Some(name);
        }
        Ok(found.is_none())
    })?;
    Ok(found)
}

/// Returns the IDs of the access keys that do not create buckets in the default way.
pub fn key_creations(view: &dyn ReadView) -> Result<Vec<(String, BucketCreation)>, StorageError> {
    let mut found = Vec::new();
    each(view, Table::AccessKey, "", |_, StoredKey { key, creation, .. }| {
        found.extend((creation != BucketCreation::Allowed).then_some((key.credentials.id, creation)));
        Ok(true)
    })?;
    Ok(found)
}

/// Returns the settings of a directory's bucket.
pub fn settings(view: &dyn ReadView, directory: InodeId) -> Result<BucketSettings, StorageError> {
    let stored = read::plain::<StoredSettings>(view, &keys::bucket_settings(directory))?;
    Ok(stored.map(|stored| stored.settings).unwrap_or_default())
}

/// Returns the part of a bucket's settings that a gateway with this grant may act on.
pub fn settings_within(view: &dyn ReadView, grant: &Grant, directory: InodeId) -> Result<BucketSettings, StorageError> {
    if !ancestry::lies_within(view, directory, grant.folder)? {
        return Ok(BucketSettings::default());
    }
    let mut settings = settings(view, directory)?;
    settings.anonymous.take_if(|anonymous| !anonymous.user.is_within(grant));
    Ok(settings)
}

/// Answers `GatewayRequest::LastMove`.
pub fn last_move(
    view: &dyn ReadView,
    grant: &Grant,
    bucket: InodeId,
    path: &[Name],
) -> Result<Result<Option<Timestamp>, FsError>, StorageError> {
    if bucket_of(view, bucket)?.is_none() || !ancestry::lies_within(view, bucket, grant.folder)? {
        return Ok(Err(FsError::NotFound));
    }
    let (mut steps, mut parent) = (Vec::new(), bucket);
    for name in path {
        let may_search = inspection::allows(view, grant, parent, Need::Search)?;
        let found = read::latest::<Entry>(view, &keys::entry(parent, name.as_bytes()))?;
        let Some((named, entry)) = found.filter(|_| may_search) else { return Ok(Err(FsError::NotFound)) };
        steps.push((named, parent, entry.inode));
        parent = entry.inode;
    }
    let Some((mut newest_below, ..)) = steps.pop() else { return Ok(Err(FsError::NotFound)) };
    let mut last = None;
    // Only a rename makes the entry of a directory newer than all entries on the path below it.
    for (named, parent, directory) in steps.into_iter().rev() {
        last = last.max(match read::plain::<Number>(view, &keys::rename_time(directory))? {
            Some(Number(seconds)) if named >= newest_below => Some(Timestamp { seconds: seconds as i64, nanos: 0 }),
            // The rename preceded feature level 8. It has advanced the change times of both directories.
            None if named > newest_below => {
                Some(read::named_inode(view, parent)?.ctime.min(read::named_inode(view, directory)?.ctime))
            }
            _ => None,
        });
        newest_below = newest_below.max(named);
    }
    Ok(Ok(last))
}

/// Returns the buckets with settings whose names follow `after`. The page ends once it has about `page_bytes`.
pub fn settings_after(
    view: &dyn ReadView,
    after: &str,
    page_bytes: usize,
) -> Result<Vec<(String, BucketSettings)>, StorageError> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    each(view, Table::Bucket, after, |name, StoredBucket { directory, .. }| {
        if let Some(stored) = read::plain::<StoredSettings>(view, &keys::bucket_settings(directory))? {
            bytes += ENTRY_BYTES + records::encode(&stored).len();
            page.push((name, stored.settings));
        }
        Ok(bytes < page_bytes)
    })?;
    Ok(page)
}

/// Returns the access keys whose names follow `after`. The page ends once it has about `page_bytes`.
pub fn keys_after(view: &dyn ReadView, after: &str, page_bytes: usize) -> Result<Vec<KeyStatus>, StorageError> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    each(view, Table::AccessKey, after, |name, StoredKey { key, created, .. }| {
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
