//! Tells the user that the watcher has begun, and how old its newest snapshot is. A client cannot read schedules, so it
//! cannot tell an unchanged directory from a schedule that has stopped.

use cairn_proto::ids::SnapshotId;
use cairn_proto::protocol::snapshots::is_for_watch;
use cairn_transfer::watch::Point;

use crate::output::quantity;

/// The age of a snapshot at which it is first reported. Each further notice comes at twice the age.
const FIRST_NOTICE_S: u64 = 600;

/// The snapshot and its age at the last notice.
#[derive(Default)]
pub(super) struct Notices(Option<(SnapshotId, u64)>);

impl Notices {
    /// Returns the notice that is due.
    pub(super) fn next(&mut self, directory: &str, newest: &Point, now_s: i64) -> Option<String> {
        let age = u64::try_from(now_s - newest.created.seconds).unwrap_or(0);
        let is_temporary = is_for_watch(newest.uuid);
        if self.0.is_some_and(|(id, then)| is_temporary || age < FIRST_NOTICE_S || (id == newest.id && age < 2 * then))
        {
            return None;
        }
        self.0 = Some((newest.id, age));
        Some(match is_temporary {
            true => format!("Watching {directory}"),
            false => format!(
                "Watching {directory}; changes appear with the next snapshot. The newest, {:?}, is {} old",
                newest.name,
                if age < FIRST_NOTICE_S {
                    quantity(age, "second", "seconds")
                } else {
                    quantity(age / 60, "minute", "minutes")
                }
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::ids::SnapshotUuid;
    use cairn_proto::protocol::snapshots::name_for_watch;

    use super::*;

    #[test]
    fn a_stopped_schedule_is_reported_whenever_its_age_has_doubled() {
        for (uuid, expected) in [(SnapshotUuid(1), &[3, 600, 1200, 2400][..]), (name_for_watch().1, &[3][..])] {
            let point = Point { id: SnapshotId(1), uuid, name: "a".to_owned(), created: Default::default() };
            let mut notices = Notices::default();
            assert_eq!(Vec::from_iter((3..3000).filter(|now| notices.next("/", &point, *now).is_some())), expected);
        }
    }
}
