//! A slow machine must not stall the others. While one machine is slow or has little bandwidth, and there is no other
//! fault, the programs on the other mounts wait only for a bounded time.

use std::time::Duration;

use crate::faults::Fault;
use crate::world::World;

/// The limit for one call. A leader notices within a few seconds that it is slow, and a client buffers only what its
/// link can send in three seconds.
const LONGEST: Duration = Duration::from_secs(10);

/// Returns the duration of the longest call on any healthy mount.
pub(crate) fn longest(world: &World) -> Duration {
    let first = world.layout.first_client();
    let was_slow = |client: &usize| {
        let of_client = |fault: &Fault| matches!(fault, Fault::ThinLink { node, .. } if *node == first + client);
        world.struck.iter().any(of_client)
    };
    let well = (0..world.layout.clients).filter(|client| !was_slow(client));
    well.map(|client| world.workload.longest_wait(client as u32)).max().unwrap_or_default()
}

/// Returns a violation if that call exceeded the limit.
pub(crate) fn violation(longest: Duration) -> Option<String> {
    (longest > LONGEST).then(|| format!("bounded waiting: a mount that was well waited {longest:?}"))
}
