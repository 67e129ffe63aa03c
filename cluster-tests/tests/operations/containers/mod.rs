//! What container runtimes need: overlayfs and ID-mapped mounts.

pub(crate) mod id_maps;
mod overlays;
