//! Programs on several clients that work on the same files, names and locks. They coordinate as real programs do: with
//! a lock file, with a directory as a lock, and by renaming a finished directory. After any error, a program gives its
//! attempt up and syncs its directories, as the manual tells it to.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_client::cluster::ClientError;
use cairn_cluster_tests::checker::{Life, ROOT};
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::contest::{Round, Stage, Update};
use crate::invariants::contested_files::Token;
use crate::user_calls::{Answer, Descriptor, User};
use crate::workload::{Phase, Workload};

const LIST: &str = "list";
const LOCK: &str = "lock";
const LOCK_DIRECTORY: &str = "lock.d";
const PART: &str = "part";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// One program.
pub(crate) struct Contender {
    user: User,
    life: Life,
    workload: Arc<Workload>,
    dice: StdRng,
}

fn encode(list: &[Token]) -> Vec<u8> {
    list.iter().flat_map(|token| token.to_le_bytes()).collect()
}

impl Contender {
    pub(crate) fn new(user: User, life: Life, workload: Arc<Workload>, seed: u64) -> Self {
        Self { user, life, workload, dice: StdRng::seed_from_u64(seed) }
    }

    pub(crate) async fn run(mut self) {
        while self.workload.phase() == Phase::Work {
            sleep(Duration::from_millis(self.dice.random_range(1..60))).await;
            let Some(round) = self.workload.contest.rounds.lock().last().cloned() else { continue };
            let stage = *round.stage.lock();
            if stage == Stage::Over || (stage == Stage::Alone && round.absent != self.life.client) {
                continue;
            }
            let token = self.workload.contest.last_token.fetch_add(1, Ordering::Relaxed) + 1;
            let Some(&directory) = round.directory.get() else {
                if self.prepare(&round, token).await.is_err() {
                    self.acknowledge_losses().await;
                }
                continue;
            };
            let attempt = match (self.dice.random_bool(round.list_share), self.dice.random_bool(0.5)) {
                (true, _) => self.update_list(&round, directory, token).await,
                (false, true) => self.lock_by_name(directory).await,
                (false, false) => self.publish(directory, token).await,
            };
            tracing::debug!(token, ?attempt, "an attempt has ended");
            if let Err(error) = attempt {
                if matches!(error, ClientError::Fs(FsError::Io | FsError::Stale | FsError::Conflict)) {
                    self.workload.reached("loss that a program saw");
                }
                drop(self.user.sync_directory(directory).await);
                self.acknowledge_losses().await;
            }
        }
        let rounds = self.workload.contest.rounds.lock().clone();
        for (round, directory) in rounds.iter().filter_map(|round| Some((round, *round.directory.get()?))) {
            while self.read_list(round, directory, false).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        }
        self.workload.inspected();
    }

    /// Ends the stops of an attempt that has failed, whichever directories have lost names.
    async fn acknowledge_losses(&self) {
        drop(self.user.sync_directory(InodeId(ROOT)).await);
    }

    fn now(&self) -> u64 {
        self.workload.history.moment()
    }

    fn judge(&self, violation: Option<String>) {
        violation.into_iter().for_each(|violation| self.workload.history.broken(violation));
    }

    /// Gives an absence the chance to begin between two calls.
    async fn think(&mut self) {
        sleep(Duration::from_millis(self.dice.random_range(0..80))).await;
    }

    async fn prepare(&self, round: &Round, token: Token) -> Answer<()> {
        let directory = self.user.make_directory(InodeId(ROOT), &format!("round-{token}")).await?;
        for name in [LOCK, LIST] {
            self.user.create(directory, name).await?;
        }
        self.user.sync_directory(directory).await?;
        round.directory.get_or_init(|| directory);
        Ok(())
    }

    async fn read_list(&self, round: &Round, directory: InodeId, write: bool) -> Answer<(Descriptor, Vec<Token>)> {
        let begin = self.now();
        let file = self.user.open(directory, LIST, write).await?;
        let list = Vec::from_iter(self.user.read(&file).await?.as_chunks().0.iter().map(|it| u32::from_le_bytes(*it)));
        self.judge(round.witnessed.read(&list, begin));
        Ok((file, list))
    }

    /// Makes a change under the lock.
    async fn change<T>(
        &self,
        (round, token): (&Round, Token),
        what: &str,
        call: impl Future<Output = Answer<T>>,
    ) -> Answer<T> {
        let begin = self.now();
        call.await.inspect(|_| self.judge(round.witnessed.changed(token, what, begin)))
    }

