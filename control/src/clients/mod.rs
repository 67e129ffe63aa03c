//! The commands that show what clients hold: sessions, leases and file locks.

pub(crate) mod leases;
pub(crate) mod locks;
