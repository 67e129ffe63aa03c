//! The state that all workers share: the known directories, the phase, the source of unique values, and the history.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_client::cluster::ClientError;
use cairn_client::disk_cache::MemoryDisk;
use cairn_cluster_tests::checker::{Call, History, Inode, Life, ROOT, Reply, Value};
use cairn_proto::ids::{RequestId, SessionId};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::Attributes;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::contest::Contest;
use crate::invariants::bounded_waiting::Waits;
use crate::invariants::exclusive_locks::Holders;
use crate::invariants::prompt_recalls::Recalls;
use crate::invariants::silent_clients::Silences;
use crate::job_board::JobBoard;
use crate::layout::WORKERS;
use crate::process;
use crate::revocations::Revocations;
use crate::snapshot_record::SnapshotRecord;
use crate::unsent_names::UnsentNames;

/// The timeout of a call. It is shorter than in production, to keep runs short.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The maximum number of directories that workers remember.
const REMEMBERED: usize = 48;
/// Longest file, in cells.
pub(crate) const MAX_CELLS: u32 = 20;

/// The number of recent writes that may be repeated, and the fraction of writes that repeat one.
const RECENT: usize = 24;
const REPEATED: f64 = 0.1;
/// The number of contents after `write_few_contents`, and the fraction of writes that use one of them.
const FEW: u32 = 12;
const OF_FEW: f64 = 0.7;
/// The number of operations after which the workers slow down.
const BUSY_OPERATIONS: u64 = 2000;
/// How far a file timestamp may be ahead of the true time. The margin allows for clock jumps of a few seconds.
const MAX_AHEAD_NANOS: i128 = 30_000_000_000;
/// An upper bound on the length of a run.
const LIFE_NANOS: i128 = 600_000_000_000;

/// The phase of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The workers perform the current `Activity`.
    Work,
    /// The workers sync, and then read everything once.
    Inspect,
}

/// What the programs do while they work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    /// Random operations.
    Anything,
    /// Random operations, but they change only the directories of their own client.
    OwnDirectories,
    /// They watch a few names and change them. The readers pause.
    WatchNames,
    /// Like `WatchNames`, but the readers keep those files open.
    RemoveOpenFiles,
    /// They watch a few names, and create and remove directories with these names. The readers pause.
    WatchDirectories,
    /// They pass files from client to client.
    SwapFiles,
    /// They all store the same content at the same time, and remove it again.
    ShareContent,
    /// They write their own parts of one file in quick succession.
    Stream,
}

/// Shared by all workers of all clients.
pub(crate) struct Workload {
    pub(crate) history: Arc<History>,
    pub(crate) cell_bytes: usize,
    pub(crate) unsent: UnsentNames,
    pub(crate) revocations: Revocations,
    pub(crate) recalls: Recalls,
    pub(crate) waits: Waits,
    pub(crate) silences: Silences,
    pub(crate) snapshots: Mutex<SnapshotRecord>,
    /// Whether clients keep journals. It must be set before the first session is opened.
    pub(crate) is_supervised: AtomicBool,
    /// The journals that the supervisors hold.
    pub(crate) journals: Mutex<BTreeMap<Life, File>>,
    /// The disks on which clients cache data, by the number of the client.
    pub(crate) cache_disks: Mutex<BTreeMap<u32, Arc<MemoryDisk>>>,
    /// Whether clients hand over their sessions. It must be set before the first session is opened.
    pub(crate) hands_over: AtomicBool,
    /// Whether programs lock files. It must be set before the first session is opened.
    pub(crate) locks_files: AtomicBool,
    pub(crate) lock_holders: Holders,
    /// Whether contenders run instead of the other programs. It must be set before the first session is opened.
    pub(crate) has_contenders: AtomicBool,
    /// The same for the programs that restore from the trash.
    pub(crate) has_restorers: AtomicBool,
    /// Whether the disks of the metadata servers may be full.
    pub(crate) fills_metadata: AtomicBool,
    pub(crate) contest: Contest,
    pub(crate) jobs: JobBoard,
    state: Mutex<State>,
}

