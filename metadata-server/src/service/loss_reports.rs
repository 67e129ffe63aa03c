//! Receives a client's report of changes that it could not store. The leader finds the paths, which the client does not
//! know, and keeps the report for `cairnctl status`. A session that has ended may report too, because that is when most
//! losses happen. Reports of shared mappings, which can cause losses that no client notices, take the same way.
//! So do the lists of the users whom a loss still stops.

use std::sync::Arc;

use cairn_net::transport::PeerIdentity;
use cairn_proto::grant_rules::Need;
use cairn_proto::ids::{InodeId, SessionId};
use cairn_proto::printable::Printable;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::access::Grant;
use cairn_proto::protocol::load::MAX_PROCESS_NAME;
use cairn_proto::protocol::losses::{
    LossReceipt, LossReport, MAX_LOSS_TEXT_BYTES, MAX_NAMED_LOSSES, MAX_PATHS_PER_RECEIPT, Place, RecordedLoss,
    SharedMapping,
};
use cairn_proto::protocol::metadata::MetadataReply;
use cairn_proto::protocol::stops::{FileFate, MAX_FATES, MAX_REPORTED_STOPS, MAX_STOP_PROCESSES, Stop, StoppedMount};
use cairn_runtime::telemetry::metric_names::LOSS_REPORTS;

use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::Leader;
use crate::leader::recent_reports::Added;
use crate::namespace::{access, ancestry, cluster, former_names};
use crate::storage::{ReadView, StorageError};

/// A receipt ends once the paths that were looked up have this many bytes. This bounds the work and the message.
const MAX_RECEIPT_BYTES: usize = 256 << 10;

/// Records a report, unless it is a repeated one, and responds with the paths that the client wants.
pub(super) async fn record(
    context: &Arc<Context>,
    leader: &Leader,
    (peer, grant): (&PeerIdentity, Grant),
    session: SessionId,
    report: LossReport,
) -> Result<MetadataReply, ServiceError> {
    let (view, time, certificate) = (context.fresh_view().await?, context.clock.wall(), peer.name.clone());
    let id = report.id;
    let (loss, receipt) = read_state(move || {
        let mut named = Vec::new();
        for (kind, place) in report.named.iter().take(MAX_NAMED_LOSSES) {
            named.push((*kind, shortened(&shown_path(&*view, grant, &last_place(&*view, session, place)?)?)));
        }
        let loss = RecordedLoss {
            time,
            session,
            certificate,
            client: cluster::session(&*view, session)?.map(|record| text(&record.client)),
            reason: text(&report.reason),
            recovery: report.recovery.as_deref().map(text),
            count: report.count,
            lost_bytes: report.lost_bytes,
            named,
        };
        Ok((loss, receipt(&*view, (session, grant), report.top, &report.wanted)?))
    })
    .await?;
    if let Added::New { may_log } = leader.losses.add(&peer.name, id, loss.clone(), context.clock.monotonic()) {
        metrics::counter!(LOSS_REPORTS).increment(1);
        if may_log {
            log(&loss);
        }
    }
    Ok(MetadataReply::Losses(receipt))
}

/// Records a report of a shared mapping, once for each certificate and file, and responds with the path of the file.
pub(super) async fn record_mapping(
    context: &Arc<Context>,
    leader: &Leader,
    (peer, grant): (&PeerIdentity, Grant),
    session: SessionId,
    (top, inode): (InodeId, InodeId),
) -> Result<MetadataReply, ServiceError> {
    let (view, time, certificate) = (context.fresh_view().await?, context.clock.wall(), peer.name.clone());
    let (mapping, receipt) = read_state(move || {
        let client = cluster::session(&*view, session)?.map_or(certificate, |record| text(&record.client));
        let path = shortened(&shown_path(&*view, grant, &Place { inode, below: Vec::new() })?);
        Ok((SharedMapping { time, client, path }, receipt(&*view, (session, grant), top, &[inode])?))
    })
    .await?;
    leader.shared_mappings.add(&peer.name, inode.0, mapping, context.clock.monotonic());
    Ok(MetadataReply::Losses(receipt))
}

/// Tells a client what has become of files.
pub(super) async fn fates(
    context: &Arc<Context>,
    (session, grant): (SessionId, Grant),
    top: InodeId,
    inodes: Vec<InodeId>,
) -> Result<MetadataReply, ServiceError> {
    let view = context.fresh_view().await?;
    let fate = move |inode: InodeId| -> Result<FileFate, StorageError> {
        let path = receipt(&*view, (session, grant), top, &[inode])?.paths.pop().flatten();
        Ok(FileFate {
            kind: former_names::kind_within(&*view, inode, grant.folder)?,
            path: path.as_deref().map(shortened),
            are_locks_unused: former_names::are_locks_unused(&*view, session, inode)?,
        })
    };
    read_state(move || inodes.into_iter().take(MAX_FATES).map(fate).collect()).await.map(MetadataReply::FileFates)
}

