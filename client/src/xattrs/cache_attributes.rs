//! The virtual extended attributes through which `cairnctl cache` talks to the client of a mount. Their values are
//! JSON. The two programs may be of different releases, so fields can be added but not renamed or removed.

use rustix::io::Errno;
use serde::{Deserialize, Serialize};

/// The beginning of the names of all these attributes.
pub const PREFIX: &str = "user.cairn.cache.";
/// The rest of the name whose value is a [`CacheStatus`](crate::disk_cache::CacheStatus). Every file and directory has
/// this attribute.
pub const STATE: &str = "state";
/// With an offset behind it, the rest of the name that stores a part of a file in the cache. The value is a [`Part`].
pub const WARM: &str = "warm.";
/// With an offset behind it, the rest of the name that examines a part of a file. The value is a [`Part`].
pub const SHARE: &str = "share.";

/// The size of a buffer that suffices for a [`Part`].
pub const PART_BYTES: usize = 128;
/// The size of a buffer that suffices for the value of [`STATE`].
pub const STATE_BYTES: usize = 65_536;

/// The error if the client has no disk cache.
pub const NO_CACHE: Errno = Errno::NODEV;
/// The error if a part does not fit into the cache.
pub const DOES_NOT_FIT: Errno = Errno::NOSPC;
/// The error if the cache's disk fails. The value of [`STATE`] has the reason.
pub const DISK_FAILING: Errno = Errno::NOMEDIUM;

/// The result for the part of a file that begins at the requested offset. Holes and inline data are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// The offset for the next request, or `None` at the end of the file. It equals the requested offset if the client
    /// is still working on this part.
    pub next: Option<u64>,
    /// The bytes of the part that are stored in blocks.
    pub bytes: u64,
    /// How many of those bytes are in the cache now.
    pub cached_bytes: u64,
    /// How many of those bytes this request has fetched.
    pub fetched_bytes: u64,
}
