//! The reference for the stamps: who could reach and read each file just before its removal, and which grant covered it.
//! Whatever changes later, nobody else may see it, and a confined client keeps what was its own.

use std::collections::{BTreeMap, BTreeSet};

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::posix_acl::{AclEntry, AclKind, AclTag, PosixAcl};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::metadata::{AttributeChanges, Mutation, NodeKind, RenameMode};
use cairn_proto::protocol::trash::{ShownPage, TrashKey, TrashReply, TrashRequest};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::model_snapshots::bytes_of;
use super::model_trash::{bytes, change, set_xattr, with_trash};
use super::tree::Files;
use crate::command::{Action, TrashChange};
use crate::migrate::rules::Rule;
use crate::ops::stamps::REMEMBERED_MOVES;
use crate::storage::ReadView;
use crate::test_kit::builders::{ROOT, chmod, named};
use crate::trash::{self, Viewer, WithRemoved};
use crate::{access, read};

/// Returns a file system whose users can browse the trash.
pub(super) fn browsable() -> Files {
    let mut files = with_trash(86_400);
    files.machine.raise_to(Rule::Stamps.level());
    change(&mut files, TrashChange::Browse { on: true });
    files
}

pub(super) fn ask(files: &Files, viewer: Viewer, request: TrashRequest) -> Result<TrashReply, FsError> {
    trash::answer(&files.machine.base, viewer, files.machine.now(), &request).unwrap()
}

pub(super) fn shown(files: &Files, viewer: Viewer, directory: InodeId, name: Option<Name>) -> ShownPage {
    match ask(files, viewer, TrashRequest::Shown { directory, name, after: None }) {
        Ok(TrashReply::Shown(page)) => page,
        other => panic!("{other:?}"),
    }
}

/// Returns the keys that `cairnctl trash` gets.
pub(super) fn listed(files: &Files, viewer: Viewer, directory: InodeId) -> Vec<TrashKey> {
    match ask(files, viewer, TrashRequest::Entries { directory, name: None, after: None }) {
        Ok(TrashReply::Entries(page, None)) => page.into_iter().map(|entry| entry.key).collect(),
        Err(FsError::Stale) => Vec::new(),
        other => panic!("{other:?}"),
    }
}

pub(super) fn grant(files: &mut Files, grant: Grant) -> Viewer {
    files.machine.act(Action::Grant { certificate: "guest".to_owned(), grant: Some(grant) });
    Viewer::confined(&files.machine.base, "guest", grant.folder).unwrap()
}

/// Sets an ACL that gives user 3 some permissions. The owner has `own`, and others may search.
pub(super) fn set_acl(inode: InodeId, own: u8, permissions: u8) -> Mutation {
    let tags = [AclTag::UserObj, AclTag::User(3), AclTag::GroupObj, AclTag::Mask, AclTag::Other];
    let entries =
        tags.into_iter().zip([own, permissions, 5, 5, 1]).map(|(tag, permissions)| AclEntry { tag, permissions });
    let acl = Some(PosixAcl::new(entries.collect()).unwrap().to_xattr());
    Mutation::SetAcl { inode, kind: AclKind::Access, acl, clear_sgid: false }
}

pub(super) fn chown(inode: InodeId, uid: Option<u32>, gid: Option<u32>) -> Mutation {
    Mutation::SetAttributes { inode, changes: AttributeChanges { uid, gid, ..AttributeChanges::default() } }
}

/// Each user is in the group with the same number.
const USERS: [u32; 3] = [1, 2, 3];
const READ: u32 = 4;
const SEARCH: u32 = 1;

/// Checks a permission as a kernel does, except that an owner can give itself any.
fn may(view: &dyn ReadView, user: u32, inode: InodeId, bit: u32) -> bool {
    let facts = access::facts(view, Default::default(), inode).unwrap().unwrap();
    let (own, entries) = (facts.attributes, facts.acl.as_ref().map_or(&[][..], PosixAcl::entries));
    let of = |tag| entries.iter().find(|entry| entry.tag == tag).map(|entry| u32::from(entry.permissions));
    let allowed = match of(AclTag::User(user)) {
        _ if own.uid == user => 7,
        Some(permissions) => permissions & (own.mode >> 3),
        None if own.gid == user => of(AclTag::GroupObj).unwrap_or(7) & (own.mode >> 3),
        None => own.mode,
    };
    allowed & bit != 0
}

