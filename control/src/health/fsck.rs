//! `cairnctl fsck`: compares the blocks that files reference with the blocks on the disks, while the cluster is in use.
//! The JSON field names are a stable interface: fields may be added, but are never renamed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::process::ExitCode;
use std::time::Duration;

use cairn_admin::cluster_report::{QuotasView, SnapshotsView, bytes, counted};
use cairn_proto::ids::{DiskId, InodeId};
use cairn_proto::printable::{Printable, escape_invalid};
use cairn_proto::protocol::admin::{AdminRequest, ClusterStatus};
use cairn_proto::protocol::block_report::{CheckedPage, MAX_FILES_OF_FINDING, MAX_FINDINGS};
use cairn_proto::protocol::plan::ListedDisk;
use cairn_proto::protocol::quotas::QuotaRequest;
use cairn_proto::protocol::redundancy::{MAX_LOST_BLOCK_FILES, Redundancy};
use cairn_proto::protocol::snapshots::SnapshotRequest;
use cairn_proto::typed;
use clap::Args;
use futures::stream::{FuturesUnordered, StreamExt};
use serde::Serialize;

use crate::admin::{AdminClient, BUSY_TIMEOUT, POLL_INTERVAL, STATUS_TIMEOUT, repeat};
use crate::error::ControlError;
use crate::output::progress::Progress;
use crate::target::Target;
use crate::{output, snapshots};

/// The timeout for one page of a disk check or of the search for paths.
const PAGE_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of disks that are checked at the same time.
const DISKS_AT_ONCE: usize = 8;
/// The progress of one disk is measured in this many steps.
const STEPS_PER_DISK: u64 = 256;
/// The exit code if the check finds a problem.
const EXIT_PROBLEM_FOUND: u8 = 4;

/// `cairnctl fsck`
#[derive(Args)]
pub(crate) struct FsckArguments {
    #[command(flatten)]
    target: Target,
    /// Recreate missing and damaged replicas by copying intact replicas.
    #[arg(long)]
    repair: bool,
    /// Also read all shards to find damaged ones, and compare the stored parity with parity that is computed again.
    #[arg(long)]
    parity: bool,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// One pass over all disks.
#[derive(Clone, Copy)]
enum Pass {
    /// Compares each disk's list of blocks with the metadata.
    Inventory,
    /// Reads each shard on its own server.
    Shards,
    /// Computes the parity again.
    Parity,
}

/// The files that reference missing, damaged or lost blocks.
#[derive(Default)]
struct Affected {
    files: BTreeSet<InodeId>,
    /// Whether one of the leader's lists has reached its limit.
    is_partial: bool,
}

impl Affected {
    /// Adds the files of the listed blocks, out of `blocks` in all. A list has at most `limit` files.
    fn add<'a>(&mut self, blocks: u64, listed: impl ExactSizeIterator<Item = &'a Vec<InodeId>>, limit: usize) {
        self.is_partial |= blocks > listed.len() as u64;
        for files in listed {
            self.files.extend(files);
            self.is_partial |= files.len() >= limit || self.files.len() > MAX_FINDINGS;
        }
    }
}

/// The result of a check.
#[derive(Debug, Default, Serialize)]
struct Findings {
    /// Whether every disk was checked completely and nothing is missing or damaged.
    sound: bool,
    /// Whether the leader has counted all blocks. If not, the next two numbers are approximate, and `sound` is false.
    counted: bool,
    /// The number of blocks without a usable replica. The files that reference these blocks have lost data.
    lost_blocks: u64,
    /// The number of blocks with too few replicas, including the lost blocks.
    under_replicated: u64,
    disks: Vec<DiskFindings>,
    /// The paths of files with missing, damaged or lost replicas. The list is truncated if there are very many.
    files: Vec<String>,
    /// Whether more files may be affected than are listed.
    more_files: bool,
    /// Whether the damage to a listed file may affect a version in a snapshot instead of the current contents.
    may_affect_snapshots: bool,
    /// Whether missing and damaged replicas are being repaired.
    repairing: bool,
    /// The snapshots, whose blocks are checked like those of files, or null if the leader did not report them.
    snapshots: Option<SnapshotsView>,
    /// The quotas, or null if the leader did not report them.
    quotas: Option<QuotasView>,
}

