//! Recalls of exclusive leases never wait for each other in a circle. The model has two files with one exclusive lease
//! each, and three clients. Every client has an ordered operation log and a single request slot. Its kernel may never
//! finish an invalidation. The leader never expires a client that responds, so no timeout can end a deadlock.
//!
//! The model calls no production code, and leaves out shared leases, whose recalls end when the lease expires.
//!
//! Always:
//! - *recalls can finish*: while a recall or a call is unfinished, a client or the leader can take a step without help
//!   from a kernel or an application. No sequence of steps repeats, because a call waits again only after a new grant,
//!   and each call causes at most one grant. All recalls can therefore finish from every reachable state.
//! - *buffers are leased*: a client has buffered or logged data of a file only while it holds the file's lease.

mod state;
mod steps;

use stateright::{Model, Property};

use crate::check;
use state::{Cluster, Operation};
use steps::Step;

/// The rule that a run disables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Without {
    Nothing,
    /// A release waits for the kernel only for a fixed time.
    KernelTimeout,
    /// Applying a release completes all recalls of the lease, so the next holder's commits do not wait for them.
    CompletionByRelease,
    /// A call that waits for another client gives up its request slot.
    BusyResponse,
    /// A client sends a release for every recall, even if it has no record of the lease.
    ReleaseWithoutRecord,
}

/// The bounds of a run. Clients 0 and 1 start with the leases on files 0 and 1, and with buffered data.
#[derive(Clone, Debug)]
struct Recalls {
    without: Without,
    /// The client, operation and file of each call. The calls may start in any order.
    calls: &'static [(usize, Operation, usize)],
}

const CAN_FINISH: &str = "recalls can finish";

impl Model for Recalls {
    type State = Cluster;
    type Action = Step;

    fn init_states(&self) -> Vec<Cluster> {
        vec![Cluster::new(self.calls)]
    }

    fn actions(&self, state: &Cluster, actions: &mut Vec<Step>) {
        steps::certain(self.without, state, actions);
        steps::optional(state, actions);
    }

    fn next_state(&self, state: &Cluster, step: Step) -> Option<Cluster> {
        let mut next = state.clone();
        steps::take(self.without, &mut next, step);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(CAN_FINISH, |model: &Self, cluster: &Cluster| {
                let mut certain = Vec::new();
                steps::certain(model.without, cluster, &mut certain);
                !certain.is_empty() || cluster.is_idle()
            }),
            Property::always("buffers are leased", |_, cluster: &Cluster| cluster.buffers_are_leased()),
            Property::sometimes("a recall outlives its lease", |_, cluster: &Cluster| {
                let has_moved = |file: usize, from| cluster.holders[file].is_some_and(|holder| holder != from);
                cluster.recalls.iter().any(|recall| has_moved(recall.file, recall.client))
            }),
        ]
    }
}

/// Two clients write to each other's file, while the third needs both files.
fn swap(without: Without) -> Recalls {
    use Operation::{Stat, Write};
    Recalls { without, calls: &[(0, Write, 1), (1, Write, 0), (2, Stat, 0), (2, Stat, 1)] }
}

/// All three clients write to one file, so that its lease can return to the first holder.
fn rotation(without: Without) -> Recalls {
    use Operation::Write;
    Recalls { without, calls: &[(0, Write, 0), (1, Write, 0), (2, Write, 0)] }
}

#[test]
fn all_recalls_finish_without_an_eviction() {
    check::holds("recalls: two clients swap their files", swap(Without::Nothing));
    check::holds("recalls: a lease moves among three clients", rotation(Without::Nothing));
}

#[test]
fn each_rule_against_deadlocks_is_needed() {
    for without in [Without::KernelTimeout, Without::CompletionByRelease, Without::BusyResponse] {
        check::breaks(&format!("{without:?}"), swap(without), CAN_FINISH);
    }
    check::breaks("ReleaseWithoutRecord", rotation(Without::ReleaseWithoutRecord), CAN_FINISH);
}
