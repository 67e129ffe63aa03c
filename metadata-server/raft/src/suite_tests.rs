//! openraft's storage suite on the real log and state machine.

use std::sync::Arc;
use std::time::Duration;

use cairn_proto::clock::{HybridClock, SystemClock};
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use tempfile::TempDir;

use super::log::RaftLog;
use super::memory_log::{LogDisk, MemoryLog};
use super::state_machine::StateMachine;
use super::state_store::StateStore;
use super::types::TypeConfig;
use crate::rocksdb_engine::RocksEngine;
use cairn_meta_namespace::command::{Command, Outcome};
use cairn_meta_namespace::storage::Transaction;

struct Builder;

impl StoreBuilder<TypeConfig, RaftLog, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, RaftLog, StateMachine), StorageError<TypeConfig>> {
        let directory = tempfile::tempdir().unwrap();
        let open = RocksEngine::offline_opener();
        let store = Arc::new(StateStore::open(directory.path(), open).unwrap());
        let logic = |_: &mut Transaction<'_>, _: &Command| Ok(Outcome::Done);
        let clock = Arc::new(HybridClock::new(Arc::new(SystemClock)));
        let state = StateMachine::new(store, Arc::new(logic), clock).unwrap();
        let log = RaftLog::open(&directory.path().join("log")).unwrap();
        Ok((directory, log, state))
    }
}

struct InMemory;

impl StoreBuilder<TypeConfig, MemoryLog, StateMachine, TempDir> for InMemory {
    async fn build(&self) -> Result<(TempDir, MemoryLog, StateMachine), StorageError<TypeConfig>> {
        let (directory, _, state) = Builder.build().await?;
        let disk = LogDisk::new(Arc::new(|| Duration::from_micros(10)));
        Ok((directory, MemoryLog::open(disk, Arc::new(|| u64::MAX)), state))
    }
}

#[tokio::test]
async fn storage_suite_of_the_log_of_simulations() {
    Suite::test_all(InMemory).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn storage_suite() {
    Suite::test_all(Builder).await.unwrap();
}
