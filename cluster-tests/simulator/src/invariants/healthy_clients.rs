//! Only a client's own failure counts against it. In a run without random faults, a client keeps its session and its
//! leases unless the story has frozen it, cut it off or killed it. No client loses a change, because the programs of
//! such a story do not change the files of other clients.

use std::collections::BTreeSet;

use crate::faults::Fault;
use crate::world::World;

/// Returns the clients that have failed.
pub(crate) fn failed_clients(world: &World) -> BTreeSet<u32> {
    let failed = |fault: &Fault| match fault {
        Fault::Stop { node } | Fault::Isolate { node, .. } | Fault::KillSupervised { node } => {
            node.checked_sub(world.layout.first_client())
        }
        _ => None,
    };
    world.struck.iter().filter_map(failed).map(|client| client as u32).collect()
}

/// Returns the clients whose bandwidth was never limited.
pub(crate) fn fast_clients(world: &World) -> Vec<u32> {
    let first = world.layout.first_client();
    let was_slow = |client: &usize| {
        let of_client = |fault: &Fault| matches!(fault, Fault::ThinLink { node, .. } if *node == first + client);
        world.struck.iter().any(of_client)
    };
    (0..world.layout.clients).filter(|client| !was_slow(client)).map(|client| client as u32).collect()
}

/// Returns a violation for each ended session, lost change, or revocation of a healthy client's leases.
pub(crate) fn violations(world: &World) -> Vec<String> {
    let (workload, failed) = (&world.workload, failed_clients(world));
    let ended = workload.ended_sessions();
    let ended = (ended > 0).then(|| format!("healthy clients: {ended} sessions were ended"));
    let revoked = workload.revocations.revoked_clients().into_iter().filter(|client| !failed.contains(client));
    let revoked = revoked.map(|client| format!("healthy clients: leases of client {client} were revoked"));
    let lost = workload.revocations.losses().into_iter();
    let lost = lost.map(|(life, loss)| format!("healthy clients: client {} has lost changes: {loss}", life.client));
    ended.into_iter().chain(revoked).chain(lost).collect()
}
