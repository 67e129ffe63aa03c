//! Implements the operations of S3. Each one is a function that takes the request and the bucket that it names.

mod acl;
mod attributes;
mod buckets;
mod complete;
pub(crate) mod completions;
mod copy;
mod delete;
mod download;
mod etag;
mod get;
mod lifecycle;
mod list;
mod list_uploads;
mod multipart;
mod output;
mod put;
mod settings;

use std::sync::Arc;

use s3s::dto::*;
use s3s::{S3, S3Request, S3Response, S3Result, s3_error};

use crate::accounts::Catalog;
use crate::failure::Result;
use crate::request::withheld::restore;
use crate::request::xml;
use crate::store::bucket::OpenBucket;
use crate::store::files::Files;

/// The operations that `s3s` calls.
pub(crate) struct Operations {
    pub(crate) catalog: Arc<dyn Catalog>,
}

fn files<T>(request: &S3Request<T>) -> Result<Files> {
    Ok(request.extensions.get().cloned().ok_or_else(|| s3_error!(InternalError, "The request was not admitted."))?)
}

/// Implements [`S3`]. The functions in `on_bucket` take the request and its bucket, and return the output. Those in
/// `with_text` do the same, but their output has text that users have chosen, so it needs [`xml::response`]. The output
/// of those in `without_output` is empty. Those in `with_catalog` take the request, the user's files and the catalog,
/// and return the response.
macro_rules! operations {
    (
        on_bucket { $($name:ident($input:ty) -> $output:ty = $function:path;)* }
        with_text { $($text_name:ident($text_input:ty) -> $text_output:ty = $text_function:path;)* }
        without_output { $($plain_name:ident($plain_input:ty) -> $plain_output:ty = $plain_function:path;)* }
        with_catalog { $($other_name:ident($other_input:ty) -> $other_output:ty = $other_function:path;)* }
    ) => {
        #[async_trait::async_trait]
        impl S3 for Operations {
            $(async fn $name(&self, request: S3Request<$input>) -> S3Result<S3Response<$output>> {
                let bucket = OpenBucket::open(&files(&request)?, &*self.catalog, &request.input.bucket).await?;
                Ok(S3Response::new($function(restore(request), &bucket).await?))
            })*

            $(async fn $text_name(&self, request: S3Request<$text_input>) -> S3Result<S3Response<$text_output>> {
                let bucket = OpenBucket::open(&files(&request)?, &*self.catalog, &request.input.bucket).await?;
                Ok(xml::response(&$text_function(restore(request), &bucket).await?)?)
            })*

            $(async fn $plain_name(&self, request: S3Request<$plain_input>) -> S3Result<S3Response<$plain_output>> {
                let bucket = OpenBucket::open(&files(&request)?, &*self.catalog, &request.input.bucket).await?;
                $plain_function(restore(request), &bucket).await?;
                Ok(S3Response::new(Default::default()))
            })*

            $(async fn $other_name(&self, request: S3Request<$other_input>) -> S3Result<S3Response<$other_output>> {
                let files = files(&request)?;
                Ok($other_function(restore(request), &files, &*self.catalog).await?)
            })*
        }
    };
}

