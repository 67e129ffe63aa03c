//! Sends a report of losses to the leader, and collects the paths with which the leader responds.

use std::collections::BTreeSet;

use cairn_proto::ids::{InodeId, RequestId, SessionId};
use cairn_proto::protocol::losses::{LossReport, MAX_LOSS_TEXT_BYTES, MAX_NAMED_LOSSES, MAX_PATHS_PER_RECEIPT, Place};
use cairn_proto::protocol::metadata::{MetadataReply, MetadataRequest};
use cairn_proto::typed;

use super::inventory::Item;
use super::manifest::KnownPaths;
use crate::cluster::ClientError;

/// Reports the items, and adds their paths to `known`. The paths that have arrived remain there after an error or a
/// timeout.
pub(super) async fn tell_leader<F: Future<Output = Result<MetadataReply, ClientError>>>(
    ask: impl Fn(MetadataRequest) -> F,
    session: SessionId,
    (reason, recovery): (&str, Option<String>),
    items: &[Item],
    known: &mut KnownPaths,
) -> Result<(), ClientError> {
    let (report, wanted) = (summary(reason, recovery, items), inodes(items));
    let mut rest = &wanted[..];
    while !rest.is_empty() {
        let page = &rest[..rest.len().min(MAX_PATHS_PER_RECEIPT)];
        let report = LossReport { wanted: page.to_vec(), ..report.clone() };
        let request = typed!(MetadataRequest::ReportLosses { session, report });
        let paths = request.expected.of(ask(request.message).await?)?.paths;
        if !(1..=page.len()).contains(&paths.len()) {
            return Err(ClientError::Protocol { reason: "the response does not match the report".to_owned() });
        }
        rest = &rest[paths.len()..];
        for (inode, path) in page.iter().zip(paths) {
            known.extend(path.map(|path| (*inode, path)));
        }
    }
    Ok(())
}

fn summary(reason: &str, recovery: Option<String>, items: &[Item]) -> LossReport {
    let shortened = |Place { inode, below }: &Place| Place {
        inode: *inode,
        below: below[..below.len().min(MAX_LOSS_TEXT_BYTES + 1)].to_vec(),
    };
    LossReport {
        id: RequestId::random().0,
        reason: reason.to_owned(),
        recovery,
        count: items.len() as u64,
        lost_bytes: items.iter().map(Item::bytes).sum(),
        named: items.iter().take(MAX_NAMED_LOSSES).map(|item| (item.kind, shortened(&item.place))).collect(),
        top: InodeId::ROOT,
        wanted: Vec::new(),
    }
}

/// Returns each inode whose path is needed once, in the order of the items.
fn inodes(items: &[Item]) -> Vec<InodeId> {
    let mut seen = BTreeSet::new();
    let places = items.iter().flat_map(|item| [Some(&item.place), item.target.as_ref()]).flatten();
    places.map(|place| place.inode).filter(|inode| seen.insert(*inode)).collect()
}