struct State {
    phase: Phase,
    last_value: Value,
    /// The value and the cell count of each recent write.
    recent: VecDeque<(Value, u32)>,
    /// The contents that most writes use after `write_few_contents`.
    few: Vec<(Value, u32)>,
    /// The content that all programs store in each round.
    shared: BTreeMap<i128, Value>,
    activity: Activity,
    /// The files that are passed around, one for each worker, by client.
    swapped: BTreeSet<(u32, Inode)>,
    directories: Vec<Inode>,
    inspected: u32,
    sessions: BTreeMap<SessionId, Life>,
    without_session: BTreeSet<Life>,
    requests: BTreeMap<RequestId, usize>,
    renamed: BTreeMap<usize, Inode>,
    ended_sessions: u32,
    /// Whether each inode had an access ACL when a program first saw the inode.
    has_acl: BTreeMap<Inode, bool>,
    /// How often the run has reached each of some rare code paths.
    paths: BTreeMap<String, u64>,
}

impl Workload {
    pub(crate) fn new(history: Arc<History>, cell_bytes: usize, lease_timeout: Duration) -> Arc<Self> {
        let state = State {
            phase: Phase::Work,
            last_value: 0,
            recent: VecDeque::new(),
            few: Vec::new(),
            shared: BTreeMap::new(),
            activity: Activity::Anything,
            swapped: BTreeSet::new(),
            directories: vec![ROOT],
            inspected: 0,
            sessions: BTreeMap::new(),
            without_session: BTreeSet::new(),
            requests: BTreeMap::new(),
            renamed: BTreeMap::new(),
            ended_sessions: 0,
            has_acl: BTreeMap::new(),
            paths: BTreeMap::new(),
        };
        Arc::new(Self {
            history,
            cell_bytes,
            unsent: UnsentNames::default(),
            revocations: Revocations::default(),
            recalls: Recalls::default(),
            waits: Waits::default(),
            silences: Silences::new(lease_timeout),
            snapshots: Mutex::default(),
            is_supervised: AtomicBool::new(false),
            journals: Mutex::default(),
            cache_disks: Mutex::default(),
            hands_over: AtomicBool::new(false),
            locks_files: AtomicBool::new(false),
            lock_holders: Holders::default(),
            has_contenders: AtomicBool::new(false),
            has_restorers: AtomicBool::new(false),
            fills_metadata: AtomicBool::new(false),
            contest: Contest::default(),
            jobs: JobBoard::default(),
            state: Mutex::new(state),
        })
    }

    pub(crate) fn phase(&self) -> Phase {
        self.state.lock().phase
    }

    pub(crate) fn set_phase(&self, phase: Phase) {
        self.state.lock().phase = phase;
    }

    /// Returns the factor by which the workers lengthen their pauses, so that long stories do not produce needlessly
    /// long histories.
    pub(crate) fn leisure(&self) -> u32 {
        if self.history.settled() > BUSY_OPERATIONS { 10 } else { 1 }
    }

    pub(crate) fn set_activity(&self, activity: Activity) {
        self.state.lock().activity = activity;
    }

    pub(crate) fn activity(&self) -> Activity {
        self.state.lock().activity
    }

    /// The file that a worker writes in a round, given its own file. Each round moves every file to the next client.
    pub(crate) fn swapped_file(&self, own: (u32, Inode), round: usize) -> Inode {
        let swapped = &mut self.state.lock().swapped;
        swapped.insert(own);
        let place = (swapped.range(..own).count() + round * WORKERS as usize) % swapped.len();
        swapped.iter().nth(place).map_or(own.1, |(_, inode)| *inode)
    }

    /// Returns the value that all programs write in a round. No other write has it.
    pub(crate) fn shared_value(&self, round: i128) -> Value {
        let State { shared, last_value, .. } = &mut *self.state.lock();
        *shared.entry(round).or_insert_with(|| {
            *last_value += 1;
            *last_value
        })
    }

    /// Makes most later writes use one of a few contents.
    pub(crate) fn write_few_contents(&self) {
        let mut state = self.state.lock();
        for number in 0..FEW {
            state.last_value += 1;
            let content = (state.last_value, 1 + number % 3);
            state.few.push(content);
        }
    }

