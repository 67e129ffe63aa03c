//! Local creates and removals in delegated directories that are large, have a default ACL, or are watched.

mod inherited_acls;
mod large_directories;
mod looks;
