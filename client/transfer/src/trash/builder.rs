//! Builds the gaps of a plan under temporary names. Only when all are complete and durable do they get their names.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::path::Path;

use bytes::Bytes;
use cairn_client::api::{Client, Resolved, View};
use cairn_client::cluster::ClientError;
use cairn_proto::ids::InodeId;
use cairn_proto::leftovers::database_of;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::{NewNode, NodeKind, RenameMode};
use cairn_proto::protocol::publication::{self, Condition, LABEL_XATTR, Publication};
use cairn_proto::protocol::quotas::Usage;
use cairn_proto::protocol::trash::TrashRequest;
use cairn_proto::typed;
use cairn_runtime::boxed;

use super::contents::{explain, recall, versions};
use super::plan::{Item, Plan, live_tree};
use super::staging::{STAGING, Staging};
use crate::applier::Applier;
use crate::change::{Action, Change, Content, Place, Sink};
use crate::directory::Directory;
use crate::error::{Error, Result};
use crate::metadata::Metadata;
use crate::progress::{Amount, Progress, Stage};
use crate::room::Room;
use crate::window::{Window, for_all};

/// Fills the gaps, and returns those that another client has filled first. `needs` is what each directory gains.
pub(super) async fn fill(
    staging: &Staging,
    plan: &mut Plan,
    needs: &[(InodeId, Usage)],
    progress: &Progress,
) -> Result<HashSet<usize>> {
    // The changes have no top, since each gap starts in a staging directory.
    let applier = Applier::new(&Directory::of(&staging.client, InodeId::ROOT), InodeId(0), None);
    let mut builder = Builder { staging, plan, directories: HashMap::new() };
    builder.open_directories(&applier).await?;
    let room = match needs {
        [(parent, need)] => {
            Room::for_staging(&Directory::of(&staging.client, *parent), builder.directories[parent], *need).await?
        }
        _ => Room::default(),
    };
    let built = builder.build(applier, progress).await;
    let released = room.release().await;
    built.and(released)?;
    let taken = builder.publish().await?;
    builder.copy_labels(&taken).await?;
    Ok(taken)
}

struct Builder<'a> {
    staging: &'a Staging,
    plan: &'a mut Plan,
    /// The staging directory of each live directory that has gaps.
    directories: HashMap<InodeId, InodeId>,
}

/// What is done for an item. A directory is finished separately, after its entries.
#[derive(Clone, Copy)]
enum Work {
    Link,
    Create { has_links: bool },
    Finish,
}

