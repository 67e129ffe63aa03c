//! The limits of the S3 calls. `docs/s3-compatibility.md` lists them for users. Where Amazon S3 has a limit, the
//! gateway has the same one.

use std::time::Duration;

/// The length of the longest key, in bytes.
pub const KEY_BYTES: usize = 1024;
/// The size of the largest body of PutObject and UploadPart, in bytes.
pub const BODY_BYTES: u64 = 5 << 30;
/// The size of the largest XML body, in bytes. It suffices for 10,000 parts with SHA-256 checksums.
pub const DOCUMENT_BYTES: usize = 2 << 20;
/// The size of the largest signed chunk of an `aws-chunked` body, in bytes. A chunk stays in memory until its signature
/// has been verified. Unsigned chunks have no limit.
pub const SIGNED_CHUNK_BYTES: u64 = 2 << 20;
/// The most bytes in a form besides the data of its file.
pub const FORM_BYTES: usize = 64 << 10;
/// The highest part number.
pub const PARTS: u32 = 10_000;
/// The size of the smallest part that is not the last part, in bytes.
pub const PART_MIN_BYTES: u64 = 5 << 20;
/// The most entries in one page of a listing, and the most keys in one DeleteObjects request.
pub const PAGE_ENTRIES: usize = 1000;
/// The most bytes in the names and values of an object's user metadata.
pub const METADATA_BYTES: usize = 2 << 10;
/// The most bytes in all headers that are stored with an object.
pub const STORED_HEADER_BYTES: usize = 8 << 10;
/// The most tags of an object.
pub const OBJECT_TAGS: usize = 10;
/// The most tags of a bucket.
pub const BUCKET_TAGS: usize = 50;
/// The length of the longest key of a tag, in characters.
pub const TAG_KEY_CHARACTERS: usize = 128;
/// The length of the longest value of a tag, in characters.
pub const TAG_VALUE_CHARACTERS: usize = 256;
/// The most CORS rules of a bucket.
pub const CORS_RULES: usize = 100;
/// How long a presigned URL may be valid.
pub const PRESIGNED_VALIDITY: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// How far the time of a signature may differ from the gateway's clock.
pub const CLOCK_SKEW: Duration = Duration::from_secs(15 * 60);
/// How long a multipart upload may go without a new part before it is removed.
pub const UPLOAD_IDLE: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// How often a call starts again because another client has changed the same names.
pub(crate) const ATTEMPTS: usize = 32;
/// How many calls to the cluster one request makes concurrently.
pub(crate) const CALLS_AT_ONCE: usize = 16;
/// The size of the pieces in which data is read, hashed and written, in bytes.
pub(crate) const PIECE_BYTES: usize = 1 << 20;
/// How many pieces of a download are being read or are waiting to be sent.
pub(crate) const PIECES_AT_ONCE: usize = 3;
/// How many early reads all downloads together run at once. A read can take a thread and three buffers.
pub(crate) const EARLY_READS: usize = 16;
