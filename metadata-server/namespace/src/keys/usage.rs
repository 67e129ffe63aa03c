//! The key of the record that says how far extended attributes, link targets and names have been counted.

use super::{Table, VOLUME, key};

pub(crate) fn usage_recount() -> Vec<u8> {
    key(Table::UsageRecount, VOLUME, &[])
}
