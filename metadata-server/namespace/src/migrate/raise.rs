//! Raises the format, and starts the scans that fill in what the earlier format did not record.

use super::rules::{self, Rule};
use super::{defrag_scan, name_index, recount, usage_count};
use crate::keys::Counter;
use crate::ops::stamps;
use crate::read;
use crate::records::Cluster;
use crate::state::State;
use crate::storage::StorageError;

/// The only format in which machines joined with tokens and their keys were not recorded.
const FORMAT_WITH_UNRECORDED_KEYS: u32 = 5;

/// Applies `Action::RaiseFeatureLevel`. A server that does not know the format stops here. The command does nothing
/// before the cluster is initialized.
pub(crate) fn to(state: &mut State<'_, '_>, level: u32) -> Result<(), StorageError> {
    rules::check(level)?;
    let Some(cluster) = state.cluster()?.filter(|cluster| cluster.feature_level < level) else { return Ok(()) };
    let begins = |rule: Rule| cluster.feature_level < rule.level() && rule.level() <= level;
    if begins(Rule::AccessControl) {
        name_index::begin(state)?;
    }
    if begins(Rule::Defragmentation) {
        defrag_scan::begin(state)?;
    }
    if begins(Rule::Quotas) {
        usage_count::begin(state)?;
    }
    if begins(Rule::StrictQuotas) {
        recount::begin(state)?;
    }
    // Clients and chunk servers of this format may compress, which they learn from a new partition table.
    if begins(Rule::StorageClasses) && crate::cluster::table_epoch(state.view())?.0 > 0 {
        state.next(Counter::TableEpoch, 0)?;
    }
    if begins(Rule::Stamps)
        && let last_id @ 1.. = stamps::now(state)?.last_id
    {
        state.set_counter(Counter::LastUnstamped, last_id);
    }
    if begins(Rule::KeyRecords) {
        state.next(Counter::Revocations, 0)?;
        // The cluster must still admit the machines that have joined, so it records each key when it is first used.
        // Only a restore with a later access list can have decided otherwise.
        if cluster.feature_level == FORMAT_WITH_UNRECORDED_KEYS {
            let admits = read::counter(state.view(), Counter::AdmitsFirstUse, 1)?;
            state.set_counter(Counter::AdmitsFirstUse, admits);
        }
    }
    state.put_cluster(Cluster { feature_level: level, ..cluster });
    Ok(())
}
