//! Combines the load reports of the clients into the tables of `cairnctl top`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::load::{ContendedInode, Load, LoadOrder, LoadOverview, LoadRow, LoadSource};

use super::viewer::Viewer;
use crate::leader::context::{Context, read_state};
use crate::leader::leadership::Leader;
use crate::leader::sessions::load_watch::Sample;
use crate::namespace::inspection::visible_path;
use crate::storage::{ReadView, StorageError};

/// An entry of a client's report.
#[derive(Clone, Copy)]
struct Entry<'a> {
    session: SessionId,
    source: &'a LoadSource,
    load: Load,
}

/// What the viewer may see, and how it wants to see it.
struct Tables<'a> {
    view: &'a dyn ReadView,
    viewer: &'a Viewer,
    entries: Vec<Entry<'a>>,
    order: LoadOrder,
    limit: usize,
}

pub(super) async fn overview(
    context: &Context,
    leader: &Arc<Leader>,
    viewer: Viewer,
    order: LoadOrder,
    limit: usize,
) -> Result<LoadOverview, ServiceError> {
    let (view, now, leader) = (context.fresh_view().await?, context.clock.monotonic(), leader.clone());
    let Sample { ready_in, reports, recalls } = leader.load.sample(viewer.certificate.as_deref(), now);
    read_state(move || {
        let mut tables = Tables { view: &*view, viewer: &viewer, entries: Vec::new(), order, limit };
        let mut sums = LoadOverview { ready_in_ms: ready_in.as_millis() as u32, ..LoadOverview::default() };
        for (session, entries) in &reports {
            if viewer.client(&*view, *session)?.is_some() {
                sums.busy_clients += u64::from(!entries.is_empty());
                tables.entries.extend(entries.iter().map(|(source, load)| Entry {
                    session: *session,
                    source,
                    load: *load,
                }));
            }
        }
        tables.entries.iter().for_each(|entry| sums.total.include(entry.load));
        Ok(LoadOverview {
            clients: tables.by(|entry| (Some(entry.session), None))?,
            users: tables.by(|entry| (None, entry.source.user.map(u64::from)))?,
            processes: tables
                .by(|entry| (Some(entry.session), entry.source.process.as_ref().map(|it| it.pid.into())))?,
            paths: tables.by(|entry| (None, entry.source.inode.map(|inode| inode.0)))?,
            contended: tables
                .contended(&recalls, |inode| leader.leases.with(|table| table.is_contended(inode, now)))?,
            ..sums
        })
    })
    .await
}

impl Tables<'_> {
    /// Adds up the entries that have the same key, and returns the largest sums.
    fn by(&self, key: fn(&Entry<'_>) -> (Option<SessionId>, Option<u64>)) -> Result<Vec<LoadRow>, StorageError> {
        // The entry that stands for a group should name a file, if any does.
        let weight = |entry: &Entry<'_>| (entry.source.inode.is_some(), entry.load.rank(self.order));
        let mut groups = BTreeMap::new();
        for entry in &self.entries {
            let (sum, largest) = groups.entry(key(entry)).or_insert((Load::default(), *entry));
            sum.include(entry.load);
            if weight(entry) > weight(largest) {
                *largest = *entry;
            }
        }
        let mut groups = Vec::from_iter(groups.into_values());
        groups.sort_by_key(|(sum, _)| Reverse(sum.rank(self.order)));
        let row = |(load, Entry { session, source, .. }): (Load, Entry<'_>)| {
            let client = self.viewer.client(self.view, session)?.unwrap_or_default();
            let path = source.inode.map_or(Ok(None), |inode| visible_path(self.view, &self.viewer.grant, inode))?;
            Ok(LoadRow { session, client, source: source.clone(), path, load })
        };
        groups.into_iter().take(self.limit).map(row).collect()
    }

    /// Returns the inodes that were recalled, and those in use that get no leases and therefore have no recalls.
    fn contended(
        &self,
        recalls: &[(SessionId, InodeId)],
        is_uncached: impl Fn(InodeId) -> bool,
    ) -> Result<Vec<ContendedInode>, StorageError> {
        let mut inodes: BTreeMap<InodeId, (u64, BTreeSet<SessionId>)> = BTreeMap::new();
        for (session, inode) in recalls {
            if self.viewer.client(self.view, *session)?.is_some() {
                let (count, sessions) = inodes.entry(*inode).or_default();
                *count += 1;
                sessions.insert(*session);
            }
        }
        for (inode, session) in self.entries.iter().filter_map(|entry| Some((entry.source.inode?, entry.session))) {
            inodes.entry(inode).or_default().1.insert(session);
        }
        let mut found = Vec::new();
        for (inode, (recalls, sessions)) in inodes {
            // A client may report any inode, which must not tell it anything about the files of others.
            let is_uncached = is_uncached(inode) && visible_path(self.view, &self.viewer.grant, inode)?.is_some();
            if recalls > 0 || is_uncached {
                found.push(ContendedInode { inode, path: None, recalls, clients: sessions.len() as u64, is_uncached });
            }
        }
        found.sort_by_key(|one| Reverse((one.is_uncached, one.recalls)));
        found.truncate(self.limit);
        for one in &mut found {
            one.path = visible_path(self.view, &self.viewer.grant, one.inode)?;
        }
        Ok(found)
    }
}
