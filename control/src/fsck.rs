//! `cairnctl fsck`: compares the blocks that files reference with the blocks on the disks, while the cluster is in use.
//! The JSON field names are a stable interface: fields may be added, but are never renamed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::process::ExitCode;
use std::time::Duration;

use cairn_admin::cluster_report::{bytes, counted, json_text};
use cairn_proto::ids::{DiskId, InodeId};
use cairn_proto::printable::Printable;
use cairn_proto::protocol::admin::ClusterStatus;
use cairn_proto::protocol::block_report::{CheckedPage, MAX_FINDINGS};
use cairn_proto::protocol::redundancy::Redundancy;
use clap::Args;
use serde::Serialize;

use crate::admin_client::{AdminClient, STATUS_TIMEOUT};
use crate::error::ControlError;
use crate::output;
use crate::progress::Progress;
use crate::target::Target;

/// The timeout for one page of a disk check or of the search for paths.
const PAGE_TIMEOUT: Duration = Duration::from_secs(20);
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
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// The result of a check.
#[derive(Debug, Default, Serialize)]
struct Findings {
    /// Whether every disk was checked completely and nothing is missing or damaged.
    sound: bool,
    /// The number of blocks without a usable replica. The files that reference these blocks have lost data.
    lost_blocks: u64,
    /// The number of blocks with too few replicas, including the lost blocks.
    under_replicated: u64,
    disks: Vec<DiskFindings>,
    /// The paths of files with missing, damaged or lost replicas. The list is truncated if there are very many.
    files: Vec<String>,
    /// Whether missing and damaged replicas are being repaired.
    repairing: bool,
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
    fn add(&mut self, page: &CheckedPage) {
        self.blocks += page.blocks;
        self.missing += page.missing;
        self.damaged += page.damaged;
        self.unreferenced += page.unreferenced;
        self.unreferenced_bytes += page.unreferenced_bytes;
        self.moved += page.moved;
        self.moved_bytes += page.moved_bytes;
    }

    fn is_intact(&self) -> bool {
        self.missing == 0 && self.damaged == 0 && self.problem.is_none()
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
        if self.lost_blocks > 0 {
            writeln!(
                f,
                "{} LOST: no working disk has a replica. Bring the missing disks back online, or restore these files \
                 from a backup",
                output::quantity(self.lost_blocks, "block is", "blocks are")
            )?;
        }
        self.files.iter().try_for_each(|file| writeln!(f, "  {}", Printable(file)))?;
        match (self.sound, self.repairing) {
            (true, _) if self.under_replicated > 0 => {
                writeln!(
                    f,
                    "repair is in progress for {} with too few replicas",
                    counted(self.under_replicated, "block")
                )
            }
            (true, _) => writeln!(f, "every file has all replicas of its data"),
            (false, true) => writeln!(
                f,
                "repair is in progress: follow it with `cairnctl status`, then run this check \
                again"
            ),
            (false, false) => writeln!(f, "run this command with --repair to restore the missing and damaged replicas"),
        }
    }
}

/// Checks the cluster. The exit code indicates whether a problem was found.
pub(crate) async fn run(arguments: &FsckArguments) -> Result<ExitCode, ControlError> {
    let client = arguments.target.client()?;
    let (leader, status) = client.status(STATUS_TIMEOUT).await?;
    let redundancy = client.details(leader, STATUS_TIMEOUT).await.redundancy.unwrap_or_default();
    let mut findings = Findings {
        lost_blocks: redundancy.blocks_by_copies.first().copied().unwrap_or(0),
        under_replicated: status.under_replicated_blocks,
        repairing: arguments.repair,
        ..Findings::default()
    };
    let mut progress = Progress::new();
    let mut files = lost_files(&redundancy);
    for (disk, server) in disks(&status) {
        progress.step(format!("checking disk {disk} of {server}"));
        findings.disks.push(check(&client, &progress, (disk, server), arguments.repair, &mut files).await);
    }
    if !files.is_empty() {
        progress.step("looking up the paths of the affected files");
        findings.files = paths(&client, &files).await?;
    }
    progress.finish();
    findings.sound = findings.lost_blocks == 0 && findings.disks.iter().all(DiskFindings::is_intact);
    if arguments.json {
        output::line(json_text(&findings));
    } else {
        output::line(findings.to_string().trim_end());
    }
    Ok(if findings.sound { ExitCode::SUCCESS } else { ExitCode::from(EXIT_PROBLEM_FOUND) })
}

fn lost_files(redundancy: &Redundancy) -> BTreeSet<InodeId> {
    redundancy.lost.iter().flat_map(|lost| &lost.files).copied().collect()
}

/// Returns all disks, each with the name of its server.
fn disks(status: &ClusterStatus) -> Vec<(DiskId, String)> {
    let of_server = |server: &cairn_proto::protocol::admin::ChunkStatus| {
        let name = server.name.clone();
        server.disks.iter().map(|disk| (disk.disk, name.clone())).collect::<Vec<_>>()
    };
    status.chunk.iter().flat_map(of_server).collect()
}

/// Checks a disk page by page. An error ends the check of this disk, but the other disks are still checked.
async fn check(
    client: &AdminClient,
    progress: &Progress,
    (disk, server): (DiskId, String),
    repair: bool,
    files: &mut BTreeSet<InodeId>,
) -> DiskFindings {
    let mut findings = DiskFindings { disk: disk.0, server, ..DiskFindings::default() };
    let mut after = None;
    loop {
        match client.check(disk, after, repair, PAGE_TIMEOUT).await {
            Ok(page) => {
                findings.add(&page);
                files.extend(page.findings.iter().flat_map(|finding| &finding.files));
                let Some(next) = page.next else { return findings };
                // Block hashes are uniformly distributed and are checked in order, so the next hash indicates how much
                // of the disk has been checked.
                let [high, low] = [next.hash.0[0], next.hash.0[1]];
                progress.percent(f64::from(u16::from_be_bytes([high, low])) / 655.36);
                after = Some(next);
            }
            Err(error) => {
                findings.problem = Some(error.to_string());
                return findings;
            }
        }
    }
}

/// Looks up the paths of the given files.
async fn paths(client: &AdminClient, files: &BTreeSet<InodeId>) -> Result<Vec<String>, ControlError> {
    let wanted: Vec<InodeId> = files.iter().copied().take(MAX_FINDINGS).collect();
    let mut found: BTreeMap<InodeId, Vec<String>> = BTreeMap::new();
    let mut after = None;
    loop {
        let (page, next) = client.paths(wanted.clone(), after, PAGE_TIMEOUT).await?;
        for (inode, path) in page {
            found.entry(inode).or_default().push(String::from_utf8_lossy(&path).into_owned());
        }
        after = next;
        if after.is_none() {
            break;
        }
    }
    let unnamed = wanted.iter().filter(|inode| !found.contains_key(inode));
    let unnamed: Vec<String> = unnamed
        .map(|inode| {
            format!(
                "inode {inode}, which no longer has a directory \
        entry"
            )
        })
        .collect();
    Ok(found.into_values().flatten().chain(unnamed).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let json: serde_json::Value = serde_json::from_str(&json_text(&bad)).unwrap();
        assert_eq!((&json["sound"], &json["disks"][0]["missing"]), (&false.into(), &2.into()));
    }
}
