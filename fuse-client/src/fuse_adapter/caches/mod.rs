//! Decides what the kernel may cache, tracks what it has cached, and invalidates that.

pub(super) mod attribute_changes;
pub(super) mod cache_ttls;
pub(super) mod directory_dentries;
pub(super) mod found_names;
pub(super) mod kernel;
pub(super) mod late_lookups;
pub(super) mod lock_waiters;
pub(super) mod moved_directories;
pub(super) mod name_ttls;
pub mod notifier;
pub(super) mod overdue_pages;
pub(super) mod own_lookup;
pub(super) mod recent_replies;
pub(super) mod sizes;
mod unseen_names;