/// The result of checking one disk.
#[derive(Debug, Default, Serialize)]
struct DiskFindings {
    disk: u32,
    server: String,
    /// The number of blocks that were compared.
    blocks: u64,
    /// The number of replicas that should be on the disk but are not.
    missing: u64,
    /// The number of corrupt replicas and shards.
    damaged: u64,
    /// The number of data and parity shards that were read, with `--parity`.
    shards_read: u64,
    /// The number of parity shards that were computed again, with `--parity`.
    parity_checked: u64,
    /// How many of these shards were wrong. `--repair` has replaced them.
    parity_wrong: u64,
    /// How many of these shards could not be compared, because they or their block could not be read.
    parity_unverified: u64,
    /// The number of blocks that no file references. The cluster deletes them automatically.
    unreferenced: u64,
    unreferenced_bytes: u64,
    /// The number of leftover replicas whose blocks now belong on other disks. The chunk server deletes them
    /// automatically.
    moved: u64,
    moved_bytes: u64,
    /// The error that ended the check of this disk early, if any.
    problem: Option<String>,
}

impl DiskFindings {
    fn add(&mut self, page: &CheckedPage, pass: Pass) {
        match pass {
            Pass::Inventory => self.blocks += page.blocks,
            Pass::Shards => self.shards_read += page.blocks,
            Pass::Parity => {
                self.parity_checked += page.blocks;
                self.parity_wrong += page.damaged;
                self.parity_unverified += page.missing;
                return;
            }
        }
        self.missing += page.missing;
        self.damaged += page.damaged;
        self.unreferenced += page.unreferenced;
        self.unreferenced_bytes += page.unreferenced_bytes;
        self.moved += page.moved;
        self.moved_bytes += page.moved_bytes;
    }

    fn needs_repair(&self) -> bool {
        self.missing + self.damaged + self.parity_wrong > 0
    }

    fn is_intact(&self) -> bool {
        !self.needs_repair() && self.parity_unverified == 0 && self.problem.is_none()
    }
}

impl fmt::Display for DiskFindings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "disk {} of {}: {}", self.disk, self.server, counted(self.blocks, "block"))?;
        if self.missing > 0 {
            write!(f, ", {} MISSING", output::quantity(self.missing, "replica or shard is", "replicas or shards are"))?;
        }
        if self.damaged > 0 {
            write!(f, ", {} DAMAGED", output::quantity(self.damaged, "replica or shard is", "replicas or shards are"))?;
        }
        if self.shards_read > 0 {
            write!(f, ", {} read", counted(self.shards_read, "shard"))?;
        }
        if self.parity_checked > 0 {
            write!(f, ", {} checked", counted(self.parity_checked, "parity shard"))?;
        }
        if self.parity_wrong + self.parity_unverified > 0 {
            write!(f, " ({} WRONG, {} NOT COMPARED)", self.parity_wrong, self.parity_unverified)?;
        }
        if self.unreferenced > 0 {
            write!(f, ", {} unreferenced ({})", self.unreferenced, bytes(self.unreferenced_bytes))?;
        }
        if self.moved > 0 {
            write!(f, ", {} moved to other disks ({})", self.moved, bytes(self.moved_bytes))?;
        }
        match &self.problem {
            Some(problem) => write!(f, ", NOT CHECKED completely: {problem}"),
            None => Ok(()),
        }
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.disks.iter().try_for_each(|disk| writeln!(f, "{disk}"))?;
        self.snapshots.iter().try_for_each(|snapshots| write!(f, "{snapshots}"))?;
        self.quotas.iter().try_for_each(|quotas| write!(f, "{quotas}"))?;
        if self.lost_blocks > 0 {
            writeln!(
                f,
                "{} LOST: the working disks have no replica, or too few shards. Bring the missing disks back online, or \
                 restore these files from a backup",
                output::quantity(self.lost_blocks, "block is", "blocks are")
            )?;
        }
        self.files.iter().try_for_each(|file| writeln!(f, "  {}", Printable(file)))?;
        if self.more_files {
            writeln!(f, "more files may be affected than are listed")?;
        }
        if self.may_affect_snapshots {
            writeln!(f, "a file is also listed if only an older version of it in a snapshot is affected")?;
        }
        match (self.sound, self.under_replicated) {
            (true, 0) => writeln!(f, "every file has all replicas of its data"),
            (true, blocks) => writeln!(
                f,
                "repair is pending for {} with too few replicas: follow it with `cairnctl status`",
                counted(blocks, "block")
            ),
            (false, _) => self.remedies().try_for_each(|remedy| writeln!(f, "{remedy}")),
        }
    }
}