    /// Returns the value and cell count of the next write. The value is usually new. Sometimes an earlier write is
    /// repeated, so that a block is stored while an identical one is being deleted.
    pub(crate) fn content(&self, cells: u32, dice: &mut StdRng) -> (Value, u32) {
        let mut state = self.state.lock();
        if !state.few.is_empty() && dice.random_bool(OF_FEW) {
            return state.few[dice.random_range(0..state.few.len())];
        }
        if dice.random_bool(REPEATED)
            && let Some(again) = state.recent.get(dice.random_range(0..RECENT))
        {
            return *again;
        }
        state.last_value += 1;
        let new = (state.last_value, cells);
        state.recent.push_back(new);
        if state.recent.len() > RECENT {
            state.recent.pop_front();
        }
        new
    }

    pub(crate) fn directory(&self, dice: &mut StdRng) -> Inode {
        let state = self.state.lock();
        if dice.random_bool(0.4) { ROOT } else { *state.directories.choose(dice).unwrap_or(&ROOT) }
    }

    /// Returns all remembered directories.
    pub(crate) fn directories(&self) -> Vec<Inode> {
        self.state.lock().directories.clone()
    }

    pub(crate) fn remember_directory(&self, inode: Inode) {
        let mut state = self.state.lock();
        if state.directories.len() < REMEMBERED && !state.directories.contains(&inode) {
            state.directories.push(inode);
        }
    }

    pub(crate) fn forget_directory(&self, inode: Inode) {
        self.state.lock().directories.retain(|known| *known != inode || inode == ROOT);
    }

    /// Records that a worker has finished its inspection.
    pub(crate) fn inspected(&self) {
        self.state.lock().inspected += 1;
    }

    /// Returns the number of workers that have finished their inspection.
    pub(crate) fn inspections(&self) -> u32 {
        self.state.lock().inspected
    }

    /// Records the request ID of the operation at this history index.
    pub(crate) fn asked(&self, request: RequestId, place: usize) {
        self.state.lock().requests.insert(request, place);
    }

    /// Records that the request with this ID has renamed this inode.
    pub(crate) fn renames(&self, request: RequestId, inode: Inode) {
        let mut state = self.state.lock();
        if let Some(place) = state.requests.get(&request).copied() {
            state.renamed.insert(place, inode);
        }
    }

    /// Returns the inode of each applied rename, by history index.
    pub(crate) fn renamed(&self) -> BTreeMap<usize, Inode> {
        self.state.lock().renamed.clone()
    }

    /// Returns the number of client sessions that the cluster has ended.
    pub(crate) fn ended_sessions(&self) -> u32 {
        self.state.lock().ended_sessions
    }

    pub(crate) fn session_opened(&self, life: Life, session: SessionId) {
        self.state.lock().sessions.insert(session, life);
    }

    /// Returns the life that uses a session, unless the session or the life has ended.
    pub(crate) fn life_of(&self, session: SessionId) -> Option<Life> {
        self.state.lock().sessions.get(&session).copied()
    }

    /// The leases and locks of a session have expired. With `has_expired`, so has the session itself.
    pub(crate) fn revoked(&self, session: SessionId, has_expired: bool) {
        if let Some(life) = self.life_of(session) {
            self.reached(if has_expired { "expired session" } else { "revoked lease" });
            self.unsent.revoked(life, &self.history);
            self.revocations.revoked(life, has_expired, &self.history);
        }
    }

    /// Records that the cluster has ended a session. Changes that its client had not made durable may be lost.
    pub(crate) fn session_ended(&self, session: SessionId) {
        let life = {
            let mut state = self.state.lock();
            let life = state.sessions.remove(&session);
            // A lost response can leave behind an extra session that no client uses. It does not count.
            state.ended_sessions += u32::from(life.is_some());
            life
        };
        if let Some(life) = life {
            self.life_ended(life);
        }
    }

