//! Programs that work as shell scripts do, and sync almost nothing. They close their output and create a marker,
//! rewrite files with O_TRUNC, and append to a common log. After any error, a program gives its attempt up and syncs
//! the root directory, which acknowledges its losses.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_client::open_files::OpenOptions;
use cairn_client::settings::MountSettings;
use cairn_cluster_tests::checker::Life;
use cairn_proto::ids::InodeId;
use cairn_proto::tunables::tunables;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use tokio::sync::{OnceCell, RwLock};
use tokio::time::{Instant, sleep};

use crate::invariants::appended_records::Writer;
use crate::invariants::markers::{Marker, Output};
use crate::invariants::rewritten_files::FIRST_SIZE;
use crate::user_calls::{Answer, Descriptor, User};
use crate::workload::{Phase, Workload};

/// The number of rewritten files that each life creates.
const FILES_PER_LIFE: usize = 2;
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// What the programs of one client process share.
#[derive(Default)]
pub(crate) struct Home {
    /// A directory that no other client changes.
    directory: OnceCell<InodeId>,
    /// Keeps rewrites apart from the fsyncs of directories, which must store a truncation even without its data.
    syncing: RwLock<()>,
}

/// One program.
pub(crate) struct Job {
    user: User,
    life: Life,
    workload: Arc<Workload>,
    home: Arc<Home>,
    dice: StdRng,
    writer: Writer,
    open_log: Option<Descriptor>,
}

