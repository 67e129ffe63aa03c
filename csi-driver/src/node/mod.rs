//! The role `node`, which serves the kubelet. It never makes a call on a mounted volume, because such a call would wait
//! while the volume has no mount process.

mod publish;
mod role;
mod stage;
mod state;
mod statistics;
mod target;

pub(crate) use role::run;