operations! {
    on_bucket {
        put_object(PutObjectInput) -> PutObjectOutput = put::put_object;
        get_object_attributes(GetObjectAttributesInput) -> GetObjectAttributesOutput = attributes::get;
        upload_part(UploadPartInput) -> UploadPartOutput = multipart::upload_part;
        head_bucket(HeadBucketInput) -> HeadBucketOutput = buckets::head_bucket;
        delete_bucket(DeleteBucketInput) -> DeleteBucketOutput = buckets::delete_bucket;
        get_bucket_location(GetBucketLocationInput) -> GetBucketLocationOutput = buckets::get_location;
        get_bucket_versioning(GetBucketVersioningInput) -> GetBucketVersioningOutput = buckets::get_versioning;
        get_bucket_acl(GetBucketAclInput) -> GetBucketAclOutput = acl::get_bucket_acl;
        get_object_acl(GetObjectAclInput) -> GetObjectAclOutput = acl::get_object_acl;
    }
    with_text {
        delete_objects(DeleteObjectsInput) -> DeleteObjectsOutput = delete::delete_objects;
        list_objects(ListObjectsInput) -> ListObjectsOutput = list::list_objects;
        list_objects_v2(ListObjectsV2Input) -> ListObjectsV2Output = list::list_objects_v2;
        list_object_versions(ListObjectVersionsInput) -> ListObjectVersionsOutput = list::list_object_versions;
        list_parts(ListPartsInput) -> ListPartsOutput = multipart::list_parts;
        list_multipart_uploads(ListMultipartUploadsInput) -> ListMultipartUploadsOutput = list_uploads::list_uploads;
        get_bucket_cors(GetBucketCorsInput) -> GetBucketCorsOutput = settings::get_cors;
        get_bucket_tagging(GetBucketTaggingInput) -> GetBucketTaggingOutput = settings::get_bucket_tags;
        get_object_tagging(GetObjectTaggingInput) -> GetObjectTaggingOutput = settings::get_object_tags;
        list_object_annotations(ListObjectAnnotationsInput) -> ListObjectAnnotationsOutput = settings::list_annotations;
    }
    without_output {
        put_bucket_cors(PutBucketCorsInput) -> PutBucketCorsOutput = settings::put_cors;
        delete_bucket_cors(DeleteBucketCorsInput) -> DeleteBucketCorsOutput = settings::delete_cors;
        put_bucket_tagging(PutBucketTaggingInput) -> PutBucketTaggingOutput = settings::put_bucket_tags;
        delete_bucket_tagging(DeleteBucketTaggingInput) -> DeleteBucketTaggingOutput = settings::delete_bucket_tags;
        put_object_tagging(PutObjectTaggingInput) -> PutObjectTaggingOutput = settings::put_object_tags;
        delete_object_tagging(DeleteObjectTaggingInput) -> DeleteObjectTaggingOutput = settings::delete_object_tags;
        put_bucket_acl(PutBucketAclInput) -> PutBucketAclOutput = acl::put_bucket_acl;
        put_object_acl(PutObjectAclInput) -> PutObjectAclOutput = acl::put_object_acl;
        delete_object(DeleteObjectInput) -> DeleteObjectOutput = delete::delete_object;
        abort_multipart_upload(AbortMultipartUploadInput) -> AbortMultipartUploadOutput = multipart::abort;
    }
    with_catalog {
        get_object(GetObjectInput) -> GetObjectOutput = get::get_object;
        head_object(HeadObjectInput) -> HeadObjectOutput = get::head_object;
        copy_object(CopyObjectInput) -> CopyObjectOutput = copy::copy_object;
        upload_part_copy(UploadPartCopyInput) -> UploadPartCopyOutput = copy::upload_part_copy;
        create_multipart_upload(CreateMultipartUploadInput) -> CreateMultipartUploadOutput = multipart::create;
        complete_multipart_upload(CompleteMultipartUploadInput) -> CompleteMultipartUploadOutput = complete::complete;
        create_bucket(CreateBucketInput) -> CreateBucketOutput = buckets::create_bucket;
        list_buckets(ListBucketsInput) -> ListBucketsOutput = buckets::list_buckets;
        get_bucket_lifecycle_configuration(GetBucketLifecycleConfigurationInput)
            -> GetBucketLifecycleConfigurationOutput = lifecycle::get;
        put_bucket_lifecycle_configuration(PutBucketLifecycleConfigurationInput)
            -> PutBucketLifecycleConfigurationOutput = lifecycle::put;
        delete_bucket_lifecycle(DeleteBucketLifecycleInput) -> DeleteBucketLifecycleOutput = lifecycle::delete;
    }
}