fn contents((inode, size): Output) -> Vec<u8> {
    let mut bytes = vec![0; size as usize];
    blake3::Hasher::new().update(&inode.0.to_le_bytes()).update(&size.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

impl Job {
    pub(crate) fn new(user: User, life: Life, workload: Arc<Workload>, home: Arc<Home>, seed: u64) -> Self {
        let writer = workload.jobs.records.new_writer(life);
        Self { user, life, workload, home, dice: StdRng::seed_from_u64(seed), writer, open_log: None }
    }

    pub(crate) async fn run(mut self) {
        while self.workload.phase() == Phase::Work {
            let alone = *self.workload.jobs.alone.lock();
            let millis = if alone.is_some() { self.dice.random_range(10..60) } else { self.dice.random_range(50..400) };
            if alone.is_none_or(|client| client == self.life.client)
                && let Err(error) = self.attempt().await
            {
                tracing::debug!(%error, "a job has failed");
                (self.open_log, self.writer) = (None, self.workload.jobs.records.new_writer(self.life));
                drop(self.sync().await);
            }
            sleep(Duration::from_millis(millis)).await;
        }
        while self.inspect().await.is_err() {
            sleep(RETRY_DELAY).await;
        }
        while let Some(output) = self.workload.jobs.markers.take_unread() {
            while self.check_output(output).await.is_err() {
                sleep(RETRY_DELAY).await;
            }
        }
        self.workload.inspected();
    }

    async fn attempt(&mut self) -> Answer<()> {
        let home = *self.home.directory.get_or_try_init(|| self.make_home()).await?;
        match self.dice.random_range(0..20) {
            0..4 => self.produce(home).await,
            4..9 => self.rewrite(home).await,
            9..16 => self.append().await,
            16 => self.check_log(None).await,
            17 => match self.workload.jobs.markers.newest_unstored() {
                Some((directory, name)) => {
                    // The lookup recalls the delegation, and fails if the directory is lost.
                    drop(self.user.lookup(directory, &name).await);
                    Ok(())
                }
                None => Ok(()),
            },
            _ => match self.workload.jobs.rewritten.files(None).choose(&mut self.dice).copied() {
                Some(inode) => self.check_version(inode).await,
                None => Ok(()),
            },
        }
    }

    fn now(&self) -> u64 {
        self.workload.history.moment()
    }

    fn judge(&self, violation: Option<String>) {
        violation.into_iter().for_each(|violation| self.workload.history.broken(violation));
    }

    fn has_conflicts(&self) -> bool {
        self.workload.jobs.has_conflicts.load(Ordering::Relaxed)
    }

    fn new_name(&self, prefix: &str) -> String {
        format!("{prefix}-{}", self.workload.jobs.last_number.fetch_add(1, Ordering::Relaxed))
    }

    /// Chooses the directory that is usually delegated, or the one that all clients change.
    fn directory(&mut self, home: InodeId) -> InodeId {
        if self.has_conflicts() && self.dice.random_bool(0.3) { InodeId::ROOT } else { home }
    }

    async fn sync(&self) -> Answer<()> {
        let _syncing = self.home.syncing.write().await;
        self.user.sync_directory(InodeId::ROOT).await
    }

    /// Creates the directory of this process with its files. The first log that is stored serves all clients.
    async fn make_home(&self) -> Answer<InodeId> {
        let (jobs, mut files) = (&self.workload.jobs, Vec::new());
        let home = self.user.make_directory(InodeId::ROOT, &self.new_name("home")).await?;
        let log = self.user.create(home, "log").await?.inode();
        for _ in 0..FILES_PER_LIFE {
            let file = self.user.create(home, &self.new_name("config")).await?;
            self.user.write(&file, contents((file.inode(), FIRST_SIZE))).await?;
            files.push(file.inode());
        }
        self.sync().await?;
        files.into_iter().for_each(|inode| jobs.rewritten.add(inode, self.life));
        jobs.log.get_or_init(|| log);
        Ok(home)
    }

    /// Writes the contents of a file in pieces of this length.
    async fn fill(&self, file: &Descriptor, size: u64, piece: u64) -> Answer<()> {
        let bytes = contents((file.inode(), size));
        for (index, part) in bytes.chunks(piece as usize).enumerate() {
            self.user.write_at(file, index as u64 * piece, part.to_vec()).await?;
        }
        Ok(())
    }

    /// Writes and closes some files. Then creates a marker, or renames their directory.
    async fn produce(&mut self, home: InodeId) -> Answer<()> {
        let (parent, staging) = (self.directory(home), self.new_name("staging"));
        let is_staged = self.dice.random_bool(0.6);
        let directory = if is_staged { self.user.make_directory(parent, &staging).await? } else { parent };
        let (inline, count, mut files) = (tunables().inline_bytes as u64, self.dice.random_range(1..=3), Vec::new());
        for _ in 0..count {
            let sizes = if self.dice.random_bool(0.6) { 1..=inline } else { inline + 1..=inline + 6000 };
            let size = self.dice.random_range(sizes);
            let file = self.user.create(directory, &self.new_name("part")).await?;
            self.fill(&file, size, tunables().block_bytes.min(4096)).await?;
            files.push((file.inode(), size));
            self.user.close(file).await?;
        }
        let (directory, renamed) = match self.dice.random_range(0..3) {
            0 if is_staged => (parent, Some(staging)),
            1 => (self.directory(home), None),
            _ => (directory, None),
        };
        self.mark((directory, renamed), files, None).await
    }

    /// Creates a marker in a directory, either as a new file or by renaming an entry.
    async fn mark(
        &self,
        (directory, renamed): (InodeId, Option<String>),
        files: Vec<Output>,
        version: Option<Output>,
    ) -> Answer<()> {
        let (markers, name) = (&self.workload.jobs.markers, self.new_name("done"));
        markers.expect(Marker { life: self.life, begun: self.now(), directory, name: name.clone(), files, version });
        match renamed {
            Some(old) => self.user.rename(directory, &old, &name).await?,
            None => drop(self.user.create(directory, &name).await?),
        }
        markers.acknowledged(&name, self.now());
        Ok(())
    }

    /// Rewrites a file, and sometimes creates a marker for the new version.
    async fn rewrite(&mut self, home: InodeId) -> Answer<()> {
        let (workload, shared) = (self.workload.clone(), self.home.clone());
        let rewritten = &workload.jobs.rewritten;
        let files = rewritten.files((!self.has_conflicts()).then_some(self.life));
        let Some(inode) = files.choose(&mut self.dice).copied() else { return Ok(()) };
        let no_sync = shared.syncing.read().await;
        let Some(size) = rewritten.begin(inode, self.dice.random_bool(0.3)) else { return Ok(()) };
        let took = self.replace((inode, size)).await;
        let is_prompt = took.as_ref().is_ok_and(|took| *took < MountSettings::default().flush_interval);
        rewritten.end(inode, is_prompt);
        drop(no_sync);
        workload.reached(if is_prompt { "prompt rewrite" } else { "delayed or failed rewrite" });
        if self.dice.random_bool(0.5) {
            return took.map(drop);
        }
        took?;
        let directory = self.directory(home);
        self.mark((directory, None), Vec::new(), Some((inode, size))).await
    }

    /// Opens a file with O_TRUNC, writes it and closes it. Returns the time from the truncation to the close.
    async fn replace(&mut self, (inode, size): Output) -> Answer<Duration> {
        let options = OpenOptions { write: true, write_only: self.dice.random_bool(0.7), ..OpenOptions::default() };
        let file = self.user.open_inode(inode, options).await?;
        let begun = Instant::now();
        self.user.truncate_at_open(&file).await?;
        let millis = if self.dice.random_bool(0.02) { 1200 } else { self.dice.random_range(0..40) };
        sleep(Duration::from_millis(millis)).await;
        // Two writes of at most one block each fit into one commit with all limits.
        let piece = if self.dice.random_bool(0.5) { size } else { size.div_ceil(4) * 2 };
        self.fill(&file, size, piece).await?;
        self.user.close(file).await?;
        Ok(begun.elapsed())
    }

    /// Appends a record to the log, and sometimes closes the log.
    async fn append(&mut self) -> Answer<()> {
        let jobs = &self.workload.jobs;
        let (Some(&log), Some(record)) = (jobs.log.get(), jobs.records.next_record(self.writer)) else { return Ok(()) };
        let options = OpenOptions { write: true, write_only: true, append: true, ..OpenOptions::default() };
        let file = match self.open_log.take() {
            Some(file) => file,
            None => self.user.open_inode(log, options).await?,
        };
        self.user.write(&file, record).await?;
        jobs.records.acknowledged(self.writer, self.now());
        if self.dice.random_bool(0.15) {
            return self.user.close(file).await;
        }
        self.open_log = Some(file);
        Ok(())
    }

    async fn read(&self, inode: InodeId) -> Answer<Vec<u8>> {
        let file = self.user.open_inode(inode, OpenOptions::default()).await?;
        self.user.read(&file).await
    }

    /// Reads the log. `synced` is the start of an fsync that has succeeded.
    async fn check_log(&self, synced: Option<u64>) -> Answer<()> {
        let Some(&log) = self.workload.jobs.log.get() else { return Ok(()) };
        let bytes = self.read(log).await?;
        self.judge(self.workload.jobs.records.read(&bytes, synced.map(|begun| (self.life, begun))));
        Ok(())
    }

    /// Reads a rewritten file. A read is not atomic, so it proves nothing if the file has changed meanwhile.
    async fn check_version(&self, inode: InodeId) -> Answer<()> {
        let rewritten = &self.workload.jobs.rewritten;
        let before = rewritten.at_rest(inode);
        let bytes = self.read(inode).await?;
        let size = bytes.len() as u64;
        if before.is_some() && rewritten.at_rest(inode) == before && rewritten.was_stored(inode, size) {
            let is_mixed = bytes != contents((inode, size));
            self.judge(is_mixed.then(|| format!("rewritten files: the {size} bytes of inode {inode} are mixed")));
        }
        Ok(())
    }

    async fn check_output(&self, (inode, size): Output) -> Answer<()> {
        let is_wrong = self.read(inode).await? != contents((inode, size));
        self.judge(is_wrong.then(|| format!("markers: inode {inode} has a marker, but not its {size} bytes")));
        Ok(())
    }

    /// Stores everything, and checks that this life has lost only what it may.
    async fn inspect(&self) -> Answer<()> {
        let (workload, begun) = (&self.workload, self.now());
        self.sync().await?;
        let may_be_lost = |since| self.has_conflicts() && workload.revocations.has_lost_names(self.life, since);
        self.judge(workload.jobs.markers.synced(self.life, begun, may_be_lost));
        self.check_log(Some(begun)).await?;
        for inode in workload.jobs.rewritten.files(None) {
            self.check_version(inode).await?;
        }
        Ok(())
    }
}
