//! Puts removed names into the trash. Nothing here can make a removal fail.

use std::ops::ControlFlow;

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::trash::TrashKey;

use crate::keys;
use crate::migrate::rules::Rule;
use crate::read::{self, Direction};
use crate::records::{
    self, Baseline, DirectorySettings, Inode, InodeStamps, Opaque, Open, Removal, TrashedInode, TrashedName,
};
use crate::restores::settings_of;
use crate::state::State;
use crate::storage::StorageError;
use crate::trash::{exclusion, index};

/// Records that an inode loses a name. A directory still has its settings. An inode that does not survive is not open,
/// and `remove_inode` checks its claims.
pub(super) fn name_removed(
    state: &mut State<'_, '_>,
    (parent, name): (InodeId, &Name),
    id: InodeId,
    inode: &Inode,
    survives: bool,
) -> Result<(), StorageError> {
    let Some(keep_s) = state.trash_keep_s()? else { return Ok(()) };
    let (searches, view) = state.exclusions_and_view();
    let mut is_kept = keep_s > 0 && !exclusion::covers(view, parent, searches)?;
    let (mut settings, mut was_excluded) = (DirectorySettings::default(), false);
    if inode.is_directory() {
        let has_exclusion = exclusion::is_set(view, id)?;
        is_kept &= !exclusion::is_scratch(name.as_bytes());
        (settings, was_excluded) = (settings_of(view, id)?, has_exclusion || !is_kept);
        // Earlier entries can be found, restored and purged only through their directory.
        is_kept = is_kept || read::any(view, keys::trash_entries(id))?;
        if has_exclusion {
            state.delete(keys::trash_exclusion(id));
        }
    }
    // The entries of other hard links depend on how the last name goes, even if that name is not kept.
    let earlier = index::trashed(state.view(), id)?;
    let entries = earlier.as_ref().map_or(0, |earlier| earlier.entries) + u64::from(is_kept);
    if entries == 0 {
        return Ok(());
    }
    let keeps_last_versions = state.follows(Rule::LastVersions)?;
    if is_kept && keeps_last_versions {
        supersede(state, parent, name)?;
    }
    let is_complete = !(survives && inode.is_file() && may_have_buffered_writes(state, id)?);
    let complete = is_complete.then_some(inode.data_version);
    let (mut totals, is_stamped) = (index::totals(state.view())?, state.follows(Rule::Stamps)?);
    let last = Removal { id: totals.last_id + 1, called: state.time, stored: state.command_time };
    if is_kept || is_stamped {
        (totals.last_id, totals.entries) = (last.id, totals.entries + u64::from(is_kept));
        state.put(keys::trash_totals(), &totals);
    }
    let baseline = match earlier.and_then(|earlier| earlier.stamps).map(|stamps| stamps.baseline) {
        None | Some(Baseline::Unsettled) => complete.map_or(Baseline::Unsettled, |data| Baseline::Since(last.id, data)),
        Some(settled) => settled,
    };
    let stamps = is_stamped.then_some(InodeStamps { last, baseline });
    let trashed = TrashedInode { entries, last_parent: parent, complete, was_excluded, settings, saved: None, stamps };
    state.put(keys::trash_inode(id), &trashed);
    if is_kept {
        let (key, removed) = (TrashKey { parent, name: name.clone(), id: last.id }, last.stored);
        let is_short_lived = !keeps_last_versions && index::is_short_lived(inode, removed);
        let additions = read::named_inode(state.view(), parent)?.additions();
        let called = Some(last.called).filter(|called| is_stamped && *called != removed);
        let replaced = read::entry(state.view(), parent, name.as_bytes())?.is_some();
        let entry = TrashedName { inode: id, removed, is_short_lived, additions, replaced, called };
        store(state, &key, &entry);
    }
    Ok(())
}

pub(super) fn store(state: &mut State<'_, '_>, key: &TrashKey, entry: &TrashedName) {
    state.put(index::order_key(key, entry), &Opaque(keys::trash_entry(key).into()));
    state.put(keys::trash_entry(key), entry);
}

/// Moves an entry to the other queue.
pub(super) fn requeue(state: &mut State<'_, '_>, key: &TrashKey, entry: &TrashedName) {
    state.delete(index::order_key(key, entry));
    store(state, key, &TrashedName { is_short_lived: !entry.is_short_lived, ..*entry });
}

/// Lets the last version of a name expire sooner if it was short-lived, because a later one is about to follow.
fn supersede(state: &mut State<'_, '_>, parent: InodeId, name: &Name) -> Result<(), StorageError> {
    if let Some((key, entry)) = index::last_version(state.view(), parent, name)?
        && !entry.is_short_lived
        && entry.inode != keys::NO_INODE
        && index::is_short_lived(&index::inode_of(state.view(), &entry)?.1, entry.removed)
    {
        requeue(state, &key, &entry);
    }
    Ok(())
}

/// A client of any release buffers writes only while it is registered as a writer. A delegated create registers it in
/// the same log, ahead of the removal. If its session expires, a claim takes the place of the registration.
fn may_have_buffered_writes(state: &State<'_, '_>, id: InodeId) -> Result<bool, StorageError> {
    let (view, mut has_writer) = (state.view(), false);
    let idle = state.idle_writer.map(|session| keys::open(id, session));
    read::scan(view, keys::opens(id), Direction::Forward, &mut |key, value| {
        has_writer = records::decode::<Open>(value)?.writers > 0 && idle.as_deref() != Some(key);
        Ok(if has_writer { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok(has_writer || !read::claimants(view, id)?.is_empty())
}
