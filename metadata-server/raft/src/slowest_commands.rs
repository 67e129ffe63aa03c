//! Measures the slowest command of each operation. The storage engine writes all commands of a transaction at once. The
//! duration of a command is therefore the time to apply the command, plus its share of the time for that write.

use std::collections::BTreeMap;
use std::time::Duration;

use super::command_counts::operation;
use cairn_meta_namespace::command::Action;

/// For each command of a transaction, the list holds the operation, the time to apply the command, and the number of
/// keys that the command added.
#[derive(Debug, Default)]
pub(super) struct CommandTimes(Vec<(&'static str, Duration, usize)>);

impl CommandTimes {
    pub(super) fn add(&mut self, action: &Action, took: Duration, keys: usize) {
        self.0.push((operation(action), took, keys));
    }

    /// Returns the operation and the duration of each command, given the time to write the transaction.
    pub(super) fn durations(&self, write: Duration) -> impl Iterator<Item = (&'static str, Duration)> {
        let all_keys = self.0.iter().map(|(_, _, keys)| keys).sum::<usize>().max(1) as f64;
        self.0.iter().map(move |&(operation, apply, keys)| (operation, apply + write.mul_f64(keys as f64 / all_keys)))
    }
}

/// The longest duration so far for each operation.
#[derive(Debug, Default)]
pub(super) struct SlowestCommands(BTreeMap<&'static str, Duration>);

impl SlowestCommands {
    /// Records the commands of a transaction, and reports each new maximum. `write` is the time that the engine took to
    /// write the transaction.
    pub(super) fn record(
        &mut self,
        times: &CommandTimes,
        write: Duration,
        mut report: impl FnMut(&'static str, Duration),
    ) {
        for (operation, took) in times.durations(write) {
            let slowest = self.0.entry(operation).or_default();
            if took > *slowest {
                *slowest = took;
                report(operation, took);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_counts_with_its_share_of_the_write_and_only_maxima_are_reported() {
        let (mut slowest, mut times, mut reported) = (SlowestCommands::default(), CommandTimes::default(), Vec::new());
        times.add(&Action::no_op(), Duration::from_secs(1), 30);
        times.add(&Action::no_op(), Duration::from_secs(2), 0);
        times.add(&Action::AllocateMetadataNode, Duration::from_secs(1), 10);
        slowest.record(&times, Duration::from_secs(4), |operation, took| reported.push((operation, took.as_secs())));
        assert_eq!(reported, [("collect_garbage", 4), ("allocate_metadata_node", 2)]);
    }
}
