//! The POSIX model of the namespace, including the mode and link count of each file.
//!
//! If the call that created an inode got no reply, the inode's number is unknown. The inode then takes the first number
//! that a later call observes for it.
//!
//! A change of a name is durable when the call returns. A client may buffer a file's new mode until it syncs the file
//! or another client reads the mode. If the client is lost before then, the file may revert to an earlier mode.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::history::{Call, Inode, Life, Operation, Reply};
use super::search::Model;

/// The mode with which files are created.
const FILE_MODE: u32 = 0o644;
/// The root directory.
pub const ROOT: Inode = 1;
/// Numbers from this one upward are placeholders for unknown inode numbers.
const UNKNOWN: Inode = 1 << 60;

/// The model of the namespace.
pub(super) struct Names {
    /// The lives that are lost at some point in the history. No other life can lose changes.
    pub(super) lost: BTreeSet<Life>,
}

/// The state of the namespace. The search keeps thousands of nearly equal states, so they share unchanged nodes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Tree {
    nodes: Arc<BTreeMap<Inode, Arc<Node>>>,
    next_unknown: Inode,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Node {
    Directory(BTreeMap<String, Inode>),
    File(File),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct File {
    mode: u32,
    links: u32,
    /// The life whose mode changes may not be durable yet, and the mode before each of those changes.
    in_memory: Option<(Life, Vec<u32>)>,
}

type Next = Option<Tree>;

impl Default for Tree {
    fn default() -> Self {
        let root = Arc::new(Node::Directory(BTreeMap::new()));
        Self { nodes: Arc::new(BTreeMap::from([(ROOT, root)])), next_unknown: UNKNOWN }
    }
}

impl Tree {
    fn node(&self, inode: Inode) -> Option<&Node> {
        self.nodes.get(&inode).map(|node| &**node)
    }

    fn node_mut(&mut self, inode: Inode) -> Option<&mut Node> {
        Arc::make_mut(&mut self.nodes).get_mut(&inode).map(Arc::make_mut)
    }

    fn insert(&mut self, inode: Inode, node: Node) {
        Arc::make_mut(&mut self.nodes).insert(inode, Arc::new(node));
    }

    fn remove(&mut self, inode: Inode) {
        Arc::make_mut(&mut self.nodes).remove(&inode);
    }

    fn entries(&self, directory: Inode) -> Option<&BTreeMap<String, Inode>> {
        match self.node(directory)? {
            Node::Directory(entries) => Some(entries),
            Node::File(_) => None,
        }
    }

    fn set(&mut self, directory: Inode, name: &str, inode: Option<Inode>) {
        if let Some(Node::Directory(entries)) = self.node_mut(directory) {
            match inode {
                Some(inode) => entries.insert(name.to_owned(), inode),
                None => entries.remove(name),
            };
        }
    }

    fn is_directory(&self, inode: Inode) -> bool {
        matches!(self.node(inode), Some(Node::Directory(_)))
    }

    /// Decrements a file's link count, and removes the file when the count reaches zero.
    fn unlink(&mut self, inode: Inode) {
        if let Some(Node::File(file)) = self.node_mut(inode) {
            file.links -= 1;
            if file.links == 0 {
                self.remove(inode);
            }
        }
    }

    fn within(&self, inode: Inode, ancestor: Inode) -> bool {
        if inode == ancestor {
            return true;
        }
        self.entries(ancestor).is_some_and(|entries| {
            entries.values().any(|child| self.is_directory(*child) && self.within(inode, *child))
        })
    }

    /// Returns whether the inode `stands` can have this number. If `stands` is a placeholder, the number replaces it.
    fn identify(&mut self, stands: Inode, number: Inode) -> bool {
        if stands == number {
            return true;
        }
        if stands < UNKNOWN || self.nodes.contains_key(&number) {
            return false;
        }
        let nodes = Arc::make_mut(&mut self.nodes);
        if let Some(node) = nodes.remove(&stands) {
            nodes.insert(number, node);
        }
        for node in nodes.values_mut() {
            let has_it = matches!(&**node, Node::Directory(entries) if entries.values().any(|entry| *entry == stands));
            if has_it && let Node::Directory(entries) = Arc::make_mut(node) {
                entries.values_mut().filter(|entry| **entry == stands).for_each(|entry| *entry = number);
            }
        }
        true
    }

    fn make(&self, directory: Inode, name: &str, node: Node, number: Option<Inode>) -> Next {
        let mut next = self.clone();
        let number = number.unwrap_or_else(|| {
            next.next_unknown += 1;
            next.next_unknown
        });
        if next.nodes.contains_key(&number) {
            return None;
        }
        next.insert(number, node);
        next.set(directory, name, Some(number));
        Some(next)
    }

    fn create(&self, directory: Inode, name: &str, exclusive: bool, number: Option<Inode>) -> Next {
        match self.entries(directory)?.get(name) {
            None => self.make(directory, name, Node::File(File { mode: FILE_MODE, links: 1, in_memory: None }), number),
            Some(found) if !exclusive && !self.is_directory(*found) => {
                let mut next = self.clone();
                number.is_none_or(|number| next.identify(*found, number)).then_some(next)
            }
            Some(_) => None,
        }
    }

    fn make_directory(&self, directory: Inode, name: &str, number: Option<Inode>) -> Next {
        match self.entries(directory)?.get(name) {
            None => self.make(directory, name, Node::Directory(BTreeMap::new()), number),
            Some(_) => None,
        }
    }

    fn remove_name(&self, directory: Inode, name: &str) -> Next {
        let inode = *self.entries(directory)?.get(name)?;
        if self.is_directory(inode) {
            return None;
        }
        let mut next = self.clone();
        next.set(directory, name, None);
        next.unlink(inode);
        Some(next)
    }

    fn remove_directory(&self, directory: Inode, name: &str) -> Next {
        let inode = *self.entries(directory)?.get(name)?;
        if !self.entries(inode)?.is_empty() {
            return None;
        }
        let mut next = self.clone();
        next.set(directory, name, None);
        next.remove(inode);
        Some(next)
    }

    fn rename(&self, from: &(Inode, String), to: &(Inode, String)) -> Next {
        let inode = *self.entries(from.0)?.get(&from.1)?;
        let target = self.entries(to.0)?.get(&to.1).copied();
        if target == Some(inode) {
            return Some(self.clone());
        }
        if self.is_directory(inode) && self.within(to.0, inode) {
            return None;
        }
        let mut next = self.clone();
        match target {
            None => {}
            Some(target) if self.is_directory(target) => {
                if !self.is_directory(inode) || !self.entries(target)?.is_empty() {
                    return None;
                }
                next.remove(target);
            }
            Some(_) if self.is_directory(inode) => return None,
            Some(target) => next.unlink(target),
        }
        next.set(from.0, &from.1, None);
        next.set(to.0, &to.1, Some(inode));
        Some(next)
    }

    fn link(&self, inode: Inode, directory: Inode, name: &str) -> Next {
        if self.entries(directory)?.contains_key(name) {
            return None;
        }
        let mut next = self.clone();
        let Some(Node::File(file)) = next.node_mut(inode) else { return None };
        file.links += 1;
        next.set(directory, name, Some(inode));
        Some(next)
    }

    fn publish(&self, inode: Inode, directory: Inode, name: &str) -> Next {
        let free = match self.entries(directory)?.contains_key(name) {
            true => self.remove_name(directory, name)?,
            false => self.clone(),
        };
        free.create(directory, name, true, Some(inode))
    }

    fn change_mode(&self, inode: Inode, new: u32) -> Next {
        let mut next = self.clone();
        let Some(Node::File(file)) = next.node_mut(inode) else { return None };
        (file.mode, file.in_memory) = (new, None);
        Some(next)
    }

    /// Changes the mode for a client that is lost later, and may therefore lose the change.
    fn change_mode_in_memory(&self, inode: Inode, new: u32, life: Life) -> Next {
        let mut next = self.clone();
        let Some(Node::File(file)) = next.node_mut(inode) else { return None };
        let mut before =
            file.in_memory.take().filter(|(owner, _)| *owner == life).map_or(Vec::new(), |(_, modes)| modes);
        before.push(std::mem::replace(&mut file.mode, new));
        file.in_memory = Some((life, before));
        Some(next)
    }

    /// Makes a file's buffered mode durable. With `own`, this applies to a mode that `life` has buffered, and otherwise
    /// to a mode that another life has buffered.
    fn settle(&self, inode: Inode, life: Life, own: bool) -> Self {
        let mut next = self.clone();
        let settles = |file: &File| file.in_memory.as_ref().is_some_and(|(owner, _)| (*owner == life) == own);
        if matches!(self.node(inode), Some(Node::File(file)) if settles(file))
            && let Some(Node::File(file)) = next.node_mut(inode)
        {
            file.in_memory = None;
        }
        next
    }

    /// Returns the possible trees after a life is lost: one for each combination of modes that its files may have.
    fn lose(&self, life: Life) -> Vec<Self> {
        let mut trees = vec![self.clone()];
        for (inode, node) in &*self.nodes {
            let Node::File(File { mode, in_memory: Some((owner, before)), .. }) = &**node else { continue };
            if *owner != life {
                continue;
            }
            let with = |tree: &Self, mode: u32| tree.change_mode(*inode, mode).expect("it is a file");
            let modes: BTreeSet<u32> = before.iter().copied().chain([*mode]).collect();
            trees = trees.iter().flat_map(|tree| modes.iter().map(|mode| with(tree, *mode))).collect();
        }
        trees
    }

    /// Returns the tree after a change, or `None` if the change fails.
    fn change(&self, call: &Call, number: Option<Inode>) -> Next {
        match call {
            Call::Create { directory, name, exclusive } => self.create(*directory, name, *exclusive, number),
            Call::MakeDirectory { directory, name } => self.make_directory(*directory, name, number),
            Call::Unlink { directory, name } => self.remove_name(*directory, name),
            Call::RemoveDirectory { directory, name } => self.remove_directory(*directory, name),
            Call::Rename { from, to } => self.rename(from, to),
            Call::Link { inode, directory, name } => self.link(*inode, *directory, name),
            Call::Publish { inode, directory, name } => self.publish(*inode, *directory, name),
            Call::ChangeMode { inode, mode } => self.change_mode(*inode, *mode),
            _ => None,
        }
    }

    fn lookup(&self, directory: Inode, name: &str, number: Inode) -> Next {
        let found = *self.entries(directory)?.get(name)?;
        let mut next = self.clone();
        next.identify(found, number).then_some(next)
    }

    fn list(&self, directory: Inode, found: &BTreeSet<(String, Inode)>) -> Next {
        let entries = self.entries(directory)?;
        if entries.len() != found.len() {
            return None;
        }
        let mut next = self.clone();
        for (name, number) in found {
            let stands = *entries.get(name)?;
            if !next.identify(stands, *number) {
                return None;
            }
        }
        Some(next)
    }
}

impl Model for Names {
    type State = Tree;

    fn step(&self, state: &Tree, event: &Operation) -> Vec<Tree> {
        let same = |right: bool| if right { Some(state.clone()) } else { None };
        let life = event.life;
        let next = match (&event.call, &event.reply) {
            (Call::Lose, _) => return state.lose(life),
            (Call::Sync { inode }, _) => Some(state.settle(*inode, life, true)),
            (Call::Lookup { directory, name }, Reply::Node(number)) => state.lookup(*directory, name, *number),
            (Call::Lookup { directory, name }, Reply::Refused(_)) => {
                same(state.entries(*directory).is_none_or(|entries| !entries.contains_key(name)))
            }
            (Call::List { directory }, Reply::Entries(found)) => state.list(*directory, found),
            (Call::List { directory }, Reply::Refused(_)) => same(state.entries(*directory).is_none()),
            (Call::Stat { inode }, Reply::Attributes(mode, links)) => match state.node(*inode) {
                Some(Node::File(file)) => {
                    (file.mode == *mode && file.links == *links).then(|| state.settle(*inode, life, false))
                }
                Some(Node::Directory(_)) => None,
                // A file without a name may still be open on a client.
                None => same(*links == 0),
            },
            (Call::Stat { inode }, Reply::Refused(_)) => same(!state.nodes.contains_key(inode)),
            // The model does not track files without a name.
            (Call::ChangeMode { inode, .. }, _) if !state.nodes.contains_key(inode) => same(true),
            (Call::ChangeMode { inode, mode }, Reply::Done | Reply::Unknown) if self.lost.contains(&life) => {
                state.change_mode_in_memory(*inode, *mode, life)
            }
            (call, Reply::Refused(_)) => same(state.change(call, None).is_none()),
            (call, Reply::Node(number)) => state.change(call, Some(*number)),
            (call, _) => state.change(call, None),
        };
        next.into_iter().collect()
    }
}