    /// Records the end of a life, whose session has ended or whose client was killed.
    pub(crate) fn life_ended(&self, life: Life) {
        self.state.lock().sessions.retain(|_, user| *user != life);
        self.unsent.lost(life, &self.history);
        self.history.begin(life, Call::Lose);
    }

    /// A client has noticed that its session is over, and cannot be resumed.
    pub(crate) fn noticed_session_end(&self, life: Life) {
        self.state.lock().without_session.insert(life);
    }

    /// Returns whether [`Self::noticed_session_end`] was called for a life.
    pub(crate) fn has_session_ended(&self, life: Life) -> bool {
        self.state.lock().without_session.contains(&life)
    }

    /// Checks that a file's timestamps are close to the true time. At most one clock is wrong, and no program sets a
    /// timestamp.
    pub(crate) fn look_at_times(&self, shown: &Attributes) {
        let Attributes { inode, atime, mtime, ctime, btime, .. } = shown;
        for (name, time) in [("atime", atime), ("mtime", mtime), ("ctime", ctime), ("btime", btime)] {
            let ahead = time.as_nanos() - process::true_time();
            if !(-LIFE_NANOS..=MAX_AHEAD_NANOS).contains(&ahead) {
                let seconds = ahead / 1_000_000_000;
                self.history.broken(format!("{name} of inode {inode} is {seconds} s ahead of the truth"));
            }
        }
    }

    /// Checks that all clients agree on whether an inode has inherited an access ACL. No program changes that later.
    pub(crate) fn look_at_acl(&self, shown: &Attributes) {
        let first = *self.state.lock().has_acl.entry(shown.inode.0).or_insert(shown.xattrs.access_acl);
        if first != shown.xattrs.access_acl {
            self.history.broken(format!("inode {} was seen both with and without an ACL", shown.inode));
        }
    }

    /// Counts a use of a rare code path, for the report.
    pub(crate) fn reached(&self, path: &str) {
        *self.state.lock().paths.entry(path.into()).or_default() += 1;
    }

    /// Returns the counts of [`Self::reached`].
    pub(crate) fn paths(&self) -> BTreeMap<String, u64> {
        self.state.lock().paths.clone()
    }

    /// Returns whether a call has failed because the client has lost changes, and records that.
    pub(crate) fn is_loss(&self, life: Life, error: &ClientError) -> bool {
        let is_loss =
            matches!(error, ClientError::Fs(FsError::Io | FsError::Conflict)) && self.revocations.was_revoked(life);
        if is_loss {
            self.revocations.failed(life, error.to_string());
        }
        is_loss
    }

    /// Converts a call's error to a reply for the checker. `None` means that the call has changed nothing, for a reason
    /// that the model does not know.
    pub(crate) fn failure(&self, life: Life, call: &Call, error: &ClientError) -> Option<Reply> {
        match error {
            // A write may be visible although the close after it has failed, and a sync reports a loss.
            _ if self.is_loss(life, error) => return call.file().map(|_| Reply::Unknown),
            ClientError::Fs(FsError::QuotaExceeded) if !call.reads() => {
                self.reached("full quota");
                return None;
            }
            ClientError::Fs(FsError::NoSpace) if !call.reads() && self.fills_metadata.load(Ordering::Relaxed) => {
                self.reached("full metadata");
                return None;
            }
            // The unnamed file was lost with the session.
            ClientError::Fs(_)
                if matches!(call, Call::Publish { .. }) && self.revocations.may_have_lost_open_files(life) =>
            {
                return None;
            }
            ClientError::Fs(
                FsError::Io | FsError::Conflict | FsError::NoSpace | FsError::QuotaExceeded | FsError::NotSupported,
            ) => {}
            // No write or fsync of the simulation is invalid, and the checker ignores refused ones.
            ClientError::Fs(FsError::Invalid) if call.file().is_some() => {}
            ClientError::Fs(refused) => return Some(Reply::Refused(format!("{refused:?}"))),
            ClientError::TimedOut { .. } | ClientError::SessionEnded { .. } => return Some(Reply::Unknown),
            _ => {}
        }
        self.history.broken(format!("{call:?} failed: {error}"));
        Some(Reply::Unknown)
    }
}