impl Builder<'_> {
    /// Returns a temporary place that belongs to a gap. The gap's top has the number 0.
    fn temporary(&self, top: usize, number: u64) -> Place {
        let Place { parent, name } = &self.plan.items[top].place;
        Place { parent: self.directories[parent], name: self.staging.name_for(name, number) }
    }

    #[boxed]
    async fn build(&mut self, mut applier: Applier, progress: &Progress) -> Result<()> {
        let linked = self.link_survivors(&applier).await?;
        let work = self.work(linked.clone());
        progress.begin(Stage::Copying, Some(self.total(&work)));
        let pushed = self.push(work, &mut progress.counting(&mut applier)).await;
        applier.finish(pushed).await?;
        self.mark_changed(&linked).await?;
        self.copy_settings().await
    }

    async fn open_directories(&mut self, applier: &Applier) -> Result<()> {
        let mut paths = BTreeMap::new();
        for top in self.plan.tops() {
            let Item { path, place, .. } = &self.plan.items[top];
            paths.entry(place.parent).or_insert_with(|| path.with_file_name(STAGING).to_string_lossy().into_owned());
        }
        let all = Vec::from_iter(paths.clone());
        let opened = for_all(all, |(parent, path)| self.staging.clone().open(parent, path)).await?;
        for ((parent, path), directory) in paths.into_iter().zip(opened) {
            applier.stop_inheritance(directory).await?;
            applier.identify(directory.inode, directory.inode, path);
            self.directories.insert(parent, directory.inode);
        }
        Ok(())
    }

    /// Returns the originals that need no copy, because they or their earlier copies can get further names.
    async fn link_survivors(&mut self, applier: &Applier) -> Result<HashSet<InodeId>> {
        let mut candidates = BTreeMap::new();
        for (index, Item { original, entry, .. }) in self.plan.items.iter().enumerate() {
            // While a client is silent, all removed files stay open. They have no link, and usually no writer.
            let survivor = entry
                .as_ref()
                .filter(|entry| entry.survives && (original.links > 0 || entry.may_be_incomplete))
                .map(|entry| entry.inode);
            if let Some(live) = self.plan.copies.get(&original.inode).copied().or(survivor) {
                candidates.entry(original.inode).or_insert((index, live));
            }
        }
        let candidates = Vec::from_iter(candidates.into_values());
        let outcomes = for_all(candidates.clone(), |(index, live): (usize, InodeId)| {
            let item = self.plan.items[index].clone();
            try_link(self.staging.clone(), live, self.temporary(item.top, item.original.inode.0), item)
        });
        let (outcomes, mut linked) = (outcomes.await?, HashSet::new());
        for ((index, live), outcome) in candidates.into_iter().zip(outcomes) {
            let item = &mut self.plan.items[index];
            if let Some(current) = outcome {
                *item = current;
            } else {
                applier.identify(item.original.inode, live, item.path.to_string_lossy().into_owned());
                linked.insert(item.original.inode);
            }
        }
        Ok(linked)
    }

    fn work(&self, mut existing: HashSet<InodeId>) -> Vec<(usize, Work)> {
        let items = self.plan.items.iter().map(|item| &item.original).enumerate();
        let last: HashMap<InodeId, usize> = items.clone().map(|(index, original)| (original.inode, index)).collect();
        let names = items.clone().map(|(index, original)| match existing.insert(original.inode) {
            true => (index, Work::Create { has_links: last[&original.inode] != index }),
            false => (index, Work::Link),
        });
        let directories = items.filter(|(_, original)| original.kind == NodeKind::Directory);
        names.chain(directories.rev().map(|(index, _)| (index, Work::Finish))).collect()
    }

    fn total(&self, work: &[(usize, Work)]) -> Amount {
        let mut total = Amount::default();
        for (index, _) in work.iter().filter(|(_, work)| matches!(work, Work::Create { .. })) {
            let item = &self.plan.items[*index];
            total.inodes += 1;
            if let Some(action) = data_of(item) {
                total.add(&Change { inode: item.original.inode, action });
            }
        }
        total
    }

    async fn push(&self, work: Vec<(usize, Work)>, sink: &mut dyn Sink) -> Result<()> {
        let mut window = Window::<Vec<Change>>::new();
        for (index, work) in work {
            for change in window.make_room().await?.unwrap_or_default() {
                sink.push(change).await?;
            }
            let mut item = self.plan.items[index].clone();
            if item.top == index {
                item.place = self.temporary(index, 0);
            }
            window.start(0, changes(self.staging.client.clone(), item, work));
        }
        while let Some(prepared) = window.next().await? {
            for change in prepared {
                sink.push(change).await?;
            }
        }
        Ok(())
    }

    /// Marks the copies of surviving files that were written in the meantime. Contents that came with their entry were
    /// read in one step.
    async fn mark_changed(&mut self, linked: &HashSet<InodeId>) -> Result<()> {
        let copied = Vec::from_iter((0..self.plan.items.len()).filter(|index| {
            let Item { entry, original, .. } = &self.plan.items[*index];
            entry.as_ref().is_some_and(|entry| entry.survives && entry.contents.is_none())
                && !linked.contains(&original.inode)
        }));
        let (client, items) = (&self.staging.client, &self.plan.items);
        let current = for_all(copied.clone(), |index: usize| read_again(client.clone(), items[index].clone())).await?;
        for (index, now) in copied.into_iter().zip(current) {
            if let Item { entry: Some(entry), original, .. } = &mut self.plan.items[index] {
                entry.may_be_incomplete |= now.original.data_version != original.data_version;
            }
        }
        Ok(())
    }

    /// The settings come after the contents, so that a returning quota never refuses them.
    async fn copy_settings(&self) -> Result<()> {
        let client = &self.staging.client;
        for Item { path, top, entry, .. } in &self.plan.items {
            let Some(entry) = entry.as_ref().filter(|entry| entry.has_settings) else { continue };
            let Place { parent, name } = self.temporary(*top, 0);
            let start = self.staging.bounded(client.lookup(parent, name)).await?.inode;
            let below = path.strip_prefix(&self.plan.items[*top].path).expect("an item lies below the top of its gap");
            let Resolved::Directory(copy) = client.resolve(View::Cached, start, below).await? else {
                return Err(Error::TrashChanged);
            };
            client
                .trash(typed!(TrashRequest::CopySettings { original: entry.key.clone(), copy }))
                .await
                .map_err(explain)?;
        }
        Ok(())
    }

    /// Gives the gaps their names. A log follows its database, and stays out if another client has taken that name.
    async fn publish(&self) -> Result<HashSet<usize>> {
        let items = &self.plan.items;
        let database = |top: &usize| database_of(&items[*top].path, items[*top].entry.as_ref()?);
        let (logs, others): (Vec<_>, Vec<_>) = self.plan.tops().into_iter().partition(|top| database(top).is_some());
        let mut taken = self.rename(others).await?;
        let lost: HashSet<&Path> = taken.iter().map(|top| items[*top].path.as_path()).collect();
        let (strays, logs): (Vec<_>, Vec<_>) =
            logs.into_iter().partition(|top| database(top).is_some_and(|path| lost.contains(path.as_path())));
        taken.extend(strays);
        taken.extend(self.rename(logs).await?);
        Ok(taken)
    }

    /// A label tells S3 that a directory is no object. A rename would end it, so the labels come last.
    async fn copy_labels(&self, taken: &HashSet<usize>) -> Result<()> {
        let labeled = self.plan.items.iter().filter(|Item { top, original, .. }| {
            original.kind == NodeKind::Directory && original.xattrs.may_have(LABEL_XATTR) && !taken.contains(top)
        });
        let labeled = Vec::from_iter(labeled.cloned());
        for_all(labeled, |item: Item| copy_label(self.staging.clone(), item)).await.map(drop)
    }

    /// Returns the gaps whose names are taken.
    async fn rename(&self, tops: Vec<usize>) -> Result<HashSet<usize>> {
        let renamed = for_all(tops, |top: usize| {
            let (from, Item { path, place: to, .. }) = (self.temporary(top, 0), self.plan.items[top].clone());
            let rename =
                self.staging.client.rename((from.parent, from.name), (to.parent, to.name), RenameMode::NoReplace);
            let rename = self.staging.bounded(rename);
            async move {
                match rename.await {
                    Ok(()) => Ok(None),
                    Err(ClientError::Fs(FsError::Exists)) => Ok(Some(top)),
                    Err(cause) => Err(Error::Destination { path: Some(path.to_string_lossy().into_owned()), cause }),
                }
            }
        });
        Ok(renamed.await?.into_iter().flatten().collect())
    }
}

