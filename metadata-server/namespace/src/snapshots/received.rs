//! Read-only queries about the directories that receive snapshots. The results have no paths, which the metrics do not
//! need.

use std::ops::ControlFlow;

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::snapshot_health::ReceivingDirectory;

use super::catalog;
use crate::keys::{self, KeyFields, Table, VOLUME};
use crate::read::{self, Direction};
use crate::records::{self, Expectation, Transfers};
use crate::storage::{ReadView, StorageError};

/// Describes a directory, if it has received a snapshot or expects one.
pub fn of(view: &dyn ReadView, directory: InodeId, now: Timestamp) -> Result<Option<ReceivingDirectory>, StorageError> {
    read::plain(view, &keys::transfers(directory))?.map_or(Ok(None), |record| describe(view, directory, record, now))
}

/// Describes all such directories in the order of their deadlines. Those that expect no transfer come last.
pub fn all(view: &dyn ReadView, now: Timestamp) -> Result<Vec<ReceivingDirectory>, StorageError> {
    let mut all = Vec::new();
    read::scan(view, keys::table_range(Table::Transfers, VOLUME), Direction::Forward, &mut |key, value| {
        all.extend(describe(view, InodeId(KeyFields::of(key).u64()?), records::decode(value)?, now)?);
        Ok(ControlFlow::Continue(()))
    })?;
    all.sort_by_key(|one| match one.within_s {
        Some(within_s) => (false, i128::from(within_s) - i128::from(one.waited_s)),
        None => (true, i128::from(one.waited_s)),
    });
    Ok(all)
}

fn describe(
    view: &dyn ReadView,
    directory: InodeId,
    record: Transfers,
    now: Timestamp,
) -> Result<Option<ReceivingDirectory>, StorageError> {
    // A time in the future counts like one in the past, so that a wrong clock cannot silence the alert for years.
    let age_s = |time: Timestamp| (now.as_nanos().abs_diff(time.as_nanos()) / 1_000_000_000) as u64;
    let transfer_age_s = (record.count > 0).then(|| age_s(record.last));
    let expected_s = match record.expectation {
        Expectation::Within { since, .. } => Some(age_s(since)),
        Expectation::Automatic | Expectation::Off => None,
    };
    let Some(waited_s) = transfer_age_s.into_iter().chain(expected_s).min() else { return Ok(None) };
    Ok(Some(ReceivingDirectory {
        directory,
        path: None,
        newest: catalog::snapshot(view, record.newest)?.map(|newest| (newest.name, age_s(newest.created))),
        transfers: record.count,
        transfer_age_s,
        within_s: record.within_s(catalog::schedule_of(view, directory)?.is_some()),
        waited_s,
    }))
}
