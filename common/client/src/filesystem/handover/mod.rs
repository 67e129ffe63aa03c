//! Passes a `Filesystem` to another process (`docs/design/handover-session.md`). `suspension` settles and saves the
//! state of the old process, and `resumption` continues the session in the new process. `inventory` lists the open
//! files for both a record and a journal.

pub(super) mod inventory;
pub(super) mod resumption;
pub(super) mod suspension;
