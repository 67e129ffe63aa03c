//! The worker that removes the records of expired and abandoned metadata backups, and releases the blocks that only
//! those backups needed.

use std::time::Duration;

use cairn_proto::ids::BackupId;
use cairn_proto::tunables::tunables;

use super::backups::IDLE_TIMEOUT;
use crate::leader::context::{broken, read_state};
use crate::leader::leadership::Term;
use crate::leader::workers::{Failure, Next, Worker};
use crate::namespace::backups;
use crate::namespace::command::Action;

/// The interval between two commands that release blocks.
const RELEASE_INTERVAL: Duration = Duration::from_millis(100);

/// Checks the backups periodically.
#[derive(Default)]
pub(crate) struct BackupExpiry {
    /// The backups that existed at the last full scan of the retained blocks. The flag says whether the backup was
    /// complete.
    scanned: Option<Vec<(BackupId, bool)>>,
}

impl Worker for BackupExpiry {
    const NAME: &'static str = "backup-expiry";
    const TASK: &'static str = "remove the records of old metadata backups";
    const INTERVAL: Duration = Duration::from_secs(5);

    async fn run(&mut self, Term { context, leader }: &Term) -> Result<Next, Failure> {
        let (now, time) = (context.clock.monotonic(), context.group.clock().now());
        let all = backups::all(&*context.group.view()).map_err(broken)?;
        let read = leader.backups.drop_abandoned(now);
        let mut kept = Vec::new();
        for status in all {
            // An incomplete backup counts as abandoned if it is not being read from this leader and is older than
            // `IDLE_TIMEOUT`. A younger backup may have been started under a previous leader. In that case, the program
            // that takes the backup starts over.
            let is_abandoned =
                !status.is_complete && !read.contains(&status.backup) && status.made.plus(IDLE_TIMEOUT) < time;
            let is_expired = status.until < context.group.steady_time(status.made).await;
            // If the cluster was restored from this backup, a newer metadata group has replaced this group and still
            // needs the backup's blocks. An expired backup is therefore kept until the chunk servers have confirmed
            // that they follow this group.
            if (is_expired && leader.second_group.is_confirmed()) || is_abandoned {
                tracing::info!(backup = %status.backup, made = %status.made, "stopped retaining blocks for a backup");
                context.propose(Action::ForgetBackup { backup: status.backup }).await?;
            } else {
                kept.push((status.backup, status.is_complete));
            }
        }
        if self.scanned.as_ref() == Some(&kept) {
            return Ok(Next::Idle);
        }
        let mut after = None;
        loop {
            let shared = context.clone();
            let released = move || backups::released(&*shared.group.view(), after, tunables().blocks_per_command);
            let (blocks, last) = read_state(released).await?;
            if !blocks.is_empty() {
                context.propose(Action::ReleaseBlocks { blocks }).await?;
            }
            if last.is_none() {
                break;
            }
            after = last;
            tokio::time::sleep(RELEASE_INTERVAL).await;
        }
        self.scanned = Some(kept);
        Ok(Next::Idle)
    }
}
