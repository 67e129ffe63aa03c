//! Changes the catalog of the S3 gateways. A change carries no request slot, so a repeated creation succeeds again.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::catalog::{AccessKey, MAX_ACCESS_KEYS, MAX_BUCKETS};

use super::access::appoint_gateway;
use super::tokens::put_token;
use crate::namespace::command::{Appointment, CatalogChange, Outcome};
use crate::namespace::fault::Fault;
use crate::namespace::feature_level::Feature;
use crate::namespace::keys::{self, Counter};
use crate::namespace::records::{Opaque, StoredBucket, StoredKey};
use crate::namespace::state::State;
use crate::namespace::{access, ancestry, read};
use crate::storage::StorageError;

/// Applies `Action::ChangeCatalog`.
pub(crate) fn change(state: &mut State<'_, '_>, change: &CatalogChange) -> Result<Outcome, StorageError> {
    if !state.features()?.has(Feature::Objects) {
        return Ok(Outcome::Catalog(Err(FsError::NotSupported)));
    }
    let result = state.atomically(|state| match change {
        CatalogChange::CreateKey { name, key } => create_key(state, name, key),
        CatalogChange::RemoveKey { name } => remove_key(state, name),
        CatalogChange::AddBucket { name, directory, within } => add_bucket(state, name, *directory, *within),
        CatalogChange::RemoveBucket { name } => remove_bucket(state, name),
        CatalogChange::AppointGateway { certificate } => {
            if appoint_gateway(state, certificate)? {
                Ok(())
            } else {
                Err(FsError::NotFound.into())
            }
        }
        CatalogChange::PutToken { token, terms } => {
            Ok(put_token(state, *token, Some(terms), Appointment::Gateway).map(drop)?)
        }
    });
    Fault::split(result).map(Outcome::Catalog)
}

fn create_key(state: &mut State<'_, '_>, name: &str, key: &AccessKey) -> Result<(), Fault> {
    if let Some(old) = read::plain::<StoredKey>(state.view(), &keys::access_key(name))? {
        return if old.key == *key { Ok(()) } else { Err(FsError::Exists.into()) };
    }
    read::directory(state.view(), key.folder)?;
    if state.next(Counter::AccessKeys, 0)? > MAX_ACCESS_KEYS {
        return Err(FsError::NoSpace.into());
    }
    state.put(keys::access_key(name), &StoredKey { key: key.clone(), created: state.time });
    Ok(state.next(Counter::AccessKeyChanges, 0).map(drop)?)
}

fn remove_key(state: &mut State<'_, '_>, name: &str) -> Result<(), Fault> {
    read::raw(state.view(), &keys::access_key(name))?.ok_or(FsError::NotFound)?;
    state.delete(keys::access_key(name));
    state.count_down(Counter::AccessKeys)?;
    Ok(state.next(Counter::AccessKeyChanges, 0).map(drop)?)
}

fn add_bucket(state: &mut State<'_, '_>, name: &str, directory: InodeId, within: InodeId) -> Result<(), Fault> {
    if !ancestry::lies_within(state.view(), directory, within, &|_| false)? {
        return Err(FsError::NotFound.into());
    }
    read::directory(state.view(), directory)?;
    if let Some(old) = read::plain::<StoredBucket>(state.view(), &keys::bucket(name))? {
        return if old.directory == directory { Ok(()) } else { Err(FsError::Exists.into()) };
    }
    if read::raw(state.view(), &keys::bucket_by_directory(directory))?.is_some() {
        return Err(FsError::Exists.into());
    }
    if state.next(Counter::Buckets, 0)? > MAX_BUCKETS {
        return Err(FsError::NoSpace.into());
    }
    state.put(keys::bucket(name), &StoredBucket { directory, created: state.time });
    state.put(keys::bucket_by_directory(directory), &Opaque(name.as_bytes().to_vec().into()));
    Ok(state.next(Counter::BucketChanges, 0).map(drop)?)
}

fn remove_bucket(state: &mut State<'_, '_>, name: &str) -> Result<(), Fault> {
    let bucket = read::plain::<StoredBucket>(state.view(), &keys::bucket(name))?.ok_or(FsError::NotFound)?;
    Ok(forget_bucket(state, bucket.directory)?)
}

/// Removes the bucket of a directory, if it has one. The removal of a directory calls this function, so a bucket never
/// outlives its directory.
pub(super) fn forget_bucket(state: &mut State<'_, '_>, directory: InodeId) -> Result<(), StorageError> {
    let index = keys::bucket_by_directory(directory);
    let Some(Opaque(name)) = read::plain(state.view(), &index)? else { return Ok(()) };
    state.delete(keys::bucket(&access::text(&name)?));
    state.delete(index);
    state.count_down(Counter::Buckets)?;
    state.next(Counter::BucketChanges, 0).map(drop)
}
