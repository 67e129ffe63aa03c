//! Communicates with the metadata leader: registers the server, sends heartbeats, fetches the partition table, and
//! receives repair tasks. This module makes no placement decisions.

mod disk_state;
pub(crate) mod format_request;
pub mod leader;
pub mod reporter;
pub mod table_keeper;

pub use leader::MetadataLeader;
pub use reporter::{Introduction, Reporter};
pub use table_keeper::TableKeeper;
