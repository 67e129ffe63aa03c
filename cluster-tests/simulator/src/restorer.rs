//! A program that stores a tree, removes it, and restores it from the trash. Whatever has its name again must have the
//! right bytes, even after an interrupted restore, and nothing may be missing unless the restore has said so.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_client::api::{Client, Resolved, View};
use cairn_client::cluster::ClientError;
use cairn_client::lifecycle::serving::Serving;
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::NewNode;
use cairn_proto::protocol::trash::{TrashPeriod, TrashRequest};
use cairn_proto::typed;
use cairn_transfer::trash::{Moment, Options, Selection, restore};
use cairn_transfer::{Error, Progress};
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tokio::time::sleep;

use crate::layout::WORKERS;
use crate::workload::{Phase, Workload};

/// The path that a round reaches if all its files have returned.
pub(crate) const RESTORED: &str = "restored tree";
const FILES: usize = 4;

type Answer<T> = Result<T, ClientError>;

/// The only program of its client, so that no other one takes the report of a loss.
pub(crate) struct Restorer {
    serving: Arc<Serving>,
    workload: Arc<Workload>,
    dice: StdRng,
}

fn name(text: impl ToString) -> Name {
    Name::new(text.to_string()).expect("a name")
}

impl Restorer {
    pub(crate) fn new(serving: Arc<Serving>, workload: Arc<Workload>, seed: u64) -> Self {
        Self { serving, workload, dice: StdRng::seed_from_u64(seed) }
    }

    pub(crate) async fn run(mut self) {
        while self.workload.phase() == Phase::Work {
            self.pause(300).await;
            let outcome = self.round().await;
            tracing::debug!(?outcome, "a round has ended");
        }
        (0..WORKERS).for_each(|_| self.workload.inspected());
    }

    async fn pause(&mut self, longest_ms: u64) {
        sleep(Duration::from_millis(self.dice.random_range(1..longest_ms))).await;
    }

    async fn client(&self) -> Answer<Client> {
        Ok(Client::of(self.serving.ready().await?))
    }

    async fn period(&self) -> Answer<TrashPeriod> {
        Ok(self.client().await?.trash(typed!(TrashRequest::Period(InodeId::ROOT))).await?.0)
    }

    async fn round(&mut self) -> Answer<()> {
        if self.period().await?.keep_s == 0 {
            return Ok(());
        }
        let top = format!("t{:x}", self.dice.next_u64());
        let files = self.store_and_remove(&top).await?;
        let options =
            Options { selection: Selection::Since(Moment::Ago(Duration::from_secs(1 << 30))), ..Options::default() };
        while self.workload.phase() == Phase::Work {
            self.pause(3000).await;
            let (client, progress) = (self.client().await?, Progress::default());
            let outcome = restore(&client, Path::new(&top), &options, &progress).await;
            tracing::debug!(%top, ?outcome, "a restore has ended");
            let (found, period) = (self.count_files(&top, &files).await?, self.period().await?);
            let is_explained = match &outcome {
                Ok(restored) => restored.expired || found + restored.left_out.len() >= FILES,
                Err(Error::NotInTrash { .. }) => period.expired.or(period.short_lived_expired).is_some(),
                Err(_) => {
                    self.workload.reached("interrupted restore");
                    continue;
                }
            };
            if found < FILES && !is_explained && period.keep_s > 0 {
                self.workload
                    .history
                    .broken(format!("trash: {top} has only {found} files after {outcome:?}, {period:?}"));
            }
            self.workload.reached(if found == FILES { RESTORED } else { "expired tree" });
            break;
        }
        Ok(())
    }

    /// Returns the contents of the files. Sometimes the directory stays.
    async fn store_and_remove(&mut self, top: &str) -> Answer<Vec<Bytes>> {
        let (client, mut files) = (self.client().await?, Vec::new());
        let directory = client.make_node(InodeId::ROOT, name(top), NewNode::Directory, 0o755).await?.inode;
        for number in 0..FILES {
            let mut bytes = vec![0; self.dice.random_range(1..8_usize) + 2 * number * self.workload.cell_bytes];
            self.dice.fill_bytes(&mut bytes);
            let ((_, file), bytes) = (client.create(directory, name(number), 0o644).await?, Bytes::from(bytes));
            let written = file.write(0, bytes.clone()).await?;
            file.sync().await?;
            files.push(bytes.slice(..written as usize));
        }
        client.sync().await?;
        self.pause(1500).await;
        for number in 0..FILES {
            client.unlink(directory, name(number)).await?;
        }
        if self.dice.random_bool(0.7) {
            client.remove_directory(InodeId::ROOT, name(top)).await?;
        }
        client.sync().await.map(|()| files)
    }

    /// Checks the bytes of the files that exist, and returns their number.
    async fn count_files(&self, top: &str, files: &[Bytes]) -> Answer<usize> {
        let (client, mut count) = (self.client().await?, 0);
        let Resolved::Directory(directory) = client.resolve(View::Cached, InodeId::ROOT, Path::new(top)).await? else {
            return Ok(0);
        };
        for (number, bytes) in files.iter().enumerate() {
            let file = match client.lookup(directory, name(number)).await {
                Err(ClientError::Fs(FsError::NotFound)) => continue,
                found => client.open(found?.inode, false).await?,
            };
            if file.read(0, bytes.len() as u32 + 1).await? != *bytes {
                self.workload.history.broken(format!("trash: {top}/{number}, inode {}, has wrong bytes", file.inode));
            }
            count += 1;
        }
        Ok(count)
    }
}
