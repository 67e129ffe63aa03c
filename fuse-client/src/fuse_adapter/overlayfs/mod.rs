//! Supports the use of a mount as a layer of overlayfs.

pub(super) mod copy_up;
pub(super) mod overlays;
