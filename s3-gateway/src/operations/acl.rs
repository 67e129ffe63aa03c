//! Implements the operations on S3 ACLs. The S3 ACL of every bucket and object is `private`, which grants nothing
//! beyond what the mode and the POSIX ACL allow. Any other S3 ACL is refused.

use cairn_proto::protocol::metadata::Attributes;
use s3s::S3Request;
use s3s::dto::{
    AccessControlPolicy, GetBucketAclInput, GetBucketAclOutput, GetObjectAclInput, GetObjectAclOutput, Grant, Grantee,
    Permission, PutBucketAclInput, PutObjectAclInput, Type,
};

use super::output::owner;
use crate::failure::{Result, refuse};
use crate::request::payload::Declared;
use crate::store::bucket::OpenBucket;
use crate::store::key::Key;
use crate::store::object::{find, retry_contended};
use crate::store::permissions::owns;

fn private(uid: u32) -> Option<Vec<Grant>> {
    let (user, type_) = (owner(uid), Type::from_static(Type::CANONICAL_USER));
    let grantee = Grantee { id: user.id, display_name: user.display_name, type_, email_address: None, uri: None };
    Some(vec![Grant { grantee: Some(grantee), permission: Some(Permission::from_static(Permission::FULL_CONTROL)) }])
}

/// Checks that the owner asks for the private ACL. Other values of `x-amz-acl` have already been refused.
fn require_private(
    bucket: &OpenBucket,
    inode: &Attributes,
    is_canned: bool,
    policy: Option<&AccessControlPolicy>,
) -> Result<()> {
    if !owns(&bucket.files.user, inode) {
        refuse!(AccessDenied, "Only user {}, who is the owner, may set the ACL.", inode.uid);
    }
    let id = owner(inode.uid).id;
    let is_private = |policy: &AccessControlPolicy| {
        policy.owner.as_ref().is_none_or(|named| named.id == id)
            && matches!(policy.grants.as_deref(), Some([Grant { grantee: Some(grantee), permission: Some(permission) }])
                if grantee.id == id && permission.as_str() == Permission::FULL_CONTROL)
    };
    if !policy.map_or(is_canned, is_private) {
        refuse!(
            NotImplemented,
            "Only the ACL `private` is supported. Share files with chmod or setfacl, or presign URLs."
        );
    }
    Ok(())
}

async fn attributes(bucket: &OpenBucket, key: &str) -> Result<Attributes> {
    let key = Key::of_object(key)?;
    Ok(retry_contended(|| find(bucket, &key)).await?.attributes)
}

pub(super) async fn get_bucket_acl(_: S3Request<GetBucketAclInput>, bucket: &OpenBucket) -> Result<GetBucketAclOutput> {
    Ok(GetBucketAclOutput { grants: private(bucket.root.uid), owner: Some(owner(bucket.root.uid)) })
}

pub(super) async fn put_bucket_acl(request: S3Request<PutBucketAclInput>, bucket: &OpenBucket) -> Result<()> {
    Declared::of(&request)?.verify_document(&request)?;
    require_private(bucket, &bucket.root, request.input.acl.is_some(), request.input.access_control_policy.as_ref())
}

pub(super) async fn get_object_acl(
    request: S3Request<GetObjectAclInput>,
    bucket: &OpenBucket,
) -> Result<GetObjectAclOutput> {
    let uid = attributes(&bucket.with_snapshots(), &request.input.key).await?.uid;
    Ok(GetObjectAclOutput { grants: private(uid), owner: Some(owner(uid)), ..Default::default() })
}

pub(super) async fn put_object_acl(request: S3Request<PutObjectAclInput>, bucket: &OpenBucket) -> Result<()> {
    Declared::of(&request)?.verify_document(&request)?;
    let object = attributes(bucket, &request.input.key).await?;
    require_private(bucket, &object, request.input.acl.is_some(), request.input.access_control_policy.as_ref())
}
