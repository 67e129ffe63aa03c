//! Checks that the blocks retained for backups are counted correctly and have back-references.

use super::{Findings, each};
use crate::backups::records;
use crate::keys::{self, Counter, Table};
use crate::read;
use crate::records::{KeptBlock, Marker};
use crate::storage::{ReadView, StorageError};

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    let mut kept = 0;
    each::<KeptBlock>(view, Table::KeptBlock, &mut |mut key, record| {
        let block = key.block()?;
        key.end()?;
        kept += 1;
        let is_referenced = read::plain::<Marker>(view, &keys::backups_reference(&block))?.is_some();
        findings.expect(is_referenced && record.from <= record.to, || {
            format!("{block} has an inconsistent backup retention record {record:?} (referenced: {is_referenced})")
        });
        Ok(())
    })?;
    let counted = read::counter(view, Counter::KeptBlocks, 0)?;
    findings
        .expect(kept == counted, || format!("{kept} blocks are retained for backups, but the counter is {counted}"));
    let newest = records(view)?.iter().map(|(_, backup)| backup.last.0).max().unwrap_or(0);
    let noted = read::counter(view, Counter::NewestBackup, 0)?;
    findings.expect(newest == noted, || {
        format!("the newest backup ends at command {newest}, but the recorded value is {noted}")
    });
    Ok(())
}