impl Findings {
    /// Returns a remedy for each kind of problem that was found, other than lost blocks.
    fn remedies(&self) -> impl Iterator<Item = &'static str> {
        let any = |has: fn(&DiskFindings) -> bool| self.disks.iter().any(has);
        let repair = match self.repairing {
            true => "repair is in progress: follow it with `cairnctl status`, then run this check again",
            false => "run this command with --repair to restore what is missing, damaged or wrong",
        };
        let remedies = [
            (
                !self.counted,
                "the leader could not count all blocks, so more may be lost: wait until `cairnctl status` shows that \
                 every block has all replicas, then run this check again",
            ),
            (
                any(|disk| disk.problem.is_some()),
                "some disks could not be checked: start their chunk servers if `cairnctl status` shows that they are \
                 down, then run this check again",
            ),
            (
                any(|disk| disk.parity_unverified > 0),
                "some parity could not be compared, because shards could not be read: resolve what `cairnctl status` \
                 reports, then run this check again",
            ),
            (any(DiskFindings::needs_repair), repair),
        ];
        remedies.into_iter().filter_map(|(applies, remedy)| applies.then_some(remedy))
    }
}

/// Checks the cluster. The exit code indicates whether a problem was found.
pub(crate) async fn run(arguments: &FsckArguments) -> Result<ExitCode, ControlError> {
    let client = arguments.target.client()?;
    let findings = check(&client, arguments.repair, arguments.parity).await?;
    output::show(&findings, arguments.json);
    Ok(if findings.sound { ExitCode::SUCCESS } else { ExitCode::from(EXIT_PROBLEM_FOUND) })
}

/// Works like `cairnctl fsck --repair`, but compares only the disks of these servers. Returns whether all were checked.
pub(crate) async fn repair_servers(client: &AdminClient, names: &[String]) -> Result<bool, ControlError> {
    let (leader, status) = client.status(BUSY_TIMEOUT).await?;
    let mut disks = disks(&status, &client.request_at(leader, "list the disks", &typed!(AdminRequest::Disks)).await?);
    disks.retain(|disk| names.contains(&disk.server));
    let mut progress = Progress::new();
    progress.step(format!("checking {}", counted(disks.len() as u64, "disk")));
    check_disks(client, &mut progress, &mut disks, &mut Affected::default(), true, Pass::Inventory).await;
    progress.finish();
    for DiskFindings { disk, server, missing, problem, .. } in &disks {
        let result = match (problem, missing) {
            (Some(problem), _) => format!("NOT CHECKED: {}", Printable(problem)),
            (None, 0) => "no block is missing".to_owned(),
            (None, _) => format!("{} missing; `cairnctl status` shows the repair", counted(*missing, "block")),
        };
        output::line(format!("disk {disk} of {}: {result}", Printable(server)));
    }
    Ok(disks.iter().all(|disk| disk.problem.is_none()))
}

async fn check(client: &AdminClient, repair: bool, parity: bool) -> Result<Findings, ControlError> {
    let (leader, status) = client.status(BUSY_TIMEOUT).await?;
    let mut disks = disks(&status, &client.request_at(leader, "list the disks", &typed!(AdminRequest::Disks)).await?);
    let mut redundancy = count_replicas(client).await;
    let (mut progress, mut affected) = (Progress::new(), Affected::default());
    progress.step(format!("checking {}", counted(disks.len() as u64, "disk")));
    check_disks(client, &mut progress, &mut disks, &mut affected, repair, Pass::Inventory).await;
    if parity {
        // Computing parity reads the shards of other disks, and has damaged ones repaired. They must be counted first.
        progress.step("reading shards");
        check_disks(client, &mut progress, &mut disks, &mut affected, repair, Pass::Shards).await;
        progress.step("checking parity");
        check_disks(client, &mut progress, &mut disks, &mut affected, repair, Pass::Parity).await;
        if !disks.iter().all(DiskFindings::is_intact) {
            redundancy = count_replicas(client).await;
        }
    }
    let mut findings = Findings {
        counted: redundancy.is_complete,
        lost_blocks: redundancy.blocks_by_copies.first().copied().unwrap_or(0),
        under_replicated: if redundancy.is_complete {
            redundancy.under_replicated()
        } else {
            status.under_replicated_blocks
        },
        disks,
        repairing: repair,
        ..Findings::default()
    };
    affected.add(findings.lost_blocks, redundancy.lost.iter().map(|lost| &lost.files), MAX_LOST_BLOCK_FILES);
    findings.more_files = affected.is_partial;
    if !affected.files.is_empty() {
        progress.step("looking up the paths of the affected files");
        findings.files = paths(client, &affected.files).await?;
        findings.may_affect_snapshots = !matches!(snapshots::count(client).await, Ok(0));
    }
    progress.finish();
    add_summaries(client, &mut findings).await;
    // The disk checks skip missing replicas in the repair queue, so they can miss a lost block. The result is
    // therefore sound only if the leader has also finished counting all blocks.
    findings.sound = findings.lost_blocks == 0 && findings.remedies().count() == 0;
    Ok(findings)
}

