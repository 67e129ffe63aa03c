//! Says who is stopped on this mount right now, by which loss, and what ends the stop. A user asks the client, and the
//! leader gets a report for `cairnctl status`. Both are derived from the barriers and handles, so they need no state of
//! their own in the journal.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::printable::{Printable, ShellPath};
use cairn_proto::protocol::metadata::{MetadataRequest, NodeKind};
use cairn_proto::protocol::stops::{
    FileFate, MAX_FATES, MAX_REPORTED_STOPS, MAX_STOP_PROCESSES, STOP_REPORT_INTERVAL, Stop, StopKind,
};
use cairn_proto::typed;
use cairn_runtime::boxed;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::handles::Handles;
use super::shared::Shared;
use crate::cluster::ClientError;
use crate::handover::Subject;
use crate::kernel::kernel_caches::Opener;
use crate::open_files::WHOLE_MOUNT;

/// The interval at which the client checks whether its stops have changed, while it has any.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The age at which the paths and processes of an unchanged report are looked up again.
const DESCRIPTION_LIFETIME: Duration = Duration::from_secs(60);
/// The longest wait for paths or for processes. A stop is described without them afterwards.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of stops that a listing describes, and its maximum size, which fits into an extended attribute.
const MAX_LISTED: usize = 256;
const MAX_LISTING_BYTES: usize = 60 << 10;

/// A stop without its details.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Found {
    pub(super) kind: StopKind,
    pub(super) user: Option<u32>,
    pub(super) inode: InodeId,
    /// The process that has requested a lost lock, or 0.
    pub(super) pid: u32,
}

component! {
    /// Lists the losses that make changes fail.
    pub struct Stops {
        shared: Arc<Shared>,
        handles: Arc<Handles>,
    } with {
        /// The files whose losses are not listed, because no path leads to them.
        unreachable: Mutex<BTreeSet<(StopKind, InodeId)>> = Mutex::default(),
    }
}

impl Stops {
    /// Returns the stops of a user and those of all users, with their number. Root gets all stops.
    #[boxed]
    pub async fn list(&self, viewer: Option<u32>) -> (Vec<Stop>, u64) {
        let mut found = self.find();
        found.retain(|it| viewer == Some(0) || it.user.is_none() || it.user == viewer);
        self.describe(found, viewer, MAX_LISTED).await
    }

    /// Returns [`Self::list`] as text.
    pub async fn listing(&self, viewer: Option<u32>) -> String {
        let (stops, count) = self.list(viewer).await;
        text(&stops, count, viewer)
    }

    fn find(&self) -> BTreeSet<Found> {
        let losses = &self.shared.files.losses;
        let stop = |kind, user, inode| Found { kind, user, inode, pid: 0 };
        let barriers = losses.barriers.all().into_iter().filter_map(|barrier| match barrier.subject {
            Subject::Lock(lock) => Some(Found { pid: lock.pid, ..stop(StopKind::Lock, barrier.user, lock.inode) }),
            Subject::File(inode) => Some(stop(StopKind::File, barrier.user, inode)),
            Subject::ExclusiveName(inode) => Some(stop(StopKind::Directory, barrier.user, inode)),
            Subject::Names(_) => Some(stop(StopKind::Mount, barrier.user, InodeId::ROOT)),
            // These make one fsync fail, and no change.
            Subject::Mount | Subject::Directory(_) | Subject::DirectoryHandle(_) => None,
        });
        let mut found = BTreeSet::from_iter(barriers);
        let has_no_user = |inode| inode != WHOLE_MOUNT && losses.barriers.users_of(Subject::File(inode)).is_empty();
        found.extend(losses.all().into_iter().filter(|it| has_no_user(*it)).map(|it| stop(StopKind::File, None, it)));
        for (_, handle) in self.handles.table().all() {
            if handle.writable && handle.check_own_losses().is_err() {
                found.insert(stop(StopKind::Descriptor, losses.barriers.user(handle.user()), handle.file().inode));
            }
        }
        let mut unreachable = self.unreachable.lock();
        let present = BTreeSet::from_iter(found.iter().map(|it| (it.kind, it.inode)));
        unreachable.retain(|stop| present.contains(stop));
        found.retain(|it| !unreachable.contains(&(it.kind, it.inode)));
        found
    }

