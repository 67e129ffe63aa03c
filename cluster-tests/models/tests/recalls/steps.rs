//! The steps of the model of recalls.

use super::Without;
use super::state::{Call, CallPhase, Cluster, FILES, Operation, Recall, RecallPhase};

/// A step. Calls, recalls and clients are identified by their position in the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    SendCall(usize),
    ServeCall(usize),
    /// An fsync or a background flush moves a file's data to a client's operation log.
    Flush {
        client: usize,
        file: usize,
    },
    SendCommit(usize),
    ApplyCommit(usize),
    DeliverRecall(usize),
    KernelFinishes(usize),
    StopWaitingForKernel(usize),
    SendRelease(usize),
    ApplyRelease(usize),
    Acknowledge(usize),
}

/// Lists the steps of applications and kernels, which may never happen.
pub(super) fn optional(cluster: &Cluster, steps: &mut Vec<Step>) {
    for (at, call) in cluster.calls.iter().enumerate() {
        if call.phase == CallPhase::NotStarted && cluster.has_free_slot(call.client) {
            steps.push(Step::SendCall(at));
        }
    }
    for (client, state) in cluster.clients.iter().enumerate() {
        steps.extend((0..FILES).filter(|file| state.is_dirty[*file]).map(|file| Step::Flush { client, file }));
    }
    for (at, recall) in cluster.recalls.iter().enumerate() {
        steps.extend((recall.phase == RecallPhase::Invalidating).then_some(Step::KernelFinishes(at)));
    }
}

/// Lists the steps that healthy clients and the leader take sooner or later.
pub(super) fn certain(without: Without, cluster: &Cluster, steps: &mut Vec<Step>) {
    for (at, call) in cluster.calls.iter().enumerate() {
        let is_woken = || cluster.outstanding(call.file).all(|recall| recall.cause != call.operation);
        steps.extend(match call.phase {
            CallPhase::Sent => Some(Step::ServeCall(at)),
            CallPhase::Blocked => is_woken().then_some(Step::ServeCall(at)),
            CallPhase::Busy => (is_woken() && cluster.has_free_slot(call.client)).then_some(Step::SendCall(at)),
            CallPhase::NotStarted | CallPhase::Done => None,
        });
    }
    for (number, client) in cluster.clients.iter().enumerate() {
        let Some(file) = client.log.first() else { continue };
        // Like every mutation, a commit waits for the other clients' outstanding recalls of its file.
        let is_ready = cluster.outstanding(*file).all(|recall| recall.client == number);
        if client.is_committing {
            steps.push(Step::ApplyCommit(number));
        } else if is_ready && cluster.has_free_slot(number) {
            steps.push(Step::SendCommit(number));
        }
    }
    for (at, recall) in cluster.recalls.iter().enumerate() {
        let client = &cluster.clients[recall.client];
        steps.extend(match recall.phase {
            RecallPhase::Undelivered => {
                let is_unknown = recall.is_outstanding && !client.knows_lease[recall.file];
                let is_ignored = without == Without::ReleaseWithoutRecord && is_unknown;
                (!is_ignored).then_some(Step::DeliverRecall(at))
            }
            RecallPhase::Invalidating => (without != Without::KernelTimeout).then_some(Step::StopWaitingForKernel(at)),
            RecallPhase::Flushing => {
                (client.log.is_empty() && cluster.has_free_slot(recall.client)).then_some(Step::SendRelease(at))
            }
            RecallPhase::Releasing => Some(Step::ApplyRelease(at)),
            RecallPhase::Released => Some(Step::Acknowledge(at)),
        });
    }
}

pub(super) fn take(without: Without, cluster: &mut Cluster, step: Step) {
    match step {
        Step::SendCall(at) => cluster.calls[at].phase = CallPhase::Sent,
        Step::ServeCall(at) => cluster.calls[at].phase = serve(without, cluster, cluster.calls[at]),
        Step::Flush { client, file } => cluster.clients[client].flush(file),
        Step::SendCommit(client) => cluster.clients[client].is_committing = true,
        Step::ApplyCommit(client) => {
            cluster.clients[client].log.remove(0);
            cluster.clients[client].is_committing = false;
        }
        Step::DeliverRecall(at) => cluster.recalls[at].phase = RecallPhase::Invalidating,
        Step::KernelFinishes(at) | Step::StopWaitingForKernel(at) => {
            let Recall { client, file, .. } = cluster.recalls[at];
            cluster.clients[client].flush(file);
            cluster.clients[client].knows_lease[file] = false;
            cluster.recalls[at].phase = RecallPhase::Flushing;
        }
        Step::SendRelease(at) => cluster.recalls[at].phase = RecallPhase::Releasing,
        Step::ApplyRelease(at) => {
            let Recall { client, file, .. } = cluster.recalls[at];
            cluster.recalls[at].phase = RecallPhase::Released;
            // A release names no grant, so it ends whichever lease its sender has on the file.
            let has_ended = cluster.holders[file].take_if(|holder| *holder == client).is_some();
            if has_ended && without != Without::CompletionByRelease {
                let of_lease = cluster.recalls.iter_mut().filter(|it| (it.client, it.file) == (client, file));
                of_lease.for_each(|recall| recall.is_outstanding = false);
            }
        }
        Step::Acknowledge(at) => _ = cluster.recalls.remove(at),
    }
    cluster.recalls.sort_unstable();
}

/// Lets the leader process a call, and returns the call's next phase.
fn serve(without: Without, cluster: &mut Cluster, Call { client, operation, file, .. }: Call) -> CallPhase {
    if let Some(holder) = cluster.holders[file].filter(|holder| *holder != client) {
        if !cluster.outstanding(file).any(|recall| (recall.client, recall.cause) == (holder, operation)) {
            let phase = RecallPhase::Undelivered;
            cluster.recalls.push(Recall { client: holder, file, cause: operation, phase, is_outstanding: true });
        }
        return if without == Without::BusyResponse { CallPhase::Blocked } else { CallPhase::Busy };
    }
    if operation == Operation::Write {
        cluster.holders[file] = Some(client);
        // A client that ignores the lease commits the write directly, which involves no other client.
        if !cluster.is_releasing(client, file) {
            let client = &mut cluster.clients[client];
            (client.knows_lease[file], client.is_dirty[file]) = (true, true);
        }
    }
    CallPhase::Done
}
