//! Changes the catalog of the S3 gateways. A change carries no request slot, so a repeated creation succeeds again.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::catalog::{
    AccessKey, BucketCreation, BucketSettings, LifecycleRules, MAX_ACCESS_KEYS, MAX_BUCKETS,
};

use super::access::appoint_gateway;
use super::tokens::put_token;
use crate::command::{Appointment, CatalogChange, Outcome};
use crate::fault::Fault;
use crate::keys::{self, Counter};
use crate::records::{Opaque, StoredBucket, StoredKey, StoredSettings};
use crate::state::State;
use crate::storage::StorageError;
use crate::{access, ancestry, catalog, read};

/// Applies `Action::ChangeCatalog`.
pub(crate) fn change(state: &mut State<'_, '_>, change: &CatalogChange) -> Result<Outcome, StorageError> {
    let result = state.atomically(|state| match change {
        CatalogChange::CreateKey { name, key } => create_key(state, name, key, BucketCreation::Allowed),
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
        CatalogChange::CreateKeyWith { name, key, creation } => create_key(state, name, key, *creation),
        CatalogChange::CreateBucket { name, directory, within, key } => {
            create_bucket(state, name, *directory, *within, key.as_deref())
        }
        CatalogChange::SetAnonymous { bucket, anonymous } => {
            let directory = catalog::directory_of(state.view(), bucket)?.ok_or(FsError::NotFound)?;
            change_settings(state, directory, |settings| settings.anonymous.clone_from(anonymous))
        }
        CatalogChange::SetExpiry { bucket, day_s } => {
            let directory = catalog::directory_of(state.view(), bucket)?.ok_or(FsError::NotFound)?;
            change_settings(state, directory, |settings| {
                settings.day_s = *day_s;
                // Rules that stayed would delete files as soon as expiry was allowed again.
                settings.lifecycle.take_if(|_| day_s.is_none());
            })
        }
        CatalogChange::SetLifecycle { directory, within, lifecycle } => {
            set_lifecycle(state, *directory, *within, lifecycle.as_ref())
        }
    });
    Fault::split(result).map(Outcome::Catalog)
}

fn create_key(state: &mut State<'_, '_>, name: &str, key: &AccessKey, creation: BucketCreation) -> Result<(), Fault> {
    if let Some(old) = read::plain::<StoredKey>(state.view(), &keys::access_key(name))? {
        return if old.key == *key && old.creation == creation { Ok(()) } else { Err(FsError::Exists.into()) };
    }
    read::directory(state.view(), key.folder)?;
    if state.next(Counter::AccessKeys, 0)? > MAX_ACCESS_KEYS {
        return Err(FsError::NoSpace.into());
    }
    state.put(keys::access_key(name), &StoredKey { key: key.clone(), created: state.time, creation });
    Ok(state.next(Counter::AccessKeyChanges, 0).map(drop)?)
}

fn remove_key(state: &mut State<'_, '_>, name: &str) -> Result<(), Fault> {
    read::raw(state.view(), &keys::access_key(name))?.ok_or(FsError::NotFound)?;
    state.delete(keys::access_key(name));
    state.count_down(Counter::AccessKeys)?;
    Ok(state.next(Counter::AccessKeyChanges, 0).map(drop)?)
}

fn add_bucket(state: &mut State<'_, '_>, name: &str, directory: InodeId, within: InodeId) -> Result<(), Fault> {
    if !ancestry::lies_within(state.view(), directory, within)? {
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

/// Returns the access key with this name, if it may change the directory.
fn writing_key(state: &State<'_, '_>, name: &str, directory: InodeId) -> Result<StoredKey, Fault> {
    let stored = read::plain::<StoredKey>(state.view(), &keys::access_key(name))?.ok_or(FsError::AccessDenied)?;
    if stored.key.user.read_only || !ancestry::lies_within(state.view(), directory, stored.key.folder)? {
        return Err(FsError::AccessDenied.into());
    }
    Ok(stored)
}

/// Adds a bucket for an S3 client. Only an administrator may decide to serve files that already exist.
fn create_bucket(
    state: &mut State<'_, '_>,
    name: &str,
    directory: InodeId,
    within: InodeId,
    key: Option<&str>,
) -> Result<(), Fault> {
    let is_repeated = catalog::directory_of(state.view(), name)? == Some(directory);
    add_bucket(state, name, directory, within)?;
    if is_repeated {
        return Ok(());
    }
    if read::directory(state.view(), directory)?.size > 0 {
        return Err(FsError::Exists.into());
    }
    let Some(key) = key else { return Ok(()) };
    match writing_key(state, key, directory)?.creation {
        BucketCreation::Allowed => Ok(()),
        BucketCreation::Refused => Err(FsError::AccessDenied.into()),
        BucketCreation::WithExpiry { day_s } => change_settings(state, directory, |new| new.day_s = Some(day_s)),
    }
}

fn set_lifecycle(
    state: &mut State<'_, '_>,
    directory: InodeId,
    within: InodeId,
    lifecycle: Option<&(String, LifecycleRules)>,
) -> Result<(), Fault> {
    let view = state.view();
    if catalog::bucket_of(view, directory)?.is_none() || !ancestry::lies_within(view, directory, within)? {
        return Err(FsError::NotFound.into());
    }
    if let Some((key, rules)) = lifecycle {
        if writing_key(state, key, directory)?.key.credentials.id != rules.key {
            return Err(FsError::AccessDenied.into());
        }
        catalog::settings(view, directory)?.day_s.ok_or(FsError::NotPermitted)?;
    }
    change_settings(state, directory, |settings| settings.lifecycle = lifecycle.map(|(_, rules)| rules.clone()))
}

fn change_settings(
    state: &mut State<'_, '_>,
    directory: InodeId,
    change: impl FnOnce(&mut BucketSettings),
) -> Result<(), Fault> {
    let mut settings = catalog::settings(state.view(), directory)?;
    change(&mut settings);
    let revision = (state.next(Counter::BucketChanges, 0)?, state.time);
    if settings == BucketSettings::default() {
        state.delete(keys::bucket_settings(directory));
    } else {
        state.put(keys::bucket_settings(directory), &StoredSettings { revision, settings });
    }
    Ok(())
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
    if read::raw(state.view(), &keys::bucket_settings(directory))?.is_some() {
        state.delete(keys::bucket_settings(directory));
    }
    state.count_down(Counter::Buckets)?;
    state.next(Counter::BucketChanges, 0).map(drop)
}