/// Adds the totals of snapshots and quotas. They do not affect the result of the check, so errors are ignored.
async fn add_summaries(client: &AdminClient, findings: &mut Findings) {
    let what = "report snapshots and quotas";
    findings.snapshots = client.request(what, &typed!(SnapshotRequest::Summary)).await.ok().map(SnapshotsView::of);
    findings.quotas = client.request(what, &typed!(QuotaRequest::Summary)).await.ok().as_ref().map(QuotasView::of);
}

/// Returns the leader's count of replicas. A new leader is given time to receive reports from all servers.
async fn count_replicas(client: &AdminClient) -> Redundancy {
    let request = typed!(AdminRequest::Redundancy);
    let count = || async { client.query("count the replicas", &request, STATUS_TIMEOUT).await.unwrap_or_default() };
    repeat(STATUS_TIMEOUT, POLL_INTERVAL, count, |count| !count.is_complete).await
}

/// Returns empty findings for all disks that have reported to this leader, or that store data.
fn disks(status: &ClusterStatus, listed: &[ListedDisk]) -> Vec<DiskFindings> {
    let reported =
        status.chunk.iter().flat_map(|server| server.disks.iter().map(move |disk| (disk.disk.0, &server.name)));
    let owners = listed.iter().filter(|disk| disk.partitions > 0).map(|disk| (disk.disk.0, &disk.server));
    let disks = BTreeMap::from_iter(reported.chain(owners)).into_iter();
    disks.map(|(disk, server)| DiskFindings { disk, server: server.clone(), ..DiskFindings::default() }).collect()
}

/// Checks the disks page by page, several disks at a time, and records the affected files. An error ends the check of
/// one disk, but the other disks are still checked.
async fn check_disks(
    client: &AdminClient,
    progress: &mut Progress,
    disks: &mut [DiskFindings],
    affected: &mut Affected,
    repair: bool,
    pass: Pass,
) {
    let ask = |index: usize, disk: u32, after| async move {
        let disk = DiskId(disk);
        let request = match pass {
            Pass::Inventory => typed!(AdminRequest::Check { disk, after, repair }),
            Pass::Shards => typed!(AdminRequest::VerifyShards { disk, after }),
            Pass::Parity => typed!(AdminRequest::CheckParity { disk, after, repair }),
        };
        (index, client.query("check a disk", &request, PAGE_TIMEOUT).await)
    };
    let (mut waiting, mut pages) = (0..disks.len(), FuturesUnordered::new());
    let mut steps = vec![0; disks.len()];
    loop {
        for index in waiting.by_ref().take(DISKS_AT_ONCE - pages.len()) {
            pages.push(ask(index, disks[index].disk, None));
        }
        let Some((index, page)) = pages.next().await else { return };
        steps[index] = STEPS_PER_DISK;
        match page {
            Ok(page) => {
                disks[index].add(&page, pass);
                let listed = page.findings.iter().map(|finding| &finding.files);
                affected.add(page.missing + page.damaged, listed, MAX_FILES_OF_FINDING);
                if let Some(next) = page.next {
                    // Block hashes are uniformly distributed and are checked in order, so the next hash indicates how
                    // much of the disk has been checked.
                    steps[index] = u64::from(next.hash.0[0]);
                    pages.push(ask(index, disks[index].disk, Some(next)));
                }
            }
            Err(error) => {
                disks[index].problem.get_or_insert_with(|| error.to_string());
            }
        }
        progress.part(steps.iter().sum(), disks.len() as u64 * STEPS_PER_DISK, None);
    }
}

