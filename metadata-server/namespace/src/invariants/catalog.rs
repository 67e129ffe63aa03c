//! Checks the access keys and the buckets of the S3 gateways.

use cairn_proto::ids::InodeId;

use super::{Findings, each};
use crate::keys::{Counter, Table};
use crate::records::{Number, Opaque, StoredBucket, StoredKey, StoredSettings};
use crate::storage::{ReadView, StorageError};
use crate::{access, catalog, read};

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    let (mut keys, mut buckets) = (0, 0);
    // The directory of a key may have been removed.
    each::<StoredKey>(view, Table::AccessKey, &mut |_, _| {
        keys += 1;
        Ok(())
    })?;
    each::<StoredBucket>(view, Table::Bucket, &mut |key, StoredBucket { directory, .. }| {
        let name = access::text(key.rest())?;
        let exists = read::inode(view, directory)?.is_some_and(|inode| inode.is_directory());
        findings.expect(exists, || format!("bucket {name} refers to inode {directory}, which is not a directory"));
        let is_indexed = catalog::bucket_of(view, directory)?.as_ref() == Some(&name);
        findings.expect(is_indexed, || format!("bucket {name} is not indexed by its directory"));
        buckets += 1;
        Ok(())
    })?;
    each::<Opaque>(view, Table::BucketByDirectory, &mut |mut key, Opaque(name)| {
        let (directory, name) = (InodeId(key.u64()?), access::text(&name)?);
        key.end()?;
        findings.expect(catalog::directory_of(view, &name)? == Some(directory), || {
            format!("directory {directory} maps to bucket {name}, which does not refer to it")
        });
        Ok(())
    })?;
    each::<StoredSettings>(view, Table::BucketSettings, &mut |mut key, StoredSettings { settings, .. }| {
        let directory = InodeId(key.u64()?);
        key.end()?;
        let is_bucket = catalog::bucket_of(view, directory)?.is_some();
        findings.expect(is_bucket, || format!("directory {directory} has the settings of a bucket, but no bucket"));
        findings.expect(settings.lifecycle.is_none() || settings.day_s.is_some(), || {
            format!("the bucket of directory {directory} has lifecycle rules, but does not allow expiry")
        });
        Ok(())
    })?;
    each::<Number>(view, Table::RenameTime, &mut |mut key, _| {
        let directory = InodeId(key.u64()?);
        let exists = read::inode(view, directory)?.is_some_and(|inode| inode.is_directory());
        findings.expect(exists, || format!("inode {directory} has the time of a rename, but is not a directory"));
        key.end()
    })?;
    for (what, found, counter) in [("access keys", keys, Counter::AccessKeys), ("buckets", buckets, Counter::Buckets)] {
        let counted = read::counter(view, counter, 0)?;
        findings.expect(found == counted, || format!("there are {found} {what}, but the counter is {counted}"));
    }
    Ok(())
}
