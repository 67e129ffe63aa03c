//! `cairnctl fsck`: compares the blocks that files reference with the blocks on the disks, while the cluster is in use.
//! The JSON field names are a stable interface: fields may be added, but are never renamed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::process::ExitCode;
use std::time::Duration;

use cairn_admin::cluster_report::{QuotasView, SnapshotsView, bytes, counted};
use cairn_proto::ids::{DiskId, InodeId};
use cairn_proto::printable::Printable;
use cairn_proto::protocol::admin::{AdminRequest, ClusterStatus};
use cairn_proto::protocol::block_report::{CheckedPage, MAX_FINDINGS};
use cairn_proto::protocol::quotas::QuotaRequest;
use cairn_proto::protocol::redundancy::Redundancy;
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
    /// Also compute all parity shards again, and compare them with the stored ones. This reads all coded data.
    #[arg(long)]
    parity: bool,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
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
    /// The number of corrupt replicas.
    damaged: u64,
    /// The number of parity shards that were computed again, with `--parity`.
    parity_checked: u64,
    /// How many of these shards were wrong. `--repair` has replaced them.
    parity_wrong: u64,
    /// How many of these shards could not be compared, because their block could not be read.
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
    fn add(&mut self, page: &CheckedPage, is_of_parity: bool) {
        if is_of_parity {
            self.parity_checked += page.blocks;
            self.parity_wrong += page.damaged;
            self.parity_unverified += page.missing;
            return;
        }
        self.blocks += page.blocks;
        self.missing += page.missing;
        self.damaged += page.damaged;
        self.unreferenced += page.unreferenced;
        self.unreferenced_bytes += page.unreferenced_bytes;
        self.moved += page.moved;
        self.moved_bytes += page.moved_bytes;
    }

    fn is_intact(&self) -> bool {
        self.missing + self.damaged + self.parity_wrong + self.parity_unverified == 0 && self.problem.is_none()
    }
}

impl fmt::Display for DiskFindings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "disk {} of {}: {}", self.disk, self.server, counted(self.blocks, "block"))?;
        if self.missing > 0 {
            write!(f, ", {} MISSING", output::quantity(self.missing, "replica is", "replicas are"))?;
        }
        if self.damaged > 0 {
            write!(f, ", {} DAMAGED", output::quantity(self.damaged, "replica is", "replicas are"))?;
        }
        if self.parity_checked > 0 {
            write!(f, ", {} checked", counted(self.parity_checked, "parity shard"))?;
        }
        if self.parity_wrong + self.parity_unverified > 0 {
            write!(f, " ({} WRONG, {} of unreadable blocks)", self.parity_wrong, self.parity_unverified)?;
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
        if self.may_affect_snapshots {
            writeln!(f, "a file is also listed if only an older version of it in a snapshot is affected")?;
        }
        match (self.sound, self.repairing) {
            (true, _) if self.under_replicated > 0 => {
                writeln!(
                    f,
                    "repair is in progress for {} with too few replicas",
                    counted(self.under_replicated, "block")
                )
            }
            (true, _) => writeln!(f, "every file has all replicas of its data"),
            (false, _) if !self.counted && self.disks.iter().all(DiskFindings::is_intact) => writeln!(
                f,
                "the leader could not count all blocks, so more may be lost: wait until `cairnctl status` shows that \
                 every block has all replicas, then run this check again"
            ),
            (false, _) if self.disks.iter().any(|disk| disk.problem.is_some()) => writeln!(
                f,
                "some disks could not be checked: start their chunk servers if `cairnctl status` shows that they are \
                 down, then run this check again"
            ),
            (false, true) => {
                writeln!(f, "repair is in progress: follow it with `cairnctl status`, then run this check again")
            }
            (false, false) => writeln!(f, "run this command with --repair to restore the missing and damaged replicas"),
        }
    }
}

/// Checks the cluster. The exit code indicates whether a problem was found.
pub(crate) async fn run(arguments: &FsckArguments) -> Result<ExitCode, ControlError> {
    let client = arguments.target.client()?;
    let findings = check(&client, arguments.repair, arguments.parity).await?;
    output::show(&findings, arguments.json);
    Ok(if findings.sound { ExitCode::SUCCESS } else { ExitCode::from(EXIT_PROBLEM_FOUND) })
}