/// Looks up the paths of the given files.
async fn paths(client: &AdminClient, files: &BTreeSet<InodeId>) -> Result<Vec<String>, ControlError> {
    let wanted: Vec<InodeId> = files.iter().copied().take(MAX_FINDINGS).collect();
    let mut found: BTreeMap<InodeId, Vec<String>> = BTreeMap::new();
    let mut after = None;
    loop {
        let request = typed!(AdminRequest::Paths { inodes: wanted.clone(), after });
        let (page, next) = client.query("look up file paths", &request, PAGE_TIMEOUT).await?;
        for (inode, path) in page {
            found.entry(inode).or_default().push(escape_invalid(&path));
        }
        after = next;
        if after.is_none() {
            break;
        }
    }
    let unnamed = wanted.iter().filter(|inode| !found.contains_key(inode));
    let remark = "which no longer has a directory entry; it may still be open, or exist only in snapshots or the trash";
    let unnamed: Vec<String> = unnamed.map(|inode| format!("inode {inode}, {remark}")).collect();
    Ok(found.into_values().flatten().chain(unnamed).collect())
}

#[cfg(test)]
mod tests {
    use cairn_net::transport::fake::FakeTransport;
    use cairn_proto::block::{BlockHash, BlockId};
    use cairn_proto::ids::{ChunkNodeId, PoolId};
    use cairn_proto::protocol::ServiceError;
    use cairn_proto::protocol::admin::{AdminReply, ChunkStatus, NodeState};
    use cairn_proto::protocol::chunk_control::DiskReport;
    use tokio::time::Instant;

    use super::*;
    use crate::admin::tests::{client_of, empty_status, status_reply};

    /// Returns the client of a leader whose count is complete after the given time. A disk has two pages, and a page
    /// takes a second. The server of disk 3 is down.
    fn client(counting: Duration) -> AdminClient {
        let counted = Instant::now() + counting;
        let leader = FakeTransport::answering_later(move |_, request: AdminRequest| async move {
            Ok(match request {
                AdminRequest::Check { disk: DiskId(3), .. } => {
                    return Err(ServiceError::Unavailable { reason: "the server is down".into() });
                }
                AdminRequest::Check { disk, after, .. } => {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    let next = after.is_none().then_some(BlockId { pool: PoolId::DEFAULT, hash: BlockHash([9; 32]) });
                    AdminReply::Checked(Box::new(CheckedPage { next, blocks: disk.0.into(), ..CheckedPage::default() }))
                }
                AdminRequest::Disks => AdminReply::Disks(Vec::new()),
                AdminRequest::Paths { .. } => {
                    AdminReply::Paths { paths: vec![(InodeId(2), b"/a".to_vec())], next: None }
                }
                AdminRequest::Redundancy => {
                    let is_complete = Instant::now() >= counted;
                    AdminReply::Redundancy(Box::new(Redundancy { is_complete, ..Redundancy::default() }))
                }
                _ => status_reply(),
            })
        });
        client_of(1, leader)
    }