/// Does nothing if the copy has been moved or labeled in the meantime.
async fn copy_label(staging: Staging, Item { path, place, original, entry, .. }: Item) -> Result<()> {
    let (client, Some(entry)) = (&staging.client, entry) else { return Ok(()) };
    let label = client.trash(typed!(TrashRequest::Label(entry.key))).await.map_err(explain)?;
    if label.is_empty() {
        return Ok(());
    }
    let above = path.parent().unwrap_or(Path::new("/"));
    let Resolved::Directory(parent) = client.resolve(View::Cached, InodeId::ROOT, above).await? else { return Ok(()) };
    let publication = Publication {
        parent,
        name: place.name,
        content: publication::Content::Directory,
        condition: Condition::Labeled(Bytes::new()),
        mode: original.mode,
        umask: 0,
        uid: original.uid,
        gid: original.gid,
        xattrs: Vec::new(),
        label,
    };
    match staging.bounded(client.publish(publication)).await {
        Ok(_) | Err(ClientError::Fs(FsError::NotFound | FsError::Stale | FsError::NotDirectory)) => Ok(()),
        Err(cause) => Err(Error::Destination { path: Some(path.to_string_lossy().into_owned()), cause }),
    }
}

/// Gives a live file a temporary name, which also keeps it alive. If that is not possible, returns the item to copy.
async fn try_link(staging: Staging, live: InodeId, place: Place, item: Item) -> Result<Option<Item>> {
    let client = &staging.client;
    match staging.bounded(client.link(live, place.parent, place.name)).await {
        Ok(_) => return Ok(None),
        Err(ClientError::Fs(_)) => {}
        Err(error) => return Err(error.into()),
    }
    read_again(client.clone(), item).await.map(Some)
}

