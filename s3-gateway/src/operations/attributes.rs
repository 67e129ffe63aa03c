//! Implements GetObjectAttributes.

use s3s::S3Request;
use s3s::dto::{
    GetObjectAttributesInput, GetObjectAttributesOutput, GetObjectAttributesParts, ObjectPart, StorageClass,
};

use super::output::page_size;
use crate::checksum::{Checksum, with_checksum};
use crate::failure::{Result, refuse};
use crate::store::bucket::OpenBucket;
use crate::store::key::Key;
use crate::store::object::{describe, retry_contended};
use crate::store::part_table::{self, PartEntry};

pub(super) async fn get(
    request: S3Request<GetObjectAttributesInput>,
    bucket: &OpenBucket,
) -> Result<GetObjectAttributesOutput> {
    let (input, key) = (&request.input, Key::of_object(&request.input.key)?);
    let bucket = &bucket.with_snapshots();
    retry_contended(|| async {
        let (object, _) = describe(bucket, &key).await?;
        let mut output =
            GetObjectAttributesOutput { last_modified: Some(object.modified().into()), ..Default::default() };
        for wanted in input.object_attributes.iter().flat_map(|names| names.as_str().split(',')).map(str::trim) {
            match wanted {
                "ETag" => output.e_tag = object.label.e_tag(),
                "ObjectSize" => output.object_size = Some(object.size() as i64),
                "StorageClass" => output.storage_class = Some(StorageClass::from_static(StorageClass::STANDARD)),
                "Checksum" => output.checksum = object.label.checksum.as_ref().map(|sum| Checksum::to_dto(Some(sum))),
                "ObjectParts" => {
                    let parts = part_table::read(&bucket.files, &object).await?;
                    output.object_parts = parts.map(|parts| page_of(&parts, input)).transpose()?;
                }
                _ => refuse!(
                    InvalidArgument,
                    "There is no attribute {wanted}. Use ETag, ObjectSize, StorageClass, Checksum or ObjectParts."
                ),
            }
        }
        Ok(output)
    })
    .await
}

fn page_of(parts: &[PartEntry], input: &GetObjectAttributesInput) -> Result<GetObjectAttributesParts> {
    let (limit, after) = (page_size(input.max_parts)?, input.part_number_marker.unwrap_or(0).max(0));
    let page = parts.iter().zip(1..).skip(after as usize).take(limit).map(|(part, number)| {
        with_checksum!(part.checksum.as_ref(), ObjectPart { part_number: Some(number), size: Some(part.size as i64) })
    });
    let page: Vec<ObjectPart> = page.collect();
    Ok(GetObjectAttributesParts {
        is_truncated: Some(after as usize + page.len() < parts.len()),
        max_parts: Some(limit as i32),
        next_part_number_marker: page.last().and_then(|part| part.part_number),
        part_number_marker: Some(after),
        parts: Some(page),
        total_parts_count: Some(parts.len() as i32),
    })
}