/// The facts just before a removal.
struct Removed {
    place: (InodeId, Name),
    inode: InodeId,
    /// For each user, whether it could reach the name, list it, and read the inode.
    rights: BTreeMap<u32, [bool; 3]>,
    bytes: BTreeMap<u64, u8>,
    /// Whether the grant covered it, and has not changed since.
    is_covered: bool,
    moves: BTreeMap<InodeId, usize>,
}

struct Run {
    files: Files,
    /// The parents of the existing and the removed directories.
    parents: BTreeMap<InodeId, InodeId>,
    /// How often each directory has moved.
    moves: BTreeMap<InodeId, usize>,
    /// All removals. The position of each is its ID minus 1.
    removed: Vec<Removed>,
    folder: InodeId,
    guest: Viewer,
    /// How often an entry was seen by a user, withheld, seen by the guest, and hidden from it inside its grant.
    counts: [usize; 4],
}

impl Run {
    /// Returns a directory and its ancestors.
    fn chain(&self, directory: InodeId) -> Vec<InodeId> {
        std::iter::successors(Some(directory), |at| self.parents.get(at).copied()).collect()
    }

    fn before_removal(&self, parent: InodeId, name: &Name) -> Option<Removed> {
        let (base, chain) = (&self.files.machine.base, self.chain(parent));
        let entry = read::entry(base, parent, name.as_bytes()).unwrap()?;
        let rights = |user| {
            let reaches = chain.iter().all(|at| may(base, user, *at, SEARCH));
            let lists = may(base, user, parent, READ) && chain[1..].iter().all(|at| may(base, user, *at, SEARCH));
            (user, [reaches, lists, reaches && may(base, user, entry.inode, READ)])
        };
        Some(Removed {
            place: (parent, name.clone()),
            inode: entry.inode,
            rights: USERS.map(rights).into(),
            bytes: if entry.kind == NodeKind::File { bytes(&self.files, entry.inode) } else { BTreeMap::new() },
            is_covered: chain.contains(&self.folder),
            moves: self.moves.clone(),
        })
    }

    fn mutate(&mut self, mutation: Mutation, is_logged: bool) {
        let victim = match &mutation {
            Mutation::Unlink { parent, name }
            | Mutation::RemoveDirectory { parent, name }
            | Mutation::Rename { new_parent: parent, new_name: name, mode: RenameMode::Replace, .. } => {
                self.before_removal(*parent, name)
            }
            _ => None,
        };
        if is_logged && victim.is_some() {
            self.files.batch(vec![mutation]);
        } else {
            _ = self.files.attempt(mutation);
        }
        let base = &self.files.machine.base;
        if trash::summary(base, self.files.machine.now()).unwrap().entries > self.removed.len() as u64 {
            self.removed.push(victim.unwrap());
        }
        for directory in self.files.inodes(NodeKind::Directory).into_iter().skip(1) {
            let parent = read::named_inode(base, directory).unwrap().parent;
            if self.parents.insert(directory, parent).is_some_and(|before| before != parent) {
                *self.moves.entry(directory).or_default() += 1;
            }
        }
    }

    /// Follows a user into the view of a directory that it can reach.
    fn browse(&mut self, user: u32, directory: InodeId) {
        let mut below = Vec::new();
        let (files, view) = (&self.files, WithRemoved(&self.files.machine.base));
        let last = |name: &Name| self.removed.iter().rfind(|one| one.place == (directory, name.clone())).unwrap();
        if may(&view, user, directory, READ) {
            let page = shown(files, Viewer::UNCONFINED, directory, None);
            self.counts[1] += usize::from(page.withholds);
            for (name, _) in &page.entries {
                let name = named(String::from_utf8_lossy(name.as_bytes()).trim_start_matches("WITHHELD."));
                assert!(last(&name).rights[&user][1], "{user} lists {page:?}");
            }
        }
        for name in ["a", "ab", "b"].map(named).into_iter().filter(|_| may(&view, user, directory, SEARCH)) {
            let Some((_, found)) = shown(files, Viewer::UNCONFINED, directory, Some(name.clone())).entries.pop() else {
                continue;
            };
            let (removed, what) = (last(&name), format!("{user} gets {name:?} in {directory}"));
            assert!(removed.rights[&user][0] && removed.inode == found.inode, "{what}");
            assert!(removed.rights[&user][2] || !may(&view, user, found.inode, READ), "{what}");
            match found.kind {
                NodeKind::File => assert_eq!(bytes_of(&view, &files.blocks, found.inode), removed.bytes, "{what}"),
                _ => below.push(found.inode),
            }
            self.counts[0] += 1;
        }
        below.into_iter().for_each(|directory| self.browse(user, directory));
    }

