//! The faults of a run and their times. They are drawn from the seed before the run begins.

use std::collections::BTreeMap;

use rand::RngExt;
use rand::rngs::StdRng;

use crate::layout::Layout;
use crate::network::Node;

const MILLISECOND: u64 = 1_000_000;
const SECOND: u64 = 1000 * MILLISECOND;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Fault {
    /// A server's process dies. With `power`, its unsynced data is lost.
    Crash { node: Node, power: bool },
    /// The leader's process dies. With `power`, its unsynced data is lost.
    CrashLeader { power: bool },
    /// The power of all servers fails at once.
    Blackout,
    /// A client dies and loses its buffered changes.
    LoseClient { node: Node },
    /// A supervised client dies. Its successor starts when the fault ends.
    KillSupervised { node: Node },
    /// A process does not run for a while (SIGSTOP).
    Stop { node: Node },
    /// All messages from one machine to another are dropped.
    Cut { from: Node, to: Node },
    /// A machine's outgoing messages, incoming messages, or both are dropped.
    Isolate { node: Node, outward: bool, inward: bool },
    /// Many messages are lost, duplicated or delayed.
    Storm,
    /// A machine's bandwidth is limited.
    ThinLink { node: Node, bytes_per_second: u64 },
    /// A wall clock jumps by this many nanoseconds.
    ClockJump { node: Node, by: i64 },
}

/// A scheduled fault.
#[derive(Clone, Debug)]
pub(crate) struct Planned {
    pub(crate) at: u64,
    /// When the fault ends. For a crash, this is when the process restarts.
    pub(crate) until: u64,
    pub(crate) fault: Fault,
}

impl Fault {
    /// Returns the fault's name for statistics.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Crash { power: true, .. } => "power loss",
            Self::Crash { power: false, .. } => "kill",
            Self::CrashLeader { .. } => "leader lost",
            Self::Blackout => "blackout",
            Self::LoseClient { .. } => "client lost",
            Self::KillSupervised { .. } => "supervised client killed",
            Self::Stop { .. } => "stop",
            Self::Cut { .. } => "one-way cut",
            Self::Isolate { .. } => "isolation",
            Self::Storm => "storm",
            Self::ThinLink { .. } => "thin link",
            Self::ClockJump { .. } => "clock jump",
        }
    }
}

/// Draws the faults of a run: six to ten between `from` and `to`, of at least three kinds. One of them is a power loss
/// that drops unsynced writes.
pub(crate) fn plan(layout: Layout, from: u64, to: u64, dice: &mut StdRng) -> Vec<Planned> {
    let count = dice.random_range(6..=10);
    let first = loop {
        let fault = draw(layout, dice);
        if matches!(fault, Fault::Crash { power: true, .. } | Fault::Blackout) {
            break fault;
        }
    };
    let mut faults = vec![first];
    while faults.len() < count || kinds(&faults) < 3 {
        faults.push(draw(layout, dice));
    }
    let mut plan: Vec<Planned> = faults
        .into_iter()
        .map(|fault| {
            let at = dice.random_range(from..to);
            let longest = match fault {
                Fault::Storm => 3 * SECOND,
                Fault::Stop { node } if node >= layout.first_client() => 10 * SECOND,
                Fault::Isolate { .. } | Fault::Cut { .. } => 6 * SECOND,
                _ => 4 * SECOND,
            };
            // Most faults are short.
            let most = if dice.random_bool(0.3) { longest } else { longest / 4 };
            let until = at + dice.random_range(20 * MILLISECOND..most);
            Planned { at, until, fault }
        })
        .collect();
    plan.sort_by_key(|planned| planned.at);
    plan
}

fn kinds(faults: &[Fault]) -> usize {
    let kinds: BTreeMap<_, _> = faults.iter().map(|fault| (fault.kind(), ())).collect();
    kinds.len()
}

fn draw(layout: Layout, dice: &mut StdRng) -> Fault {
    let server = dice.random_range(0..layout.servers());
    let metadata = dice.random_range(0..layout.metadata);
    let client = layout.first_client() + dice.random_range(0..layout.clients);
    let any = dice.random_range(0..layout.machines());
    match dice.random_range(0..100) {
        0..14 => Fault::Crash { node: server, power: true },
        14..18 => Fault::Crash { node: metadata, power: true },
        18..24 => Fault::CrashLeader { power: dice.random_bool(0.5) },
        24..32 => Fault::Crash { node: server, power: false },
        32..37 => Fault::Blackout,
        37..46 => Fault::LoseClient { node: client },
        46..54 => Fault::Stop { node: client },
        54..62 => Fault::Stop { node: server },
        62..74 => {
            let to = (any + dice.random_range(1..layout.machines())) % layout.machines();
            Fault::Cut { from: any, to }
        }
        74..84 => {
            let (outward, inward) = [(true, true), (true, false), (false, true)][dice.random_range(0..3)];
            Fault::Isolate { node: [metadata, client, any][dice.random_range(0..3)], outward, inward }
        }
        84..92 => Fault::Storm,
        _ => {
            let by = dice.random_range(-3_000_000_000..3_000_000_000);
            Fault::ClockJump { node: any, by }
        }
    }
}