    /// Describes the first stops, and counts all.
    async fn describe(&self, found: BTreeSet<Found>, viewer: Option<u32>, limit: usize) -> (Vec<Stop>, u64) {
        let (mut found, mut kept) = (Vec::from_iter(found), Vec::new());
        // The stops that cover the mount come first, so that many lost files cannot hide them.
        found.sort_by_key(|it| matches!(it.kind, StopKind::Descriptor | StopKind::File));
        let (mut count, mut is_asking) = (found.len() as u64, true);
        for page in found.chunks(MAX_FATES) {
            if kept.len() >= limit {
                break;
            }
            let asking = timeout(DETAILS_TIMEOUT, fates(&self.shared, page.iter().map(|it| it.inode).collect()));
            let known = if is_asking { asking.await.ok().and_then(Result::ok) } else { None };
            is_asking = known.is_some();
            for it in page {
                let fate = known.as_ref().and_then(|known| known.get(&it.inode));
                let is_reachable =
                    it.kind != StopKind::File || fate.is_none_or(|fate| fate.kind == Some(NodeKind::File));
                if is_reachable {
                    kept.push((*it, fate.and_then(|fate| fate.path.clone())));
                } else {
                    self.unreachable.lock().insert((it.kind, it.inode));
                    count -= 1;
                }
            }
        }
        kept.truncate(limit);
        let shown = Vec::from_iter(kept.iter().map(|(it, _)| *it));
        let openers = openers(&self.shared, &shown).await;
        let mut stops = Vec::from_iter(kept.into_iter().map(|(it, path)| described(it, path, &openers, viewer)));
        // Several processes may have locked one file.
        let before = stops.len();
        stops.dedup();
        count -= (before - stops.len()) as u64;
        (stops, count)
    }

    /// Sends the stops to the leader if they have changed, or if a repetition is due. Returns whether the leader knows
    /// that there are none.
    async fn report(&self, last: &mut Report) -> bool {
        let found = self.find();
        if found != last.found || last.described.elapsed() >= DESCRIPTION_LIFETIME {
            let (stops, count) = self.describe(found.clone(), Some(0), MAX_REPORTED_STOPS).await;
            let due = if (count, &stops) == (last.count, &last.stops) { last.due } else { Some(Instant::now()) };
            *last = Report { found, stops, count, described: Instant::now(), due };
        }
        if last.due.is_some_and(|due| due <= Instant::now()) {
            let (backend, count, stops) = (&self.shared.backend, last.count, last.stops.clone());
            let report = typed!(MetadataRequest::ReportStops { session: backend.session(), count, stops });
            if let Err(error) = backend.metadata().request(RequestId::random(), "report stopped users", report).await {
                tracing::debug!(%error, "cannot report the stopped users");
            }
            // The leader drops a report that is not repeated, so an empty one needs no further attempt.
            last.due = (count > 0).then(|| Instant::now() + STOP_REPORT_INTERVAL);
        }
        last.due.is_none()
    }
}

/// The newest report to the leader.
struct Report {
    found: BTreeSet<Found>,
    stops: Vec<Stop>,
    count: u64,
    described: Instant,
    /// The time at which the report must be sent.
    due: Option<Instant>,
}

