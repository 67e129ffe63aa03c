//! Passes a `Filesystem` to another process (`docs/design/handover-session.md`). `suspension` settles and saves the
//! state of the old process, and `resumption` continues the session in the new process. `inventory` lists the open
//! files for both a record and a journal. After a crash or the loss of a session, `replay` stores the buffered changes,
//! and `holdings` restores the registrations and locks.

pub(super) mod holdings;
pub(super) mod inventory;
pub(super) mod lost_locks;
pub(super) mod replay;
pub(super) mod resumption;
pub(super) mod suspension;
