//! The keys that a scan has yet to visit, together with its direction.

/// The keys of `[from, to)`. A boundary is a position between keys: the boundary `b` lies just below the key `b`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScanRange {
    /// The inclusive lower bound.
    pub from: Vec<u8>,
    /// The exclusive upper bound.
    pub to: Vec<u8>,
    /// Whether the scan starts at `to` and descends.
    pub reverse: bool,
}

impl ScanRange {
    /// Creates the range of a new scan.
    pub fn new(from: &[u8], to: &[u8], reverse: bool) -> Self {
        Self { from: from.to_vec(), to: to.to_vec(), reverse }
    }

    /// Returns whether no key lies in the range.
    pub fn is_empty(&self) -> bool {
        self.from >= self.to
    }

    /// Returns the part that the scan visits before it reaches a boundary.
    pub fn until(&self, boundary: &[u8]) -> Self {
        match self.reverse {
            false => Self::new(&self.from, boundary.min(&self.to), false),
            true => Self::new(boundary.max(&self.from), &self.to, true),
        }
    }

    /// Returns the part that the scan visits after it has reached a boundary.
    pub fn beyond(&self, boundary: &[u8]) -> Self {
        match self.reverse {
            false => Self::new(boundary.max(&self.from), &self.to, false),
            true => Self::new(&self.from, boundary.min(&self.to), true),
        }
    }

    /// Returns the part that the scan visits before a key.
    pub fn before_key(&self, key: &[u8]) -> Self {
        if self.reverse { self.until(&successor(key)) } else { self.until(key) }
    }

    /// Returns the part that the scan visits up to and including a key.
    pub fn through_key(&self, key: &[u8]) -> Self {
        if self.reverse { self.until(key) } else { self.until(&successor(key)) }
    }

    /// Returns the part that the scan visits after a key.
    pub fn after_key(&self, key: &[u8]) -> Self {
        if self.reverse { self.beyond(key) } else { self.beyond(&successor(key)) }
    }
}

/// Returns the smallest key that is larger than `key`.
pub fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
