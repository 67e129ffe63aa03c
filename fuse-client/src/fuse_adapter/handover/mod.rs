//! Passes a mount from one client process to the next, either as planned or after a crash. The kernel's connection
//! stays open throughout, so applications keep their open files. See `docs/design/handover.md`.

pub(super) mod adoption;
mod control;
pub(super) mod in_flight;
mod memory_files;
pub(super) mod pause;
mod predecessor;
mod socket;
mod steps;
mod successor;
mod transferable;

pub use self::control::{Control, Order};
pub use self::memory_files::{OtherProtocol, check_protocol};
pub use self::socket::check_is_free;
pub use self::successor::{TakeOverError, has_changes, save_changes, take_over};
pub use self::transferable::{Transferable, mount_transferable};
