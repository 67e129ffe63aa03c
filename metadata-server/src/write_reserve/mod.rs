//! The write reserve is space that is set aside on every disk. It is for writes that a client has acknowledged to an
//! application but not yet committed. [`Reserves`] computes the usable size of the reserve, and [`ledger`] divides that
//! space among the sessions. [`Headroom`] does the same for the disks of the metadata servers. The module is pure and has
//! no clock or tasks. The service passes in the reports and sends the responses.

mod budget;
mod headroom;
mod ledger;
#[cfg(test)]
mod tests;

pub use budget::{DiskReserve, Reserves};
pub use headroom::{Headroom, Level, VoterDisk};
pub use ledger::{Ledger, Totals};
