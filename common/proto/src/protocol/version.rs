//! The name of the protocol. A program speaks exactly one, and refuses every peer that speaks another.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The protocol that this program speaks. `docs/formats.md` says when it changes.
pub const PROTOCOL: Protocol = Protocol(7);
/// The release of this program.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// A protocol, which is displayed as its name. It has the number of the release that introduces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Protocol(pub u8);

impl Protocol {
    /// Returns the protocol that has this name, if there is one.
    pub fn from_name(name: &[u8]) -> Option<Self> {
        str::from_utf8(name).ok()?.strip_prefix("cairn/")?.parse().ok().map(Self)
    }

    /// Returns the first release that speaks this protocol.
    pub fn release(self) -> String {
        format!("0.{}.0", self.0)
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cairn/{}", self.0)
    }
}
