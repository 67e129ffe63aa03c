//! The paths by which error messages name files. They are relative to the top of a tree, whose own path is `.`.

use std::collections::HashMap;

use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_runtime::boxed;

use crate::tree::Tree;

/// The path of the top.
pub(crate) const TOP: &str = ".";
/// Only the end of a longer path is kept, so that the paths of a deep tree take little memory.
const PATH_BYTES: usize = 1024;

/// Returns the path of an entry.
pub(crate) fn join(directory: &str, name: &Name) -> String {
    let name = String::from_utf8_lossy(name.as_bytes());
    let path = if directory == TOP { name.into_owned() } else { format!("{directory}/{name}") };
    let excess = path.len().saturating_sub(PATH_BYTES);
    match path.match_indices('/').find(|(at, _)| *at >= excess) {
        Some((at, _)) if excess > 0 => format!("...{}", &path[at..]),
        _ => path,
    }
}

/// Returns the quoted path of an inode, or its number if the path cannot be found.
#[boxed]
pub(crate) async fn name_in(tree: &Tree, inode: InodeId) -> String {
    let mut places = HashMap::new();
    if tree.find_ancestors([inode].into(), &mut places).await.is_err() {
        return format!("inode {inode}");
    }
    let upwards = Vec::from_iter(std::iter::successors(places.get(&inode), |place| places.get(&place.parent)));
    format!("{:?}", upwards.into_iter().rfold(TOP.to_owned(), |path, place| join(&path, &place.name)))
}