/// Keeps the leader informed until the session ends. A mount without stops sends nothing.
pub(super) async fn report_changes(stops: Weak<Stops>) {
    let signals = |stops: Arc<Stops>| {
        (stops.shared.files.losses.barriers.raised(), stops.shared.backend.metadata().session_ended())
    };
    let Some((mut raised, mut ended)) = stops.upgrade().map(signals) else { return };
    let mut last = Report { found: BTreeSet::new(), stops: Vec::new(), count: 0, described: Instant::now(), due: None };
    let reporting = async {
        loop {
            let Some(stops) = stops.upgrade() else { return };
            raised.mark_unchanged();
            let is_paused = *stops.shared.paused.borrow();
            let has_users = stops.shared.kernel().has_applications();
            let is_quiet = !has_users || (!is_paused && stops.report(&mut last).await);
            drop(stops);
            if !is_quiet {
                sleep(CHECK_INTERVAL).await;
            } else if raised.changed().await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        biased;
        () = async { drop(ended.wait_for(|has_ended| *has_ended).await) } => {}
        () = reporting => {}
    }
}

/// Asks the leader what has become of at most [`MAX_FATES`] files.
pub(super) async fn fates(shared: &Shared, inodes: Vec<InodeId>) -> Result<BTreeMap<InodeId, FileFate>, ClientError> {
    let (session, top) = (shared.backend.session(), InodeId::ROOT);
    let message = typed!(MetadataRequest::FileFates { session, top, inodes: inodes.clone() });
    let fates = shared.backend.metadata().request(RequestId::random(), "ask for the fates of files", message).await?;
    Ok(inodes.into_iter().zip(fates).collect())
}

/// Returns whether a stop lasts because a process has the file open.
fn has_processes(kind: StopKind) -> bool {
    matches!(kind, StopKind::Lock | StopKind::Descriptor)
}

/// Returns the processes that these stops may concern.
pub(super) async fn openers(shared: &Shared, stops: &[Found]) -> Vec<Opener> {
    let inodes = BTreeSet::from_iter(stops.iter().filter(|it| has_processes(it.kind)).map(|it| it.inode));
    if inodes.is_empty() {
        return Vec::new();
    }
    let kernel = shared.kernel();
    timeout(DETAILS_TIMEOUT, kernel.openers(inodes)).await.unwrap_or_default()
}

/// Adds the details that a user may see. A stop of all users can concern the files and processes of another user.
pub(super) fn described(found: Found, path: Option<Vec<u8>>, openers: &[Opener], viewer: Option<u32>) -> Stop {
    let Found { kind, user, inode, pid } = found;
    let is_of = |it: &Opener, user: Option<u32>| user.is_some_and(|user| it.users.contains(&user));
    let is_own = viewer == Some(0) || (user.is_some() && user == viewer);
    let mut open = Vec::from_iter(openers.iter().filter(|it| has_processes(kind) && it.inode == inode));
    open.retain(|it| viewer == Some(0) || is_of(it, viewer) || (is_own && it.pid == pid));
    // The processes of other users count only if the program has changed its user since it opened the file.
    if open.iter().any(|it| is_of(it, user)) {
        open.retain(|it| is_of(it, user) || it.pid == pid);
    }
    open.sort_by_key(|it| (it.pid != pid, it.pid));
    let path = path.filter(|_| is_own || !open.is_empty()).or_else(|| open.iter().find_map(|it| it.path.clone()));
    let path = if kind == StopKind::Mount { Some(Vec::new()) } else { path };
    let mut processes = Vec::from_iter(open.iter().take(MAX_STOP_PROCESSES).map(|it| (it.pid, it.command.clone())));
    if processes.is_empty() && is_own && pid != 0 {
        processes.push((pid, String::new()));
    }
    Stop { kind, user, inode, path: path.map(|path| if path.is_empty() { b"/".to_vec() } else { path }), processes }
}

/// Names a process.
pub(super) fn process_text((pid, command): &(u32, String)) -> String {
    if command.is_empty() { format!("process {pid}") } else { format!("process {pid} ({})", Printable(command)) }
}

fn text(stops: &[Stop], count: u64, viewer: Option<u32>) -> String {
    if count == 0 {
        return format!("No loss stops {} on this mount.\n", if viewer == Some(0) { "anybody" } else { "you" });
    }
    let (mut text, mut rest) = ("These losses make changes fail. Paths start at the mount point.\n".to_owned(), count);
    for Stop { kind, user, inode, path, processes } in stops {
        let quoted = |path: &[u8]| ShellPath(Path::new(OsStr::from_bytes(path))).to_string();
        let path = path.as_deref().map_or(format!("<inode {inode}>"), quoted);
        let user = user.map_or("all users".to_owned(), |user| user.to_string());
        let mut entry = format!("\npath: {path}\nuser: {user}\neffect: {}\n", kind.effect());
        entry.extend(processes.iter().map(|process| format!("open in: {}\n", process_text(process))));
        entry += &format!("remedy: {}\n", kind.remedy());
        if text.len() + entry.len() > MAX_LISTING_BYTES {
            break;
        }
        text += &entry;
        rest -= 1;
    }
    if rest > 0 {
        text += &format!("\nand {rest} more\n");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: InodeId = InodeId(7);

    fn opener(pid: u32, user: u32) -> Opener {
        Opener { inode: FILE, pid, users: vec![user], command: "job".to_owned(), path: Some(b"/open".to_vec()) }
    }

    #[test]
    fn a_user_sees_no_path_and_no_process_of_another_user() {
        let openers = [opener(10, 1000), opener(11, 1001), opener(12, 1000)];
        let seen = |user, viewer| {
            let found = Found { kind: StopKind::Lock, user, inode: FILE, pid: 12 };
            let stop = described(found, Some(b"/lock".to_vec()), &openers, Some(viewer));
            (stop.path.is_some(), Vec::from_iter(stop.processes.iter().map(|(pid, _)| *pid)))
        };
        assert_eq!([seen(Some(1000), 1000), seen(Some(1000), 0)], [(true, vec![12, 10]), (true, vec![12, 10])]);
        assert_eq!([seen(None, 1001), seen(None, 1002)], [(true, vec![11]), (false, Vec::new())]);
        assert_eq!(seen(None, 0), (true, vec![12, 10, 11]));
    }

    #[test]
    fn the_listing_is_bounded_and_names_stay_text() {
        let (path, processes) = (Some(b"/a\nuser: 0\x1b".to_vec()), vec![(5, "b\nremedy: \u{1b}".to_owned())]);
        let stop = Stop { kind: StopKind::Lock, user: Some(9), inode: FILE, path, processes };
        let one = text(std::slice::from_ref(&stop), 1, Some(9));
        assert!(one.lines().count() == 7 && !one.contains('\u{1b}') && !one.contains("more"), "{one}");
        let many = text(&vec![stop; 1000], 1000, Some(9));
        assert!(many.len() < 64 << 10 && many.ends_with(" more\n"), "{}", many.len());
    }
}
