//! Local creates and removals in delegated directories that are large or have a default ACL.

mod inherited_acls;
mod large_directories;
