//! Tells the status and the metrics what makes entries of the trash expire early, before the first one does.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::trash_risk::{ShortDisk, TrashRisk};
use cairn_runtime::telemetry::metric_names as names;

use crate::leader::context::{Context, read_state};
use crate::leader::leadership::Leader;
use crate::namespace::trash::sources;

/// How long a sample of the trash is reused.
const SAMPLE_AGE: Duration = Duration::from_secs(5);

const SPACE: &str = "space";
const ENTRIES: &str = "entries";
/// The subject of the limit on entries. Anybody can read the metrics, so it never names the directory of a user.
const WHOLE_TRASH: &str = "/";

#[derive(Default)]
pub(super) struct Warning {
    next_sample: Duration,
    /// The reason and the subject of the series that are 1.
    raised: BTreeSet<(&'static str, String)>,
}

impl Warning {
    /// Publishes the causes, with the directories that fill the trash.
    pub(super) async fn publish(
        &mut self,
        context: &Context,
        leader: &Leader,
        disks: Vec<ShortDisk>,
        entry_limit: Option<u64>,
    ) -> Result<(), ServiceError> {
        let (known, now) = (leader.trash_risk.lock().clone(), context.clock.monotonic());
        let causes @ (lacks_space, has_many) = (!disks.is_empty(), entry_limit.is_some());
        let is_new = causes != (!known.disks.is_empty(), known.entry_limit.is_some());
        let mut risk = TrashRisk { disks, entry_limit, ..known };
        if is_new || ((lacks_space || has_many) && now >= self.next_sample) {
            let view = context.group.view();
            (risk.most_blocks, risk.most_entries) = read_state(move || {
                let most_blocks = if lacks_space { sources::of_blocks(&*view)? } else { None };
                Ok((most_blocks, if has_many { sources::of_entries(&*view)? } else { None }))
            })
            .await?;
            self.next_sample = now + SAMPLE_AGE;
        }
        let disks = risk.disks.iter().map(|short| (SPACE, format!("disk {} of {}", short.disk, short.server)));
        self.raise(disks.chain(has_many.then(|| (ENTRIES, WHOLE_TRASH.to_owned()))).collect());
        *leader.trash_risk.lock() = risk;
        Ok(())
    }

    fn raise(&mut self, series: BTreeSet<(&'static str, String)>) {
        // One series exists in a healthy cluster too.
        let always = (ENTRIES, WHOLE_TRASH.to_owned());
        for one in self.raised.union(&series).chain([&always]) {
            let value = f64::from(u8::from(series.contains(one)));
            metrics::gauge!(names::TRASH_AT_RISK, "reason" => one.0, "subject" => one.1.clone()).set(value);
        }
        self.raised = series;
    }
}

/// A former leader warns of nothing.
impl Drop for Warning {
    fn drop(&mut self) {
        self.raise(BTreeSet::new());
    }
}
