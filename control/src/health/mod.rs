//! The commands that check a cluster and start its repair.

pub(crate) mod df;
pub(crate) mod fsck;
pub(crate) mod repair;
pub(crate) mod status;
pub(crate) mod workers;
