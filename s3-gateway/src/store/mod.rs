//! Maps buckets, objects and multipart uploads to directories and files. `docs/design/s3.md` explains the mapping.

pub(crate) mod binding;
pub(crate) mod bucket;
pub(crate) mod conditions;
pub(crate) mod files;
pub(crate) mod key;
pub(crate) mod label;
mod layout;
pub(crate) mod metadata;
pub(crate) mod object;
pub(crate) mod part_table;
pub(crate) mod permissions;
mod protection;
pub(crate) mod publish;
pub(crate) mod remove;
mod snapshots;
pub(crate) mod sources;
pub(crate) mod staging;
pub(crate) mod upload;
mod upload_places;
pub(crate) mod uploads;