/// Replaces the stops of a session's mount.
pub(super) fn record_stops(
    context: &Context,
    leader: &Leader,
    session: SessionId,
    count: u64,
    stops: Vec<Stop>,
) -> Result<MetadataReply, ServiceError> {
    let record = cluster::session(&*context.group.view(), session).map_err(broken)?;
    let client = text(&record.ok_or(ServiceError::SessionEnded { session })?.client);
    let process = |(pid, name): &(u32, String)| (*pid, name.chars().take(MAX_PROCESS_NAME).collect());
    let bounded = |stop: &Stop| Stop {
        path: stop.path.as_deref().map(shortened),
        processes: stop.processes.iter().take(MAX_STOP_PROCESSES).map(process).collect(),
        ..*stop
    };
    let stops = stops.iter().take(MAX_REPORTED_STOPS).map(bounded).collect();
    leader.stopped.set(StoppedMount { session, client, count, stops }, context.clock.monotonic());
    Ok(MetadataReply::Done)
}

/// Lists the mounts with stopped users. The stops of a mount end with its session.
pub(super) fn stopped_mounts(context: &Context, leader: &Leader) -> Result<Vec<StoppedMount>, ServiceError> {
    let mut mounts = Vec::new();
    for mount in leader.stopped.list(context.clock.monotonic()) {
        mounts.extend(cluster::session(&*context.group.view(), mount.session).map_err(broken)?.map(|_| mount));
    }
    Ok(mounts)
}

fn log(loss: &RecordedLoss) {
    let paths: Vec<_> = loss.named.iter().map(|(_, path)| String::from_utf8_lossy(path)).collect();
    tracing::error!(
        session = %loss.session,
        client = %Printable(loss.client.as_ref().unwrap_or(&loss.certificate)),
        count = loss.count,
        lost_bytes = loss.lost_bytes,
        paths = %Printable(&paths.join(", ")),
        reason = %Printable(&loss.reason),
        recovery = %Printable(loss.recovery.as_deref().unwrap_or("none")),
        "a client could not store changes that it had acknowledged; its log and its recovery directory have the details"
    );
}

/// Replaces a locked file that another session has removed with its former name.
fn last_place(view: &dyn ReadView, session: SessionId, place: &Place) -> Result<Place, StorageError> {
    Ok(match former_names::first(view, session, place.inode)? {
        Some((inode, name)) if ancestry::path_of(view, place.inode)?.is_none() => {
            Place { inode, below: [&b"/"[..], name.as_bytes()].concat() }
        }
        _ => place.clone(),
    })
}

/// Returns the path that administrators see. A client cannot make a file outside of its grant appear as lost.
fn shown_path(view: &dyn ReadView, grant: Grant, Place { inode, below }: &Place) -> Result<Vec<u8>, StorageError> {
    let granted = ancestry::path_of(view, grant.folder)?;
    let path = ancestry::path_of(view, *inode)?.filter(|path| granted.is_some_and(|top| strip(path, &top).is_some()));
    let path = [&path.unwrap_or_else(|| format!("<inode {inode}>").into_bytes())[..], below].concat();
    Ok(if path.is_empty() { b"/".to_vec() } else { path })
}

/// Returns the paths below `top`, which must lie within the grant. A client that is limited to some users may be unable
/// to list a directory, so it learns only the paths of inodes that it may change.
fn receipt(
    view: &dyn ReadView,
    (session, grant): (SessionId, Grant),
    top: InodeId,
    wanted: &[InodeId],
) -> Result<LossReceipt, StorageError> {
    let granted = ancestry::path_of(view, grant.folder)?;
    let top = ancestry::path_of(view, top)?.filter(|top| granted.is_some_and(|granted| strip(top, &granted).is_some()));
    let known_path = |inode| {
        let may_know = grant.has_root()
            || access::facts(view, session, inode)?.is_some_and(|facts| facts.allow(&grant, Need::Write));
        if may_know { ancestry::path_of(view, inode) } else { Ok(None) }
    };
    let (mut paths, mut bytes) = (Vec::new(), 0);
    for inode in wanted.iter().take(MAX_PATHS_PER_RECEIPT) {
        let path = match (known_path(*inode)?, former_names::first(view, session, *inode)?) {
            (None, Some((parent, name))) => known_path(parent)?.map(|path| [&path[..], b"/", name.as_bytes()].concat()),
            (path, _) => path,
        };
        bytes += path.as_ref().map_or(0, Vec::len);
        let below = path.as_deref().zip(top.as_deref()).and_then(|(path, top)| strip(path, top));
        paths.push(below.filter(|below| below.len() <= MAX_RECEIPT_BYTES).map(<[u8]>::to_vec));
        if bytes >= MAX_RECEIPT_BYTES {
            break;
        }
    }
    Ok(LossReceipt { paths })
}

/// Returns the part of a path below a directory, or `None` if the path lies elsewhere.
fn strip<'p>(path: &'p [u8], directory: &[u8]) -> Option<&'p [u8]> {
    path.strip_prefix(directory).filter(|below| below.first().is_none_or(|byte| *byte == b'/'))
}

fn text(text: &str) -> String {
    String::from_utf8_lossy(&shortened(text.as_bytes())).into_owned()
}

/// Limits a text to [`MAX_LOSS_TEXT_BYTES`], and marks the cut.
fn shortened(text: &[u8]) -> Vec<u8> {
    const MARK: &[u8] = "…".as_bytes();
    if text.len() <= MAX_LOSS_TEXT_BYTES {
        return text.to_vec();
    }
    [&text[..MAX_LOSS_TEXT_BYTES - MARK.len()], MARK].concat()
}
