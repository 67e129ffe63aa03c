//! The position of a session in its operation log, as the journal records it.

/// A batch that may have reached the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SentBatch {
    /// The number of the batch's last operation.
    pub(crate) up_to: u64,
    pub(crate) slot: u16,
    pub(crate) sequence: u64,
}

/// The position of a session in its operation log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The operations up to this number are stored.
    pub(super) stored: u64,
    pub(super) sent: Option<SentBatch>,
}
