//! Decides whether a commit may reference a block that was stored some time earlier.

use cairn_proto::ids::Generation;

use super::Watermark;

/// The decision of `apply` for one block of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The replicas that the commit relies on exist and will not be deleted.
    Accept,
    /// The replicas may have been deleted, or may be deleted soon. Nothing was changed. The sender must put the block
    /// again with this generation or a newer one, and then repeat the commit.
    PutAgain {
        /// The newest generation.
        generation: Generation,
    },
}

/// Decides whether a commit may reference a block.
///
/// `put` is the lowest generation among the replicas that the commit relies on. `condemned` is the generation in the
/// block's deletion record, if the block has such a record. The record remains until the leader removes it, even after
/// a commit has referenced the block again. `is_referenced` is true if any file currently references the block.
pub fn may_refer(
    watermark: &Watermark,
    condemned: Option<Generation>,
    is_referenced: bool,
    put: Generation,
) -> Verdict {
    let stays = match condemned {
        // The block was marked for deletion in generation `condemned`, and its older replicas are being deleted. Only
        // replicas that were stored in that generation or later are safe.
        Some(condemned) => put >= condemned,
        // The block has no deletion record. If a file references the block, the block is safe: the commit that added
        // the reference checked the block, and a referenced block is never marked for deletion. An unreferenced block
        // is safe only if it was stored in generation `floor` or later. Older replicas may have been deleted, and the
        // record of that deletion may no longer exist.
        None => is_referenced || put >= watermark.floor,
    };
    if stays { Verdict::Accept } else { Verdict::PutAgain { generation: watermark.generation } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_puts_count_only_while_nothing_can_have_deleted_them() {
        let watermark = Watermark { generation: Generation(7), floor: Generation(5) };
        let again = Verdict::PutAgain { generation: Generation(7) };
        for (condemned, is_referenced, put, expected) in [
            (None, false, 5, Verdict::Accept),
            (None, false, 4, again),
            (None, true, 4, Verdict::Accept),
            (Some(Generation(6)), false, 5, again),
            (Some(Generation(6)), true, 5, again),
            (Some(Generation(6)), false, 6, Verdict::Accept),
        ] {
            assert_eq!(may_refer(&watermark, condemned, is_referenced, Generation(put)), expected, "put {put}");
        }
    }
}
