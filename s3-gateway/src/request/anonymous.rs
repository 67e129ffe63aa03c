//! Admits requests without a signature, if they only read what an administrator has opened to everybody.

use std::sync::Arc;

use cairn_proto::protocol::catalog::AnonymousReads;
use cairn_proto::protocol::snapshots::SNAPSHOTS_DIRECTORY;
use hyper::{Response, StatusCode};
use s3s::access::S3AccessContext;
use s3s::path::S3Path;
use s3s::{Body, S3Error, s3_error};

use super::signature::Parameters;
use crate::accounts::{AccessKey, Catalog};
use crate::failure::{Result, refuse};
use crate::store::key::UPLOADS_DIRECTORY;

/// The names under which a bucket has snapshots and unfinished uploads.
const HIDDEN: [&str; 2] = [SNAPSHOTS_DIRECTORY, UPLOADS_DIRECTORY];

/// What a request wants to read.
#[derive(Clone, Copy, Debug)]
enum Wanted<'a> {
    /// The object with this key.
    Object(&'a str),
    /// The keys with this prefix.
    Listing(&'a str),
    /// The existence and the region of the bucket.
    Bucket,
}

impl Wanted<'_> {
    fn is_allowed_by(self, reads: &AnonymousReads) -> bool {
        let is_open = |text: &str| {
            reads.prefixes.iter().any(|prefix| text.starts_with(prefix.as_str()))
                && !text.split('/').any(|name| HIDDEN.contains(&name))
        };
        match self {
            Self::Object(key) => is_open(key),
            Self::Listing(prefix) => reads.may_list && is_open(prefix),
            Self::Bucket => true,
        }
    }
}

/// Every refusal has this message, so that it does not tell which buckets exist.
const NOT_SIGNED: &str =
    "The request is not signed. Use an access key or a presigned URL, or see `cairnctl s3 bucket allow-anonymous`.";

fn not_signed() -> S3Error {
    s3_error!(AccessDenied, "{NOT_SIGNED}")
}

/// Moves the message of a refusal or a failure into the log, because it may name servers, certificates and users.
pub(super) fn conceal(response: &mut Response<Body>) {
    let status = response.status();
    let plain = match status {
        StatusCode::FORBIDDEN => NOT_SIGNED,
        StatusCode::INTERNAL_SERVER_ERROR | StatusCode::SERVICE_UNAVAILABLE => "The request has failed. Try again.",
        _ => return,
    };
    let Some(document) = response.body().bytes() else { return };
    let document = String::from_utf8_lossy(&document);
    if let Some((start, rest)) = document.split_once("<Message>")
        && let Some((reason, end)) = rest.split_once("</Message>")
    {
        // The other failures are logged where they arise. Anybody can cause a refusal, so it must not fill the log.
        tracing::debug!(%status, ?reason, "an anonymous request was not served");
        *response.body_mut() = format!("{start}<Message>{plain}</Message>{end}").into();
    }
}

/// Returns the user as whom a request without a signature runs.
pub(super) async fn admit(catalog: &dyn Catalog, context: &mut S3AccessContext<'_>) -> Result<Arc<AccessKey>> {
    let Parameters(parameters) = context.extensions_mut().get::<Parameters>().cloned().unwrap_or_default();
    let (name, wanted) = match (context.s3_op().name(), context.s3_path()) {
        ("GetObject" | "HeadObject", S3Path::Object { bucket, key }) => (bucket, Wanted::Object(key)),
        ("ListObjects" | "ListObjectsV2" | "ListObjectVersions", S3Path::Bucket { bucket }) => {
            (bucket, Wanted::Listing(parameters.get("prefix").map_or("", String::as_str)))
        }
        ("HeadBucket" | "GetBucketLocation", S3Path::Bucket { bucket }) => (bucket, Wanted::Bucket),
        _ => return Err(not_signed().into()),
    };
    // The bucket may have been opened a moment ago.
    for fresh in [false, true] {
        let Some(bucket) = catalog.bucket(name, fresh).await? else { continue };
        let settings = catalog.settings(&bucket).await?;
        let Some(reads) = settings.anonymous.as_ref().filter(|reads| wanted.is_allowed_by(reads)) else { continue };
        // Otherwise anybody could make a link that presents an object as a web page or under another name.
        if let Some(name) = parameters.keys().find(|name| name.starts_with("response-")) {
            refuse!(InvalidRequest, "The parameter {name} needs a signature. Use a presigned URL.");
        }
        let user = AccessKey::of_user(reads.user.uid, reads.user.gid, reads.user.groups.clone());
        return Ok(Arc::new(AccessKey { folder: bucket.directory, read_only: true, is_anonymous: true, ..user }));
    }
    Err(not_signed().into())
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::catalog::KeyUser;

    use super::*;

    #[test]
    fn only_keys_with_an_open_prefix_and_without_a_hidden_name_are_read() {
        let user = KeyUser { uid: 1, gid: 1, groups: Vec::new(), read_only: true };
        let listed = AnonymousReads { user, prefixes: vec!["a/".into(), "b".into()], may_list: true };
        let unlisted = AnonymousReads { may_list: false, ..listed.clone() };
        let decisions = |text| {
            [(Wanted::Object(text), &unlisted), (Wanted::Listing(text), &listed), (Wanted::Listing(text), &unlisted)]
                .map(|(wanted, reads)| wanted.is_allowed_by(reads))
        };
        for open in ["a/", "a/k", "b", "bc/k", "a/.snapshots2"] {
            assert_eq!(decisions(open), [true, true, false], "{open}");
        }
        for closed in ["", "a", "ab", "c/a/", "a/.snapshots", "a/.snapshots/s/k", "b/.cairn-uploads/"] {
            assert_eq!(decisions(closed), [false; 3], "{closed}");
        }
    }
}
