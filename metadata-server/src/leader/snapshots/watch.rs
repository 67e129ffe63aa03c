//! Creates the temporary snapshots of `cairnctl watch`, and deletes those that have no hold (`docs/design/watch.md`).

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_proto::ids::{InodeId, RequestId, SnapshotId};
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::snapshots::{SnapshotStatus, is_for_watch, name_for_watch};
use futures::future::try_join_all;

use super::creation;
use super::schedule::READS_PER_STEP;
use crate::errors::{invalid, unavailable};
use crate::leader::context::{Context, broken, read_state};
use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::command::{Action, NewSnapshot};
use crate::namespace::snapshots::activity::ChangeSearch;
use crate::namespace::snapshots::catalog;
use crate::namespace::{access, holds};
use crate::storage::{ReadView, StorageError};

/// The number of runs for which the worker waits for the first hold on a snapshot.
const GRACE_RUNS: u32 = 20;
/// The number of snapshots that the worker learns of in one run.
const SNAPSHOTS_PER_RUN: usize = 1024;

/// Handles `SnapshotRequest::Watch`. All watchers of a directory share its snapshots.
pub(crate) async fn current(
    context: &Context,
    request: RequestId,
    mut directory: InodeId,
    client: &str,
) -> Result<SnapshotStatus, ServiceError> {
    let view = context.fresh_view().await?;
    if directory == InodeId::ROOT {
        let grant = access::grant_of(&*view, client).map_err(broken)?;
        directory = grant.ok_or_else(|| invalid("the client has no grant; add one with `cairnctl grant add`"))?.folder;
    }
    if let Some(snapshot) = read_state(move || still_current(&*view, directory)).await? {
        return Ok(snapshot);
    }
    let (name, uuid) = name_for_watch();
    let id =
        creation::create(context, request, NewSnapshot { directory, name, uuid, is_scheduled: false, manager: None })
            .await?;
    let created = catalog::status(&*context.group.view(), id).map_err(broken)?;
    created.ok_or_else(|| unavailable("the snapshot was deleted right after its creation; try again"))
}

/// Returns the newest temporary snapshot of a directory, if the directory has certainly not changed since then.
fn still_current(view: &dyn ReadView, directory: InodeId) -> Result<Option<SnapshotStatus>, StorageError> {
    let newest = catalog::snapshots_of(view, directory)?.into_iter().rfind(|one| is_for_watch(one.uuid));
    let Some(newest) = newest else { return Ok(None) };
    // The search ends after one step. A new snapshot then shortens the next search.
    let has_changed = ChangeSearch::since(newest.id).step(view, READS_PER_STEP)?;
    Ok((has_changed == Some(false)).then_some(newest))
}

/// Deletes the temporary snapshots that have no hold. The state machine refuses a deletion that races with a hold.
#[derive(Default)]
pub(crate) struct WatchCleanup {
    /// The newest snapshot that the worker has examined.
    examined: SnapshotId,
    /// The temporary snapshots, each with the number of runs for which it may still lack a hold.
    temporary: BTreeMap<SnapshotId, u32>,
}

impl Worker for WatchCleanup {
    const NAME: &'static str = "snapshot-watch";
    const TASK: &'static str = "delete the temporary snapshots that no watcher holds";
    const INTERVAL: Duration = Duration::from_millis(500);

    async fn run(&mut self, Term { context, .. }: &Term) -> Result<Next, Failure> {
        let unused = self.unused(&*context.group.view()).map_err(broken)?;
        try_join_all(unused.into_iter().map(|snapshot| context.propose(Action::DeleteSnapshot { snapshot }))).await?;
        Ok(Next::Idle)
    }
}

impl WatchCleanup {
    fn unused(&mut self, view: &dyn ReadView) -> Result<Vec<SnapshotId>, StorageError> {
        for _ in 0..SNAPSHOTS_PER_RUN {
            let Some(next) = catalog::following(view, self.examined)? else { break };
            self.examined = next.id;
            self.temporary.extend(is_for_watch(next.uuid).then_some((next.id, GRACE_RUNS)));
        }
        let (mut remaining, mut unused) = (BTreeMap::new(), Vec::new());
        for (&id, &grace) in &self.temporary {
            if holds::is_held(view, id)? {
                remaining.insert(id, 0);
            } else if catalog::status(view, id)?.is_some_and(|snapshot| is_for_watch(snapshot.uuid)) {
                remaining.insert(id, grace.saturating_sub(1));
                unused.extend((grace == 0).then_some(id));
            }
        }
        self.temporary = remaining;
        Ok(unused)
    }
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::metadata::NewNode;
    use cairn_proto::tunables::Tunables;

    use super::*;
    use crate::namespace::command::Outcome;
    use crate::namespace::test_kit::builders::{ROOT, chmod};
    use crate::namespace::test_kit::machine::Machine;

    fn make(machine: &mut Machine, parent: InodeId, node: &NewNode, count: usize) -> Vec<InodeId> {
        let session = machine.open_session();
        (0..count).map(|name| machine.create(session, parent, &name.to_string(), node.clone(), None).inode).collect()
    }

    fn take_snapshot(machine: &mut Machine, directory: InodeId) {
        let (name, uuid) = name_for_watch();
        let new = NewSnapshot { directory, name, uuid, is_scheduled: false, manager: None };
        let outcome = machine.act(Action::CreateSnapshot(new));
        assert!(matches!(outcome, Outcome::Snapshot(Ok(_))), "{outcome:?}");
    }

    #[test]
    fn a_snapshot_is_current_only_if_one_step_of_the_search_proves_it() {
        // The old versions of other files now go to the shared history, where each takes between 4 and 64 reads.
        Tunables { coverage_records: 2, ..Tunables::PRODUCTION }.install();
        for (count, is_current) in [(READS_PER_STEP / 64, true), (READS_PER_STEP / 4, false)] {
            let mut machine = Machine::new();
            let directories = make(&mut machine, ROOT, &NewNode::Directory, 2);
            let (files, session) = (make(&mut machine, directories[1], &NewNode::File, count), machine.open_session());
            take_snapshot(&mut machine, directories[0]);
            for file in files {
                machine.mutate(session, chmod(file, 0o600)).unwrap();
            }
            assert_eq!(still_current(&machine.base, directories[0]).unwrap().is_some(), is_current, "{count} files");
            take_snapshot(&mut machine, directories[0]);
            assert!(still_current(&machine.base, directories[0]).unwrap().is_some(), "{count} files");
        }
    }

    #[test]
    fn a_run_learns_of_a_limited_number_of_snapshots_and_each_gets_its_whole_grace() {
        let (mut machine, mut cleanup) = (Machine::new(), WatchCleanup::default());
        for directory in make(&mut machine, ROOT, &NewNode::Directory, SNAPSHOTS_PER_RUN + 1) {
            take_snapshot(&mut machine, directory);
        }
        let unused = Vec::from_iter((0..GRACE_RUNS + 2).map(|_| cleanup.unused(&machine.base).unwrap().len()));
        assert_eq!(unused, [vec![0; GRACE_RUNS as usize], vec![SNAPSHOTS_PER_RUN, SNAPSHOTS_PER_RUN + 1]].concat());
    }
}
