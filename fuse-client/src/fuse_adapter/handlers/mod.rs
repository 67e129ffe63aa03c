//! Handles the requests about live files and directories.

pub(super) mod attributes;
mod data;
pub(super) mod flags;
pub(super) mod listing;
pub(super) mod listing_reply;
pub(super) mod making;
mod moved_files;
pub(super) mod renames;
pub(super) mod requests;
mod setting;
pub(super) mod space;
mod writing;
