//! The servers that are in maintenance. A record contains the time at which the maintenance ends, in seconds since 1970.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use cairn_proto::clock::Timestamp;

use super::fault::corrupt;
use super::keys::{self, CLUSTER_WIDE, KeyFields, Table};
use super::outcome::Outcome;
use super::read::{self, Direction};
use super::records::{self, Number};
use super::state::State;
use crate::storage::{ReadView, StorageError};

/// Returns the names of the servers that are in maintenance at the time `now`, each with the seconds that are left.
pub fn current(view: &dyn ReadView, now: Timestamp) -> Result<BTreeMap<String, u64>, StorageError> {
    Ok(recorded(view, now)?.into_iter().filter(|(_, left_s)| *left_s > 0).collect())
}

fn recorded(view: &dyn ReadView, now: Timestamp) -> Result<Vec<(String, u64)>, StorageError> {
    let mut all = Vec::new();
    read::scan(view, keys::table_range(Table::Maintenance, CLUSTER_WIDE), Direction::Forward, &mut |key, value| {
        let name = String::from_utf8(KeyFields::of(key).rest().to_vec());
        let name = name.map_err(|error| corrupt(format!("invalid server name: {error}")))?;
        let Number(until_s) = records::decode(value)?;
        all.push((name, until_s.saturating_sub(seconds(now))));
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(all)
}

fn seconds(time: Timestamp) -> u64 {
    u64::try_from(time.seconds).unwrap_or(0)
}

/// Applies `Action::SetMaintenance`, and removes the records that have expired.
pub(super) fn set(
    state: &mut State<'_, '_>,
    servers: &[String],
    for_s: u64,
    counted: &[String],
) -> Result<Outcome, StorageError> {
    let recorded = recorded(state.view(), state.time)?;
    let was_missed = |(name, left_s): &(String, u64)| *left_s > 0 && !servers.contains(name) && !counted.contains(name);
    if for_s > 0 && recorded.iter().any(was_missed) {
        return Ok(Outcome::NotApplicable);
    }
    for (name, _) in recorded.iter().filter(|(name, left_s)| *left_s == 0 || servers.contains(name)) {
        state.delete(keys::maintenance(name));
    }
    if for_s > 0 {
        let until = Number(seconds(state.time).saturating_add(for_s));
        servers.iter().for_each(|name| state.put(keys::maintenance(name), &until));
    }
    Ok(Outcome::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Action;
    use crate::test_kit::machine::Machine;

    fn act(machine: &mut Machine, server: &str, for_s: u64, counted: &[&str]) -> bool {
        let counted = counted.iter().map(|name| (*name).to_owned()).collect();
        machine.act(Action::SetMaintenance { servers: vec![server.to_owned()], for_s, counted }) == Outcome::Done
    }

    #[test]
    fn a_maintenance_needs_a_check_that_counted_all_others() {
        let mut machine = Machine::new();
        assert!(act(&mut machine, "a", 3600, &[]));
        assert!(!act(&mut machine, "b", 3600, &[]), "it was checked before the first one began");
        assert!(act(&mut machine, "a", 7200, &[]) && act(&mut machine, "b", 3600, &["a"]));
        assert!(act(&mut machine, "b", 0, &[]), "an end needs no check");
        let at = |seconds: u64| current(&machine.base, Timestamp { seconds: seconds as i64, nanos: 0 }).unwrap();
        assert_eq!(Vec::from_iter(at(0).into_keys()), ["a"]);
        let until_s = at(0)["a"];
        assert_eq!([until_s - 1, until_s].map(|seconds| at(seconds).len()), [1, 0]);
    }
}