async fn check(client: &AdminClient, repair: bool, parity: bool) -> Result<Findings, ControlError> {
    let (_, status) = client.status(BUSY_TIMEOUT).await?;
    let redundancy = count_replicas(client).await;
    let mut findings = Findings {
        counted: redundancy.is_complete,
        lost_blocks: redundancy.blocks_by_copies.first().copied().unwrap_or(0),
        under_replicated: if redundancy.is_complete {
            redundancy.under_replicated()
        } else {
            status.under_replicated_blocks
        },
        disks: disks(&status),
        repairing: repair,
        ..Findings::default()
    };
    let mut progress = Progress::new();
    let mut files = lost_files(&redundancy);
    progress.step(format!("checking {}", counted(findings.disks.len() as u64, "disk")));
    files.extend(check_disks(client, &mut progress, &mut findings.disks, repair, false).await);
    if parity {
        progress.step("checking parity");
        files.extend(check_disks(client, &mut progress, &mut findings.disks, repair, true).await);
    }
    if !files.is_empty() {
        progress.step("looking up the paths of the affected files");
        findings.files = paths(client, &files).await?;
        findings.may_affect_snapshots = !matches!(snapshots::count(client).await, Ok(0));
    }
    progress.finish();
    add_summaries(client, &mut findings).await;
    // The disk checks skip replicas that are in the repair queue, so they can miss a lost block. The result is
    // therefore sound only if the leader has also finished counting all blocks.
    findings.sound =
        findings.counted && findings.lost_blocks == 0 && findings.disks.iter().all(DiskFindings::is_intact);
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

fn lost_files(redundancy: &Redundancy) -> BTreeSet<InodeId> {
    redundancy.lost.iter().flat_map(|lost| &lost.files).copied().collect()
}

/// Returns empty findings for all disks.
fn disks(status: &ClusterStatus) -> Vec<DiskFindings> {
    let disks = status.chunk.iter().flat_map(|server| server.disks.iter().map(move |disk| (disk.disk.0, &server.name)));
    disks.map(|(disk, server)| DiskFindings { disk, server: server.clone(), ..DiskFindings::default() }).collect()
}

/// Checks the disks page by page, several disks at a time, and returns the affected files. An error ends the check of
/// one disk, but the other disks are still checked.
async fn check_disks(
    client: &AdminClient,
    progress: &mut Progress,
    disks: &mut [DiskFindings],
    repair: bool,
    is_of_parity: bool,
) -> BTreeSet<InodeId> {
    let ask = |index: usize, disk: u32, after| async move {
        let request = match is_of_parity {
            true => typed!(AdminRequest::CheckParity { disk: DiskId(disk), after, repair }),
            false => typed!(AdminRequest::Check { disk: DiskId(disk), after, repair }),
        };
        (index, client.query("check a disk", &request, PAGE_TIMEOUT).await)
    };
    let (mut waiting, mut pages) = (0..disks.len(), FuturesUnordered::new());
    let (mut files, mut steps) = (BTreeSet::new(), vec![0; disks.len()]);
    loop {
        for index in waiting.by_ref().take(DISKS_AT_ONCE - pages.len()) {
            pages.push(ask(index, disks[index].disk, None));
        }
        let Some((index, page)) = pages.next().await else { return files };
        steps[index] = STEPS_PER_DISK;
        match page {
            Ok(page) => {
                disks[index].add(&page, is_of_parity);
                files.extend(page.findings.iter().flat_map(|finding| &finding.files));
                if let Some(next) = page.next {
                    // Block hashes are uniformly distributed and are checked in order, so the next hash indicates how
                    // much of the disk has been checked.
                    steps[index] = u64::from(next.hash.0[0]);
                    pages.push(ask(index, disks[index].disk, Some(next)));
                }
            }
            Err(error) => disks[index].problem = Some(error.to_string()),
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
            found.entry(inode).or_default().push(String::from_utf8_lossy(&path).into_owned());
        }
        after = next;
        if after.is_none() {
            break;
        }
    }
    let unnamed = wanted.iter().filter(|inode| !found.contains_key(inode));
    let remark = "which no longer has a directory entry; it may still be open, or exist only in snapshots";
    let unnamed: Vec<String> = unnamed.map(|inode| format!("inode {inode}, {remark}")).collect();
    Ok(found.into_values().flatten().chain(unnamed).collect())
}

#[cfg(test)]
mod tests {
    use cairn_net::transport::fake::FakeTransport;
    use cairn_proto::block::{BlockHash, BlockId};
    use cairn_proto::ids::PoolId;
    use cairn_proto::protocol::ServiceError;
    use cairn_proto::protocol::admin::AdminReply;
    use tokio::time::Instant;

    use super::*;
    use crate::admin::tests::{client_of, status_reply};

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
            check_disks(&client(Duration::ZERO), &mut Progress::new(), &mut disks, false, false).await;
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
        for part in ["  /a\n  inode 5, ", "exist only in snapshots\n", "an older version of it in a snapshot"] {
            assert!(text.contains(part), "{part} is missing in: {text}");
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
        for part in
            ["2 replicas are MISSING", "1 replica is DAMAGED", "(2.0 KiB)", "1 block is LOST", "  /a/b", "--repair"]
        {
            assert!(text.contains(part), "{part} is missing in: {text}");
        }
        let json = serde_json::to_value(&bad).unwrap();
        assert_eq!((&json["sound"], &json["disks"][0]["missing"]), (&false.into(), &2.into()));
    }
}
