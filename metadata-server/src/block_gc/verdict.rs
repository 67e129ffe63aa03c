//! Decides whether a commit may reference a block that was stored some time earlier.

use cairn_proto::ids::Generation;

use super::Watermark;

/// The decision of `apply` for one block of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The replicas that the sender counted exist and will not be deleted.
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
/// `put` is the lowest generation among the replicas that the sender counts. `condemned` is the generation in the
/// block's deletion record, if it has one. The record remains until it is closed, even after a commit has referenced
/// the block again. `is_referenced` is true if any file currently references the block.
pub fn may_refer(
    watermark: &Watermark,
    condemned: Option<Generation>,
    is_referenced: bool,
    put: Generation,
) -> Verdict {
    let stays = match condemned {
        // Deletes for this generation are in progress. They do not affect replicas that were put since it began.
        Some(condemned) => put >= condemned,
        // A referenced block was checked earlier, and cannot have been condemned since. Any other block that was put
        // below the floor may have been condemned and deleted, with no record left.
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
