//! Records when the cluster has replaced a client's lease on a file with a claim, and which losses the client has
//! reported. At the end of a run, these records tell the checker where the exception to P1 applies.

use std::collections::{BTreeMap, BTreeSet};

use cairn_cluster_tests::checker::{Call, History, Inode, Life, Operation, Reply};
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::losses::{LossKind, LossReport};
use parking_lot::Mutex;

/// The records of all lives. Times are moments of the history.
#[derive(Default)]
pub(crate) struct Revocations(Mutex<BTreeMap<Life, Client>>);

#[derive(Default)]
struct Client {
    /// When leases were revoked, or the session expired.
    revoked_at: Vec<u64>,
    has_expired: bool,
    /// Whether the locks have expired before the session, which keeps its open files then.
    has_lost_locks: bool,
    claims: Vec<Claim>,
    /// For each file, the calls that have changed its mode since the client last gave up its lease, and the calls that
    /// have seen those changes.
    modes: BTreeMap<Inode, Vec<usize>>,
    reports: Vec<(u64, LossReport)>,
    /// The first call that has failed because of a loss.
    first_error: Option<String>,
}

struct Claim {
    inode: Inode,
    from: u64,
    until: Option<u64>,
    /// The calls about the file's mode that may have been withheld.
    modes: Vec<usize>,
}

impl Client {
    fn open_claims(&mut self) -> impl Iterator<Item = &mut Claim> {
        self.claims.iter_mut().filter(|claim| claim.until.is_none())
    }

    /// Returns whether a report after `from` names a loss that satisfies `is_meant`, or has losses that it does not name.
    fn has_reported(&self, from: u64, is_meant: impl Fn(LossKind, Option<Inode>) -> bool) -> bool {
        self.reports.iter().filter(|(at, _)| *at > from).any(|(_, report)| {
            report.count > report.named.len() as u64
                || report.named.iter().any(|(kind, at)| is_meant(*kind, at.below.is_empty().then_some(at.inode.0)))
        })
    }

    /// Returns the files whose commits were lost behind a conflict in the operation log, without a claim of their own.
    fn lost_without_claim(&self) -> Vec<Claim> {
        let mut lost = Vec::new();
        for (at, report) in &self.reports {
            let Some(from) = self.revoked_at.iter().copied().rfind(|from| from < at) else { continue };
            let has_claim = |inode| self.claims.iter().any(|claim| claim.inode == inode && claim.from < *at);
            let files = report.named.iter().filter(|(kind, place)| *kind == LossKind::Data && place.below.is_empty());
            let files = files.map(|(_, place)| place.inode.0).filter(|inode| !has_claim(*inode));
            lost.extend(files.map(|inode| Claim { inode, from, until: Some(*at), modes: Vec::new() }));
        }
        lost
    }
}

impl Revocations {
    fn with<T>(&self, life: Life, work: impl FnOnce(&mut Client) -> T) -> T {
        work(self.0.lock().entry(life).or_default())
    }

    /// The leases and locks of a life have expired. With `has_expired`, so has its session.
    pub(crate) fn revoked(&self, life: Life, has_expired: bool, history: &History) {
        self.with(life, |client| {
            client.revoked_at.push(history.moment());
            client.has_expired |= has_expired;
        });
    }

    /// A command of a life was applied. The life has given up these leases, and now has these claims.
    pub(crate) fn applied(&self, life: Life, given_up: &[Inode], mut claims: BTreeSet<Inode>, history: &History) {
        self.with(life, |client| {
            client.modes.retain(|inode, _| !given_up.contains(inode));
            for claim in client.open_claims().filter(|claim| !claims.remove(&claim.inode)) {
                claim.until = Some(history.moment());
            }
            for inode in claims {
                let modes = client.modes.get(&inode).cloned().unwrap_or_default();
                client.claims.push(Claim { inode, from: history.moment(), until: None, modes });
            }
        });
    }

    /// A life has synced a directory, which stores everything that it had buffered at the moment `begun`.
    pub(crate) fn synced(&self, life: Life, begun: u64, history: &History) {
        self.with(life, |client| {
            let ended = client.open_claims().filter(|claim| claim.from < begun);
            ended.for_each(|claim| claim.until = Some(history.moment()));
        });
    }