/// Returns an item with the present state of its original.
async fn read_again(client: Client, item: Item) -> Result<Item> {
    recall(client.clone(), item.original.inode).await?;
    let key = item.entry.as_ref().ok_or(Error::TrashChanged)?.key.clone();
    let current = versions(client.clone(), key.parent, key.name.clone()).await?;
    let entry = current.into_iter().find(|entry| entry.key == key).ok_or(Error::TrashChanged)?;
    Ok(Item { original: entry.attributes.ok_or(Error::TrashChanged)?, entry: Some(entry), ..item })
}

/// Writing a small file needs no request of its own.
fn data_of(Item { original, entry, .. }: &Item) -> Option<Action> {
    let entry = entry.as_ref().filter(|_| original.kind == NodeKind::File && original.allocated > 0)?;
    let whole = entry.contents.clone().filter(|bytes| bytes.len() as u64 == original.size);
    let content = whole.map_or_else(|| Content::Removed(entry.key.clone()), Content::Bytes);
    (original.size > 0).then_some(Action::Write { offset: 0, length: original.size, content })
}

async fn changes(client: Client, item: Item, work: Work) -> Result<Vec<Change>> {
    let (inode, kind, place) = (item.original.inode, item.original.kind, item.place.clone());
    let mut actions = Vec::new();
    match work {
        Work::Link => actions.push(Action::Link { place, kind }),
        Work::Finish => actions.push(Action::Finish(metadata(&client, &item).await?)),
        Work::Create { has_links } => {
            let node = match item.entry.as_ref().and_then(|entry| entry.contents.clone()) {
                Some(target) if kind == NodeKind::Symlink => NewNode::Symlink(target),
                _ => live_tree(&client).node(&item.original).await?,
            };
            actions.push(Action::Create { place, node, has_links });
            actions.extend(data_of(&item));
            if kind != NodeKind::Directory {
                actions.push(Action::Finish(metadata(&client, &item).await?));
            }
        }
    }
    Ok(actions.into_iter().map(|action| Change { inode, action }).collect())
}

async fn metadata(client: &Client, item: &Item) -> Result<Metadata> {
    let Some(entry) = &item.entry else { return live_tree(client).metadata(&item.original).await };
    let (mut xattrs, mut has_more) = (Vec::<(Bytes, Bytes)>::new(), item.original.xattrs.any());
    while has_more {
        let after = xattrs.last().map(|(name, _)| name.clone());
        let request = typed!(TrashRequest::Xattrs { entry: entry.key.clone(), after });
        let (page, more) = client.trash(request).await.map_err(explain)?;
        xattrs.extend(page);
        has_more = more;
    }
    Ok(Metadata::new(&item.original, xattrs))
}
