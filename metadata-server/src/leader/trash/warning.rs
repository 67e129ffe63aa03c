//! Tells the status and the metrics what makes entries of the trash expire early, before the first one does.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::trash_risk::{ShortDisk, TrashRisk, TrashSource};
use cairn_runtime::telemetry::metric_names as names;

use crate::leader::context::{Context, read_state};
use crate::leader::leadership::Leader;
use crate::namespace::trash::sources;

/// How long a sample of the trash is reused.
const SAMPLE_AGE: Duration = Duration::from_secs(5);
/// A series cannot be removed, so at most this many directories get their own in one term.
const DIRECTORIES_MAX: usize = 64;

const SPACE: &str = "space";
const ENTRIES: &str = "entries";

#[derive(Default)]
pub(super) struct Warning {
    next_sample: Duration,
    /// The reason and the subject of the series that are 1.
    raised: BTreeSet<(&'static str, String)>,
    directories: BTreeSet<String>,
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
        let series = self.series(&risk);
        self.raise(series);
        *leader.trash_risk.lock() = risk;
        Ok(())
    }

    fn series(&mut self, risk: &TrashRisk) -> BTreeSet<(&'static str, String)> {
        let disks = risk.disks.iter().map(|short| (SPACE, format!("disk {} of {}", short.disk, short.server)));
        let entries = risk.entry_limit.map(|_| (ENTRIES, self.subject(risk.most_entries.as_ref())));
        disks.chain(entries).collect()
    }

    /// Returns the path of a directory, or the root if it is unknown or too many have been named.
    fn subject(&mut self, source: Option<&TrashSource>) -> String {
        let path = source.map(|source| String::from_utf8_lossy(&source.path).into_owned());
        let path = path.filter(|path| self.directories.len() < DIRECTORIES_MAX || self.directories.contains(path));
        self.directories.extend(path.clone());
        path.unwrap_or_else(|| "/".to_owned())
    }

    fn raise(&mut self, series: BTreeSet<(&'static str, String)>) {
        // One series exists in a healthy cluster too.
        let always = (ENTRIES, "/".to_owned());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_so_many_directories_get_a_series() {
        let mut warning = Warning::default();
        let mut subject = |number: usize| {
            warning.subject(Some(&TrashSource { path: format!("/{number}").into_bytes(), count: 1, sampled: 1 }))
        };
        let subjects = Vec::from_iter((1..=DIRECTORIES_MAX + 1).chain([1]).map(&mut subject));
        assert_eq!(subjects[DIRECTORIES_MAX - 1..], ["/64", "/", "/1"]);
    }
}