    /// Adds a token to the list under the lock. Syncs it before the unlock, after the unlock, or never.
    async fn update_list(&mut self, round: &Round, directory: InodeId, token: Token) -> Answer<()> {
        let (held, name) = ((round, token), if round.locks_list { LIST } else { LOCK });
        let lock = self.user.open(directory, name, self.dice.random_bool(0.7)).await?;
        let asked = self.now();
        if !self.user.lock(&lock).await? {
            return Ok(());
        }
        round.witnessed.granted(token, asked, self.now());
        let (mut file, mut list) = self.read_list(round, directory, round.update != Update::Rename).await?;
        if round.has_slow_updates && round.absent != self.life.client && *round.stage.lock() == Stage::Absent {
            while *round.stage.lock() == Stage::Absent {
                sleep(POLL_INTERVAL).await;
            }
            sleep(Duration::from_millis(self.dice.random_range(0..1500))).await;
        }
        self.think().await;
        let temporary = format!("list-{token}");
        match round.update {
            Update::Overwrite => {}
            Update::Truncate => {
                round.witnessed.empties(token, &list);
                self.change(held, "a truncation", self.user.empty(&file)).await?;
            }
            Update::Rename => file = self.change(held, "a create", self.user.create(directory, &temporary)).await?,
        }
        list.push(token);
        self.change(held, "a write", self.user.write(&file, encode(&list))).await?;
        if round.update == Update::Rename {
            self.change(held, "a rename", self.user.rename(directory, &temporary, LIST)).await?;
        }
        let when = self.dice.random_range(0..if round.update == Update::Truncate { 2 } else { 4 });
        if when == 0 {
            self.sync_list(round, directory, &file, token).await?;
        }
        if self.dice.random_bool(0.5) {
            self.user.unlock(&lock).await?;
        }
        drop(lock);
        self.think().await;
        if when == 1 { self.sync_list(round, directory, &file, token).await } else { Ok(()) }
    }

    async fn sync_list(&self, round: &Round, directory: InodeId, file: &Descriptor, token: Token) -> Answer<()> {
        self.user.sync(file).await?;
        self.user.sync_directory(directory).await?;
        round.witnessed.synced(token, self.now());
        self.workload.reached("synced update under a lock");
        Ok(())
    }

    /// Takes a lock with mkdir. Without an fsync, two clients may both succeed, but the loser must get an error.
    async fn lock_by_name(&mut self, directory: InodeId) -> Answer<()> {
        let own = match self.user.make_directory(directory, LOCK_DIRECTORY).await {
            Err(ClientError::Fs(FsError::Exists)) => return Ok(()),
            made => made?,
        };
        self.think().await;
        let is_synced = self.dice.random_bool(0.2);
        if is_synced {
            self.user.sync_directory(directory).await?;
        }
        let is_lost = self.user.lookup(directory, LOCK_DIRECTORY).await? != Some(own);
        self.judge((is_lost && is_synced).then(|| format!("contested files: the synced directory {own} is lost")));
        self.user.remove_directory(directory, LOCK_DIRECTORY).await?;
        self.judge(is_lost.then(|| format!("contested files: the maker of {own} has removed another program's lock")));
        Ok(())
    }

    /// Fills a directory, and renames it when it is complete.
    async fn publish(&mut self, directory: InodeId, token: Token) -> Answer<()> {
        let (staging, result) = (format!("staging-{token}"), format!("result-{token}"));
        let staged = self.user.make_directory(directory, &staging).await?;
        if self.dice.random_bool(0.5) {
            self.user.sync_directory(directory).await?;
        }
        self.think().await;
        self.user.write(&self.user.create(staged, PART).await?, encode(&[token])).await?;
        self.think().await;
        if self.dice.random_bool(0.5) {
            self.user.create(staged, "complete").await?;
        }
        self.user.rename(directory, &staging, &result).await?;
        self.think().await;
        self.user.sync_directory(directory).await?;
        let content = match self.user.lookup(directory, &result).await? {
            Some(published) if self.user.lookup(published, PART).await?.is_some() => {
                self.user.read(&self.user.open(published, PART, false).await?).await?
            }
            _ => Vec::new(),
        };
        self.judge((content != encode(&[token])).then(|| format!("contested files: the synced {result} is lost")));
        self.workload.reached("published directory");
        Ok(())
    }
}
