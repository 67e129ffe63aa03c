//! Finds what has changed in the inodes that two snapshots of a directory have in common. The work is proportional to
//! the number of changes. Subtrees that have arrived or left appear only with their top entry.

use std::collections::{BTreeMap, BTreeSet};

use cairn_client::cluster::ClientError;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{Attributes, NodeKind};
use cairn_proto::protocol::snapshot_changes::{
    ChangeCursor, ChangePage, ChangedEntry, ChangedInode, Comparison, NamedInode,
};
use cairn_runtime::boxed;

use crate::change::Place;
use crate::error::{Error, Result};
use crate::tree::{Entry, Tree};
use crate::window::for_all;

/// The differences between an old and a new tree. The old tree may belong to the newer snapshot.
#[derive(Default)]
pub(crate) struct Delta {
    /// The entries that only the old tree has, in directories that both have.
    pub(crate) removed: Vec<Entry>,
    /// The entries that only the new tree has, in directories that both have.
    pub(crate) added: Vec<Entry>,
    /// The old and the new attributes of the inodes whose data, entries or metadata differ.
    pub(crate) modified: Vec<(Attributes, Attributes)>,
}

/// Entries by directory, name and inode. They are boxed, because about half of the map's slots are empty.
type Entries = BTreeMap<(InodeId, Name, InodeId), Box<Entry>>;

impl Delta {
    /// Works like [`Self::between`]. Without an old tree, there are no common inodes.
    pub(crate) async fn since(old: Option<&Tree>, new: &Tree) -> Result<Self> {
        match old {
            Some(old) => Self::between(old, new).await,
            None => Ok(Self::default()),
        }
    }

    pub(crate) async fn between(old: &Tree, new: &Tree) -> Result<Self> {
        if old.snapshot <= new.snapshot {
            return Self::forward(old, new).await;
        }
        let Self { removed, added, modified } = Self::forward(new, old).await?;
        Ok(Self { removed: added, added: removed, modified: modified.into_iter().map(|(a, b)| (b, a)).collect() })
    }

    #[boxed]
    async fn forward(older: &Tree, newer: &Tree) -> Result<Self> {
        let (mut inodes, mut removed, mut added) = (Vec::new(), Entries::new(), Entries::new());
        let mut cursor = Some(ChangeCursor::default());
        while let Some(from) = cursor {
            let page = page(older, newer, from).await?;
            for ChangedInode { older: (older, _), newer: (newer, _), last_cookie } in page.inodes {
                inodes.push((older, newer, last_cookie));
            }
            for ChangedEntry { directory, older, newer } in page.entries {
                insert(&mut removed, entry(directory, older));
                newer.into_iter().for_each(|newer| insert(&mut added, entry(directory, newer)));
            }
            cursor = page.next;
        }
        inodes.sort_unstable_by_key(|(older, ..)| older.inode);
        inodes.dedup_by_key(|(older, ..)| older.inode);
        let directories = inodes.iter().filter(|(older, ..)| older.kind == NodeKind::Directory);
        let directories = Vec::from_iter(directories.map(|(older, _, last_cookie)| (older.inode, *last_cookie)));
        let listed = for_all(directories, |(directory, after)| entries_after(newer.clone(), directory, after)).await?;
        listed.into_iter().flatten().for_each(|entry| insert(&mut added, entry));
        // An entry that was moved away and back has a new cookie.
        removed.retain(|key, _| added.remove(key).is_none());
        let parents = BTreeSet::from_iter(removed.keys().chain(added.keys()).map(|(parent, ..)| *parent));
        let modified = for_all(inodes, |(before, after, _)| {
            let (older, newer) = (older.clone(), newer.clone());
            let has_new_data = after.kind == NodeKind::File && before.data_version != after.data_version;
            let is_certain = has_new_data || parents.contains(&after.inode);
            async move {
                let differs = is_certain || older.metadata(&before).await? != newer.metadata(&after).await?;
                Ok(differs.then_some((before, after)))
            }
        })
        .await?;
        Ok(Self {
            removed: removed.into_values().map(|entry| *entry).collect(),
            added: added.into_values().map(|entry| *entry).collect(),
            modified: modified.into_iter().flatten().collect(),
        })
    }
}

async fn page(older: &Tree, newer: &Tree, from: ChangeCursor) -> Result<ChangePage> {
    if older.top != newer.top {
        return Err(Error::Unrelated);
    }
    let comparison = Comparison { older: older.snapshot, newer: newer.snapshot, top: newer.top };
    match newer.client.snapshot_changes(comparison, from).await {
        Err(ClientError::Fs(FsError::Invalid)) => Err(Error::Unrelated),
        page => page.map_err(Error::of_read),
    }
}

fn entry(parent: InodeId, NamedInode { name, inode, kind }: NamedInode) -> Entry {
    Entry { place: Place { parent, name }, inode, kind, attributes: None }
}

fn insert(entries: &mut Entries, entry: Entry) {
    entries.insert((entry.place.parent, entry.place.name.clone(), entry.inode), Box::new(entry));
}

async fn entries_after(tree: Tree, directory: InodeId, cookie: u64) -> Result<Vec<Entry>> {
    let (mut all, mut next) = (Vec::new(), Some(cookie));
    while let Some(after) = next {
        let (entries, cookie) = tree.entries(directory, after).await?;
        all.extend(entries);
        next = cookie;
    }
    Ok(all)
}
