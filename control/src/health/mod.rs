//! The commands that check a cluster and start its repair.

pub(crate) mod fsck;
pub(crate) mod repair;
pub(crate) mod status;
pub(crate) mod workers;
