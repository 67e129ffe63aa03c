//! Checks the invariants of a whole state, for tests and for `cairn-meta fsck`. The check reads every record and uses
//! memory in proportion to the number of inodes. Never run it on a request path or alongside a running server.
//!
//! The check holds in every format, because a stopped server may not have been migrated yet.

mod backups;
mod block_gc;
mod catalog;
mod claims;
mod cluster_state;
mod files;
mod locks;
mod names;
mod pools;
mod restores;
mod sessions;
mod snapshots;
mod transfers;
mod trash;
mod uploads;
mod usage;

use std::ops::ControlFlow;

use super::keys::{self, CLUSTER_WIDE, KeyFields, Table, VOLUME};
use super::read::{self, Direction};
use super::records::{self, Record, Versioned};
use crate::storage::{ReadView, StorageError};
use cairn_proto::ids::CommitSequence;

/// The maximum number of reported violations. Further violations would mostly describe the same damage.
const MAX_VIOLATIONS: usize = 1000;

/// Checks a whole state and returns a description of each violation. An error means that a record cannot be decoded at
/// all or that the engine failed.
pub fn check(view: &dyn ReadView) -> Result<Vec<String>, StorageError> {
    let mut findings = Findings { violations: Vec::new() };
    check_tables(view, &mut findings)?;
    names::check(view, &mut findings)?;
    files::check(view, &mut findings)?;
    sessions::check(view, &mut findings)?;
    claims::check(view, &mut findings)?;
    restores::check(view, &mut findings)?;
    locks::check(view, &mut findings)?;
    cluster_state::check(view, &mut findings)?;
    block_gc::check(view, &mut findings)?;
    backups::check(view, &mut findings)?;
    pools::check(view, &mut findings)?;
    snapshots::check(view, &mut findings)?;
    transfers::check(view, &mut findings)?;
    trash::check(view, &mut findings)?;
    uploads::check(view, &mut findings)?;
    usage::check(view, &mut findings)?;
    catalog::check(view, &mut findings)?;
    Ok(findings.violations)
}

/// Collects the violations.
struct Findings {
    violations: Vec<String>,
}

impl Findings {
    /// Notes a violation unless the condition holds.
    fn expect(&mut self, holds: bool, violation: impl FnOnce() -> String) {
        if !holds && self.violations.len() < MAX_VIOLATIONS {
            self.violations.push(violation());
        }
    }
}

/// Checks that every key belongs to a known table and a known volume.
fn check_tables(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    read::scan(view, (vec![1], vec![u8::MAX]), Direction::Forward, &mut |key, _| {
        let known = Table::ALL.iter().any(|table| {
            [CLUSTER_WIDE, VOLUME].iter().any(|volume| key.starts_with(&keys::table_range(*table, *volume).0))
        });
        findings.expect(known, || format!("key {key:02x?} belongs to no table"));
        Ok(ControlFlow::Continue(()))
    })
}

/// Visits all records of a table.
fn each<R: Record>(
    view: &dyn ReadView,
    table: Table,
    visit: &mut dyn FnMut(KeyFields<'_>, R) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    each_value(view, table, &mut |key, value| visit(key, records::decode(value)?))
}

/// Visits all records of a table that carry a commit sequence.
fn each_versioned<R: Versioned>(
    view: &dyn ReadView,
    table: Table,
    visit: &mut dyn FnMut(KeyFields<'_>, CommitSequence, R) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    each_value(view, table, &mut |key, value| {
        let (sequence, record) = records::decode_versioned(value)?;
        visit(key, sequence, record)
    })
}

type ValueVisitor<'v> = dyn FnMut(KeyFields<'_>, &[u8]) -> Result<(), StorageError> + 'v;

fn each_value(view: &dyn ReadView, table: Table, visit: &mut ValueVisitor<'_>) -> Result<(), StorageError> {
    for volume in [CLUSTER_WIDE, VOLUME] {
        read::scan(view, keys::table_range(table, volume), Direction::Forward, &mut |key, value| {
            visit(KeyFields::of(key), value).map(ControlFlow::Continue)
        })?;
    }
    Ok(())
}
