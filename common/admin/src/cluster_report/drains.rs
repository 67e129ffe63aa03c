//! Reports the progress of draining chunk servers and disks, as text and as JSON. The JSON field names are a stable
//! interface: fields may be added but never renamed.

use std::fmt;

use cairn_proto::protocol::weights::WeightStatus;
use serde::Serialize;

/// The progress of a drain, which moves all data off a server or disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct DrainView {
    /// Either "draining", or "drained" once the server or disk may be removed.
    pub state: &'static str,
    /// The percentage of the data that has moved.
    pub moved_percent: u64,
    /// If the drain is blocked, the reason and the action to take.
    pub waits_for: Option<String>,
}

impl DrainView {
    /// Returns `None` if the server or disk is not being drained.
    pub fn of(status: &WeightStatus) -> Option<Self> {
        let (left, before) = (u64::from(status.partitions), u64::from(status.partitions_before));
        // An incomplete drain is never shown as 100%.
        let moved = (before.saturating_sub(left) * 100).checked_div(before).unwrap_or(0).min(99);
        let (state, moved_percent) = if left == 0 { ("drained", 100) } else { ("draining", moved) };
        (status.percent == 0).then(|| Self { state, moved_percent, waits_for: status.waits_for.clone() })
    }
}

impl fmt::Display for DrainView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.state {
            "drained" => write!(f, "drained, may be removed"),
            _ => write!(f, "draining, {}% has moved", self.moved_percent),
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::weights::Weighed;

    use super::*;

    #[test]
    fn a_server_is_drained_when_nothing_is_left() {
        let view = |percent, partitions_before, partitions| {
            let of = Weighed::Server("chunk1".to_owned());
            let (server, waits_for) = (Some("chunk1".to_owned()), None);
            let status = WeightStatus { of, server, percent, partitions_before, partitions, waits_for };
            DrainView::of(&status).map(|view| view.to_string())
        };
        assert_eq!(view(0, 1000, 999).unwrap(), "draining, 0% has moved");
        assert_eq!(view(0, 1000, 1).unwrap(), "draining, 99% has moved");
        assert_eq!(view(0, 0, 7).unwrap(), "draining, 0% has moved", "others have failed since");
        assert_eq!(view(0, 1000, 0).unwrap(), "drained, may be removed");
        assert_eq!(view(50, 1000, 500), None);
    }
}