    /// A call has begun or has returned.
    pub(crate) fn note_call(&self, life: Life, call: &Call, place: usize) {
        let (Call::ChangeMode { inode, .. } | Call::Stat { inode }) = call else { return };
        self.with(life, |client| {
            if !call.reads() || client.modes.contains_key(inode) {
                client.modes.entry(*inode).or_default().push(place);
                client.open_claims().filter(|claim| claim.inode == *inode).for_each(|claim| claim.modes.push(place));
            }
        });
    }

    /// A life has sent a report of losses.
    pub(crate) fn reported(&self, life: Life, report: LossReport, history: &History) {
        self.with(life, |client| client.reports.push((history.moment(), report)));
    }

    /// A call has failed as calls do after a loss. This is wrong unless the cluster has revoked a lease of the life.
    pub(crate) fn failed(&self, life: Life, error: String) {
        self.with(life, |client| _ = client.first_error.get_or_insert(error));
    }

    /// Returns whether the cluster has ever revoked a lease of a life.
    pub(crate) fn was_revoked(&self, life: Life) -> bool {
        self.with(life, |client| !client.revoked_at.is_empty())
    }

    /// The locks of a life have expired.
    pub(crate) fn expire_locks(&self, life: Life) {
        self.with(life, |client| client.has_lost_locks = true);
    }

    /// Returns whether the locks of a life have ever expired, alone or with its session.
    pub(crate) fn has_lost_locks(&self, life: Life) -> bool {
        self.with(life, |client| client.has_expired || client.has_lost_locks)
    }

    /// Returns whether a life may have lost open files, with its session or with the operations that created them.
    pub(crate) fn may_have_lost_open_files(&self, life: Life) -> bool {
        self.with(life, |client| client.has_expired || !client.reports.is_empty())
    }

    /// Returns whether a life has reported the loss of namespace operations after a moment.
    pub(crate) fn has_lost_names(&self, life: Life, from: u64) -> bool {
        self.with(life, |client| client.has_reported(from, |kind, _| kind == LossKind::Operation))
    }

    /// Returns the clients of which the cluster has revoked leases.
    pub(crate) fn revoked_clients(&self) -> BTreeSet<u32> {
        self.0.lock().iter().filter(|(_, client)| !client.revoked_at.is_empty()).map(|(life, _)| life.client).collect()
    }

    /// Describes the first loss of each life that has reported one, to the leader or to a program. An open file without
    /// a name does not outlast an expired session, so the writes to such a file do not count.
    pub(crate) fn losses(&self) -> Vec<(Life, String)> {
        let first = |client: &Client| {
            let is_of_deleted_file =
                |report: &LossReport| client.has_expired && report.reason == FsError::Stale.to_string();
            let reported = client.reports.iter().map(|(_, report)| report).find(|report| !is_of_deleted_file(report));
            let unreported = client.first_error.clone().filter(|_| client.reports.is_empty());
            reported.map(|report| format!("{report:?}")).or(unreported)
        };
        self.0.lock().iter().filter_map(|(life, client)| Some((*life, first(client)?))).collect()
    }

    /// Adds the revocations to the history, and postpones the changes of modes that they have withheld.
    pub(crate) fn amend(&self, operations: &mut Vec<Operation>) {
        for (life, client) in &*self.0.lock() {
            for Claim { inode, from, until, modes } in client.claims.iter().chain(&client.lost_without_claim()) {
                let is_reported = client.has_reported(*from, |_, named| named.is_none_or(|named| named == *inode));
                let stored = until.filter(|_| !is_reported).unwrap_or(u64::MAX);
                modes.iter().for_each(|place| operations[*place].postpone(stored));
                let event = |call, begin| Operation { life: *life, call, reply: Reply::Done, begin, end: begin + 1 };
                operations.push(event(Call::Revoke { inode: *inode, is_reported }, *from));
                operations.extend(until.map(|until| event(Call::Restore { inode: *inode }, until)));
            }
        }
    }
}
