//! `cairn-csi` over its real sockets, with real servers and mounts. The tests take the place of the kubelet and of the
//! sidecars.

mod caches;
mod controller;
mod copies;
mod deletion;
mod driver;
mod groups;
mod kubelet;
mod lost_mounts;
mod node;
mod rate_limits;
mod registration;
mod restarts;
mod stored_volume;
mod unstaging;
mod upgrades;
mod user_namespaces;
mod writer;

pub(crate) use stored_volume::check_stored_volume;
