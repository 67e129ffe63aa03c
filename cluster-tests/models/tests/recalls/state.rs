//! The state of the leader and the clients in the model of recalls.

pub(super) const FILES: usize = 2;
pub(super) const CLIENTS: usize = 3;
/// The number of request slots of each client. None of them is reserved for releases.
const SLOTS: usize = 1;

/// What an application's call does. The leader sends a separate recall for each kind of operation, as it does for a
/// writer's turn and for a query, so two recalls of one lease can overlap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Operation {
    /// Acquires the exclusive lease and buffers data.
    Write,
    /// Needs the holder's data, but no lease.
    Stat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum CallPhase {
    NotStarted,
    /// The request is on its way and occupies a slot.
    Sent,
    /// The request waits for a recall and keeps its slot.
    Blocked,
    /// The request waits for a recall without a slot, and is sent again afterwards.
    Busy,
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Call {
    pub(super) client: usize,
    pub(super) operation: Operation,
    pub(super) file: usize,
    pub(super) phase: CallPhase,
}

/// The progress of the task that handles a recall.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum RecallPhase {
    Undelivered,
    /// The task waits for the kernel.
    Invalidating,
    /// The task waits until the whole operation log is stored.
    Flushing,
    /// The release is on its way and occupies a slot.
    Releasing,
    /// The leader has applied the release. The client does not know that yet, and has not acknowledged the recall.
    Released,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Recall {
    pub(super) client: usize,
    pub(super) file: usize,
    pub(super) cause: Operation,
    pub(super) phase: RecallPhase,
    /// Whether the leader still waits for this recall.
    pub(super) is_outstanding: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Client {
    /// Whether the client has a record of each lease.
    pub(super) knows_lease: [bool; FILES],
    pub(super) is_dirty: [bool; FILES],
    /// The file of each commit in the operation log, oldest first.
    pub(super) log: Vec<usize>,
    /// Whether the oldest commit is on its way and occupies a slot.
    pub(super) is_committing: bool,
}

impl Client {
    /// Moves a file's buffered data to the end of the operation log.
    pub(super) fn flush(&mut self, file: usize) {
        if std::mem::take(&mut self.is_dirty[file]) {
            self.log.push(file);
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Cluster {
    /// The holder of each lease in the replicated state.
    pub(super) holders: [Option<usize>; FILES],
    pub(super) clients: [Client; CLIENTS],
    pub(super) calls: Vec<Call>,
    /// The unacknowledged recalls, sorted so that equal states compare equal.
    pub(super) recalls: Vec<Recall>,
}

impl Cluster {
    pub(super) fn new(calls: &[(usize, Operation, usize)]) -> Self {
        let mut clients: [Client; CLIENTS] = Default::default();
        for (file, client) in clients.iter_mut().enumerate().take(FILES) {
            (client.knows_lease[file], client.is_dirty[file]) = (true, true);
        }
        let call = |&(client, operation, file)| Call { client, operation, file, phase: CallPhase::NotStarted };
        let calls = calls.iter().map(call).collect();
        Self { holders: std::array::from_fn(Some), clients, calls, recalls: Vec::new() }
    }

    pub(super) fn has_free_slot(&self, client: usize) -> bool {
        let has_slot = |call: &&Call| matches!(call.phase, CallPhase::Sent | CallPhase::Blocked);
        let calls = self.calls.iter().filter(has_slot).filter(|call| call.client == client);
        let releases = self.recalls.iter().filter(|it| it.client == client && it.phase == RecallPhase::Releasing);
        calls.count() + releases.count() + usize::from(self.clients[client].is_committing) < SLOTS
    }

    /// Returns the recalls of a file that the leader still waits for.
    pub(super) fn outstanding(&self, file: usize) -> impl Iterator<Item = &Recall> {
        self.recalls.iter().filter(move |recall| recall.file == file && recall.is_outstanding)
    }

    /// Returns whether a client is handling a recall of a file. It then ignores a new lease on the file, because the
    /// leader may apply the release before or after the grant.
    pub(super) fn is_releasing(&self, client: usize, file: usize) -> bool {
        self.recalls.iter().any(|it| (it.client, it.file) == (client, file) && it.phase != RecallPhase::Undelivered)
    }

    /// Returns whether nothing that has started is unfinished.
    pub(super) fn is_idle(&self) -> bool {
        self.recalls.is_empty()
            && self.calls.iter().all(|call| matches!(call.phase, CallPhase::NotStarted | CallPhase::Done))
            && self.clients.iter().all(|client| client.log.is_empty())
    }

    pub(super) fn buffers_are_leased(&self) -> bool {
        self.clients.iter().enumerate().all(|(number, client)| {
            let has_data = |file: &usize| client.is_dirty[*file] || client.log.contains(file);
            (0..FILES).filter(has_data).all(|file| self.holders[file] == Some(number))
        })
    }
}
