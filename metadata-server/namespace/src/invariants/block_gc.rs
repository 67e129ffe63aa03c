//! Checks the records of blocks that are marked for deletion, and the generations in these records.

use cairn_proto::ids::Generation;

use super::{Findings, each};
use crate::condemned;
use crate::keys::{self, Table};
use crate::read;
use crate::records::{Marker, Number, Repair};
use crate::storage::{ReadView, StorageError};

pub(super) fn check(view: &dyn ReadView, findings: &mut Findings) -> Result<(), StorageError> {
    let watermark = condemned::watermark(view)?;
    findings.expect(watermark.floor <= watermark.generation, || {
        format!("the floor of the watermark is above its generation: {watermark:?}")
    });
    each::<Number>(view, Table::Condemned, &mut |mut key, Number(generation)| {
        let (block, generation) = (key.block()?, Generation(generation));
        key.end()?;
        let listed = read::plain::<Marker>(view, &keys::condemned_in(generation, &block))?.is_some();
        findings.expect(listed && generation <= watermark.generation, || {
            format!("{block} is condemned in generation {generation}, which does not list it or has not been reached")
        });
        Ok(())
    })?;
    each::<Marker>(view, Table::CondemnedBatch, &mut |mut key, _| {
        let (generation, block) = (Generation(key.u64()?), key.block()?);
        key.end()?;
        let known = read::plain::<Number>(view, &keys::condemned(&block))?;
        findings.expect(known.is_some_and(|Number(newest)| newest >= generation.0), || {
            format!("{block} is listed in generation {generation} but condemned in {known:?}")
        });
        Ok(())
    })?;
    each::<Repair>(view, Table::Repair, &mut |mut key, _| {
        let block = key.block()?.whole();
        let is_needed = read::plain::<Number>(view, &keys::condemned(&block))?.is_none()
            || read::any(view, keys::backrefs_of(&block))?
            || read::plain::<Marker>(view, &keys::unreferenced(&block))?.is_some();
        findings.expect(is_needed, || format!("{block} is condemned and unreferenced, but is in the repair queue"));
        Ok(())
    })
}
