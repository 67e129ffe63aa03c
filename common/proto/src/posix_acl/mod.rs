//! Access control lists (ACLs) of POSIX 1003.1e draft 17, as Linux implements them (acl(5)). This module defines the
//! lists, their encoding as extended attributes, and their relation to the permission bits of the file mode. It
//! contains only pure functions and checks no permissions. The kernel of each client machine enforces ACLs for its
//! users.

mod acl;
mod entry;
mod error;
mod kind;
#[cfg(test)]
mod tests;

pub use acl::PosixAcl;
pub use entry::{AclEntry, AclTag};
pub use error::AclError;
pub use kind::AclKind;
