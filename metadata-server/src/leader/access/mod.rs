//! Access control: the access list, the records of keys, the enforcement of revocations, and the audit log.

pub(crate) mod access_lists;
pub(crate) mod audit_trail;
pub(crate) mod cache;
pub(crate) mod enforcement;
pub(crate) mod joining_authority;
pub(crate) mod key_changes;
pub(crate) mod key_records;
pub(crate) mod list_cache;
pub(crate) mod list_edits;
pub(crate) mod locations;
pub(crate) mod offers;
pub(crate) mod suspension;
pub(crate) mod update_queue;
