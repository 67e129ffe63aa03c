//! The role `mounts`, which runs one `cairn-mount` process for each staged volume.

mod launcher;
mod role;
mod supervisor;

pub(crate) use launcher::Launcher;
pub(crate) use role::run;
