//! The role `node`, which serves the kubelet. It never depends on a call on a mounted volume, because such a call waits
//! while the volume has no mount process.

mod publish;
mod role;
mod stage;
mod state;
mod statistics;
mod target;
mod unstage;

pub(crate) use role::run;
