//! Configures the trash, and destroys its entries in bounded steps.

use std::ops::ControlFlow;

use cairn_proto::clock::Timestamp;
use cairn_proto::protocol::trash::{TrashKey, TrashPressure};

use super::trash_release::{release, unlist};
use super::{stamps, trash_eviction, trashing};
use crate::command::{Outcome, TrashChange};
use crate::keys::{self, Table, VOLUME};
use crate::migrate::rules::Rule;
use crate::read;
use crate::records::{Cluster, Marker, TrashTotals, TrashedName};
use crate::state::State;
use crate::storage::StorageError;
use crate::trash::index;

/// A step may remove this many extents for each entry of its limit. The value affects the replicated state.
const EXTENTS_PER_ENTRY: usize = 4;

/// Applies `Action::ChangeTrash`.
pub(crate) fn change(state: &mut State<'_, '_>, change: &TrashChange) -> Result<Outcome, StorageError> {
    let Some(mut cluster) = state.cluster()? else {
        return Ok(Outcome::NotApplicable);
    };
    let (mut keep_s, mut totals) = (cluster.trash_keep_s.unwrap_or(0), index::totals(state.view())?);
    let (before, mut outcome) = (totals, Outcome::Done);
    let expired = |entries: u64, after: &TrashTotals| Outcome::TrashExpired {
        entries,
        bytes: u64::try_from(before.bytes - after.bytes).unwrap_or(u64::MAX),
    };
    match change {
        TrashChange::Set { keep_s: new } => {
            if keep_s == 0 && *new > 0 {
                totals.enabled = Some(state.time);
            }
            keep_s = *new;
        }
        TrashChange::Exclude { directory, excluded } => {
            match read::inode(state.view(), *directory)?.filter(|inode| inode.is_directory()) {
                Some(_) if *excluded => state.put(keys::trash_exclusion(*directory), &Marker),
                Some(_) => state.delete(keys::trash_exclusion(*directory)),
                None => return Ok(Outcome::NotApplicable),
            }
        }
        TrashChange::Browse { on } => {
            cluster.trash_shown = on.then_some(cluster.trash_shown.unwrap_or(stamps::now(state)?));
        }
        TrashChange::Purge { entries, limit } => {
            let mut step = Step::begin(state, &mut totals, *limit, false);
            for key in entries {
                step.destroy_tree(state, key)?;
            }
        }
        TrashChange::Expire { now, limit, early } => {
            Step::begin(state, &mut totals, *limit, true).expire(state, *now, *early)?;
            outcome = expired(before.entries - totals.entries, &totals);
        }
        TrashChange::Evict { now, entries, pressure } => {
            let mut evicted = 0;
            for key in entries {
                if trash_eviction::evict(state, &mut totals, key, *pressure)? {
                    (evicted, totals.early_expiry) = (evicted + 1, Some((*now, *pressure)));
                }
            }
            outcome = expired(evicted, &totals);
        }
    }
    state.put(keys::trash_totals(), &totals);
    let is_used =
        keep_s > 0 || totals.entries > 0 || read::any(state.view(), keys::table_range(Table::TrashExclusion, VOLUME))?;
    state.put_cluster(Cluster { trash_keep_s: is_used.then_some(keep_s), ..cluster });
    Ok(outcome)
}

/// The destruction of entries by one command.
struct Step<'t> {
    totals: &'t mut TrashTotals,
    /// The number of entries that may still be visited.
    left: usize,
    /// A purge is intended, so it does not shorten the period that the trash covers.
    is_expiry: bool,
}

impl<'t> Step<'t> {
    fn begin(state: &mut State<'_, '_>, totals: &'t mut TrashTotals, limit: u32, is_expiry: bool) -> Self {
        let left = limit as usize;
        state.removals_left = state.removals_left.min(left.saturating_mul(EXTENTS_PER_ENTRY));
        Self { totals, left, is_expiry }
    }

    fn expire(
        &mut self,
        state: &mut State<'_, '_>,
        now: Timestamp,
        early: Option<(TrashPressure, u64)>,
    ) -> Result<(), StorageError> {
        let before = self.totals.bytes;
        for (key, is_due) in index::next_to_expire(state.view(), now, self.left)? {
            match early {
                _ if self.left == 0 => break,
                _ if is_due => {}
                Some((pressure, bytes)) if before - self.totals.bytes < u128::from(bytes) => {
                    self.totals.early_expiry = Some((now, pressure));
                }
                _ => break,
            }
            if state.follows(Rule::LastVersions)? && !index::is_superseded(state.view(), &key)? {
                self.expire_last_version(state, &key)?;
            } else {
                self.destroy_tree(state, &key)?;
            }
        }
        Ok(())
    }

    /// Destroys the last version of a name after all others, which can still exist if a clock has stepped back. An entry
    /// that a lower feature level has queued as short-lived gets the whole retention time instead.
    fn expire_last_version(&mut self, state: &mut State<'_, '_>, key: &TrashKey) -> Result<(), StorageError> {
        let Some(entry) = index::entry(state.view(), key)? else { return Ok(()) };
        if entry.is_short_lived {
            trashing::requeue(state, key, &entry);
            self.left -= 1;
            return Ok(());
        }
        while self.left > 0
            && let Some((oldest, _)) = index::first(state.view(), keys::trash_versions(key.parent, &key.name))?
        {
            self.destroy_tree(state, &oldest)?;
        }
        Ok(())
    }

    /// Destroys an entry, as far as the limit allows. The entries below a deleted directory go first.
    fn destroy_tree(&mut self, state: &mut State<'_, '_>, top: &TrashKey) -> Result<(), StorageError> {
        while self.left > 0
            && let Some(mut entry) = index::entry(state.view(), top)?
        {
            let (mut key, mut visited) = (top.clone(), 1);
            while index::inode_of(state.view(), &entry)?.1.is_directory()
                && let Some(child) = index::first(state.view(), keys::trash_entries(entry.inode))?
            {
                (key, entry) = child;
                visited += 1;
            }
            let flow = self.destroy(state, &key, &entry)?;
            self.left = if flow.is_break() { 0 } else { self.left.saturating_sub(visited) };
        }
        Ok(())
    }

    /// Destroys an entry, and a deleted inode with its last entry. Breaks if that inode exceeds the limit of the step.
    fn destroy(
        &mut self,
        state: &mut State<'_, '_>,
        key: &TrashKey,
        entry: &TrashedName,
    ) -> Result<ControlFlow<()>, StorageError> {
        let totals = &mut *self.totals;
        unlist(state, totals, key, entry)?;
        // No restore of a removal lacks a version that a later one has superseded.
        let is_dispensable =
            entry.is_short_lived && state.follows(Rule::LastVersions)? && index::is_superseded(state.view(), key)?;
        if self.is_expiry && !is_dispensable {
            let expired = if entry.is_short_lived { &mut totals.short_lived_expired } else { &mut totals.expired };
            // A time from a clock that was ahead would make all later removals seem expired.
            *expired = Some(entry.removed).max(*expired).min(Some(state.time));
        }
        release(state, totals, entry)
    }
}
