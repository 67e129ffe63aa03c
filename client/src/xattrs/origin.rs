//! The read-only extended attribute through which a mount tells `cairnctl` what it shows. The kernel checks no
//! permission for the `system.` namespace, and no release lets a user store an attribute there.

use std::fmt;

use cairn_proto::ids::{ClusterId, InodeId};

/// The name of the attribute.
pub const XATTR: &str = "system.cairn.origin";

/// The directory that a client sees as its root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The cluster.
    pub cluster: ClusterId,
    /// The mounted directory. [`InodeId::ROOT`] stands for the granted directory.
    pub root: InodeId,
    /// The name in the client's certificate, if its grant covers only a subdirectory.
    pub confined: Option<String>,
}

impl Origin {
    /// Parses the attribute's value. A later release may append words.
    pub fn parse(value: &[u8]) -> Option<Self> {
        let mut words = std::str::from_utf8(value).ok()?.split(' ');
        let (cluster, root) = (words.next()?.parse().ok()?, InodeId(words.next()?.parse().ok()?));
        Some(Self { cluster, root, confined: Some(words.next()?).filter(|name| *name != "/").map(str::to_owned) })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.cluster, self.root.0, self.confined.as_deref().unwrap_or("/"))
    }
}