    fn compare(&mut self) {
        let live = self.files.inodes(NodeKind::Directory);
        for (user, &directory) in USERS.into_iter().flat_map(|user| live.iter().map(move |at| (user, at))) {
            if self.chain(directory).iter().all(|at| may(&self.files.machine.base, user, *at, SEARCH)) {
                self.browse(user, directory);
            }
        }
        let directories = BTreeSet::from_iter(self.removed.iter().map(|one| one.place.0));
        let seen = directories.into_iter().flat_map(|directory| listed(&self.files, self.guest, directory));
        let seen = BTreeSet::from_iter(seen.map(|key| key.id));
        let is_remembered = |one: &Removed| {
            self.moves.iter().all(|(at, now)| now - one.moves.get(at).unwrap_or(&0) <= REMEMBERED_MOVES)
        };
        for (id, one) in (1..).zip(&self.removed) {
            let (chain, (parent, name)) = (self.chain(one.place.0), one.place.clone());
            let is_inside = chain.contains(&self.folder) && live.contains(&self.folder);
            // The entries in a removed directory can be found only through that directory's own entry.
            let mut path = self.removed.iter().filter(|other| chain.contains(&other.inode));
            let is_own = one.is_covered && is_remembered(one) && path.all(|at| at.is_covered && is_remembered(at));
            let is_seen = seen.contains(&id);
            assert!(!is_seen || (is_inside && one.is_covered), "the guest sees entry {id}");
            assert!(is_seen || !(is_inside && is_own), "the guest has lost entry {id}");
            let key = TrashKey { parent, name, id };
            assert!(is_seen || !trash::may_read(&self.files.machine.base, self.guest, &key).unwrap(), "{key:?}");
            self.counts[2] += usize::from(is_seen);
            self.counts[3] += usize::from(is_inside && !is_seen);
        }
    }

    fn step(&mut self, rng: &mut StdRng) {
        let directories = self.files.inodes(NodeKind::Directory);
        let inode = *[directories.clone(), self.files.inodes(NodeKind::File)].concat().choose(rng).unwrap();
        let user = *USERS.choose(rng).unwrap();
        let mutation = match rng.random_range(0..80) {
            0..6 => chmod(inode, *[0o700, 0o755, 0o755, 0o555, 0o750, 0o711, 0o705].choose(rng).unwrap()),
            6 => chown(inode, Some(user), None),
            7 => chown(inode, None, Some(user)),
            8 | 9 => set_acl(inode, 7, *[0, 5].choose(rng).unwrap()),
            10 => Mutation::SetAcl { inode, kind: AclKind::Access, acl: None, clear_sgid: false },
            11 => set_xattr(inode, "user.a"),
            12 if directories.len() > 1 && (!directories.contains(&self.folder) || rng.random_ratio(1, 3)) => {
                let folder = *directories[1..].choose(rng).unwrap();
                self.removed.iter_mut().for_each(|one| one.is_covered &= folder == self.folder);
                (self.folder, self.guest) = (folder, grant(&mut self.files, Grant { folder, ..Grant::ALL }));
                return;
            }
            13..19 => return self.compare(),
            _ => {
                let mut mutation = self.files.random_change(rng);
                if let Mutation::Create { mode, uid, gid, .. } = &mut mutation {
                    (*mode, *uid, *gid) = (*[0o700, 0o755, 0o755].choose(rng).unwrap(), user, user);
                }
                mutation
            }
        };
        self.mutate(mutation, rng.random());
    }
}

#[test]
fn nobody_sees_a_removed_file_who_could_not_before() {
    let mut counts = [0; 4];
    for seed in 0..12 * cairn_testing::scale() as u32 {
        eprintln!("seed {seed}");
        let (mut files, mut rng) = (browsable(), StdRng::seed_from_u64(seed.into()));
        let folder = files.directory(ROOT, "granted");
        let guest = grant(&mut files, Grant { folder, ..Grant::ALL });
        let (parents, (moves, removed)) = (BTreeMap::from([(folder, ROOT)]), Default::default());
        let mut run = Run { files, parents, moves, removed, folder, guest, counts };
        (0..1000).for_each(|_| run.step(&mut rng));
        run.files.check();
        counts = run.counts;
    }
    assert!(counts.iter().all(|count| *count > 10), "{counts:?}");
}
