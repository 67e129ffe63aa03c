//! Slow is not dead, and not contagious: while a machine is slow or has a thin link, and nothing else is wrong, programs
//! of the other mounts wait for a bounded time only.

use std::time::Duration;

use crate::faults::Fault;
use crate::world::World;

/// No call takes longer: a leader notices within a few seconds that it is slow, and a mount buffers what its link drains
/// in three.
const LONGEST: Duration = Duration::from_secs(10);

/// The longest call of a mount that was well.
pub(crate) fn longest(world: &World) -> Duration {
    let first = world.layout.first_client();
    let was_slow = |client: &usize| {
        let of_client = |fault: &Fault| matches!(fault, Fault::ThinLink { node, .. } if *node == first + client);
        world.struck.iter().any(of_client)
    };
    let well = (0..world.layout.clients).filter(|client| !was_slow(client));
    well.map(|client| world.workload.longest_wait(client as u32)).max().unwrap_or_default()
}

/// What must not be.
pub(crate) fn violation(longest: Duration) -> Option<String> {
    (longest > LONGEST).then(|| format!("bounded waiting: a mount that was well waited {longest:?}"))
}