    #[tokio::test(start_paused = true)]
    async fn eight_disks_are_checked_at_once() {
        for (count, seconds) in [(9, 2), (10, 4), (41, 10)] {
            let mut disks: Vec<_> = (0..count).map(|disk| DiskFindings { disk, ..DiskFindings::default() }).collect();
            let begun = Instant::now();
            let (client, mut affected) = (client(Duration::ZERO), Affected::default());
            check_disks(&client, &mut Progress::new(), &mut disks, &mut affected, false, Pass::Inventory).await;
            assert_eq!(begun.elapsed().as_secs(), seconds);
            let text = Findings { counted: true, disks: vec![disks.remove(3)], ..Findings::default() }.to_string();
            assert!(text.contains("the server is down") && text.contains("start their chunk servers"), "{text}");
            assert!(!text.contains("metadata server") && !text.contains("--repair"), "{text}");
            assert!(disks.iter().all(|disk| disk.is_intact() && disk.blocks == 2 * u64::from(disk.disk)), "{disks:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_incomplete_count_is_not_sound() {
        assert!(check(&client(STATUS_TIMEOUT / 2), false, false).await.unwrap().sound);
        let findings = check(&client(STATUS_TIMEOUT * 2), false, false).await.unwrap();
        assert!(!findings.sound && findings.to_string().contains("could not count all blocks"), "{findings}");
    }

    #[tokio::test]
    async fn a_listed_file_may_exist_only_in_snapshots() {
        let files = paths(&client(Duration::ZERO), &BTreeSet::from([InodeId(2), InodeId(5)])).await.unwrap();
        let text = Findings { files, may_affect_snapshots: true, ..Findings::default() }.to_string();
        for part in ["  /a\n  inode 5, ", "snapshots or the trash\n", "an older version of it in a snapshot"] {
            assert!(text.contains(part), "{part} is missing in: {text}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_disk_whose_shards_were_not_read_is_not_sound() {
        let address = ([127, 0, 0, 1], 1).into();
        let leader = FakeTransport::answering(move |_, request: AdminRequest| match request {
            AdminRequest::Disks => Ok(AdminReply::Disks(Vec::new())),
            AdminRequest::Redundancy => {
                Ok(AdminReply::Redundancy(Box::new(Redundancy { is_complete: true, ..Redundancy::default() })))
            }
            AdminRequest::Check { .. } | AdminRequest::CheckParity { .. } => {
                Ok(AdminReply::Checked(Box::new(CheckedPage { blocks: 1, ..CheckedPage::default() })))
            }
            AdminRequest::Status => {
                let disk = DiskReport {
                    disk: DiskId(1),
                    capacity_bytes: 1,
                    free_bytes: 1,
                    reserve_bytes: 0,
                    room_bytes: 1,
                    file_system: Default::default(),
                    blocks: 1,
                    damaged_blocks: 0,
                    failure: None,
                };
                let server = ChunkStatus {
                    node: ChunkNodeId(1),
                    name: "chunk1".into(),
                    address,
                    failure_domain: String::new(),
                    state: NodeState::Up,
                    silent_ms: None,
                    disks: vec![disk],
                };
                Ok(AdminReply::Status(Box::new(ClusterStatus { chunk: vec![server], ..empty_status() })))
            }
            _ => Err(ServiceError::Invalid { reason: "unknown request".into() }),
        });
        let findings = check(&client_of(1, leader), false, true).await.unwrap();
        let text = findings.to_string();
        assert!(!findings.sound && text.contains("NOT CHECKED") && text.contains("1 parity shard checked"), "{text}");
    }

    #[test]
    fn a_list_of_files_that_may_be_incomplete_says_so() {
        let is_partial = |blocks, files: usize, limit| {
            let (mut affected, files) = (Affected::default(), Vec::from_iter((0..files as u64).map(InodeId)));
            affected.add(blocks, std::iter::once(&files), limit);
            affected.is_partial
        };
        assert!(!is_partial(1, 7, 8) && is_partial(1, 8, 8) && is_partial(2, 7, 8));
        assert!(!is_partial(1, MAX_FINDINGS, usize::MAX) && is_partial(1, MAX_FINDINGS + 1, usize::MAX));
    }

    #[test]
    fn repair_is_not_promised_for_lost_blocks_or_for_parity_that_was_not_compared() {
        for repairing in [false, true] {
            let disks = vec![DiskFindings { parity_checked: 3, parity_unverified: 2, ..DiskFindings::default() }];
            let text = Findings { counted: true, lost_blocks: 1, disks, repairing, ..Findings::default() }.to_string();
            assert!(text.contains("2 NOT COMPARED") && text.contains("could not be compared"), "{text}");
            assert!(!text.contains("repair"), "{text}");
        }
    }

    #[test]
    fn findings_are_said_in_plain_words() {
        let disk = DiskFindings { disk: 3, server: "chunk1".into(), blocks: 900, ..DiskFindings::default() };
        let well = Findings { sound: true, disks: vec![disk], ..Findings::default() };
        assert_eq!(well.to_string(), "disk 3 of chunk1: 900 blocks\nevery file has all replicas of its data\n");
        let disk = DiskFindings { missing: 2, damaged: 1, moved: 5, moved_bytes: 2048, ..DiskFindings::default() };
        let bad = Findings { lost_blocks: 1, disks: vec![disk], files: vec!["/a/b".into()], ..Findings::default() };
        let text = bad.to_string();
        for part in [
            "2 replicas or shards are MISSING",
            "1 replica or shard is DAMAGED",
            "(2.0 KiB)",
            "1 block is LOST",
            "  /a/b",
            "--repair",
        ] {
            assert!(text.contains(part), "{part} is missing in: {text}");
        }
        let json = serde_json::to_value(&bad).unwrap();
        assert_eq!((&json["sound"], &json["disks"][0]["missing"]), (&false.into(), &2.into()));
    }
}
