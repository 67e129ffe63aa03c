//! Caches the encoded responses that carry the partition table or its changes, and limits how many large ones are sent
//! at the same time. If a thousand transfers shared the network, all of them would time out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_net::transport::Answer;
use cairn_proto::ids::TableEpoch;
use cairn_proto::protocol::ServiceError;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::{Semaphore, oneshot};

/// A response of at least this size waits for its turn.
const LARGE_BYTES: usize = 64 << 10;
/// The number of large responses that are sent at the same time.
const TRANSFERS: usize = 16;
/// How long a response waits for its turn. A chunk server waits 1 s for the whole response.
const TURN_TIMEOUT: Duration = Duration::from_millis(400);
/// A transfer stops counting after this time, so that slow and dead recipients cannot delay the others.
const SLOW_TRANSFER: Duration = Duration::from_secs(1);
/// The number of different older epochs for which the changes are cached.
const CACHED_CHANGES: usize = 16;

/// What a response depends on, apart from the table that its recipient has.
#[derive(Clone, Copy, Default)]
pub(crate) struct AnswerKey {
    pub(crate) table: TableEpoch,
    /// For a chunk server, the version of the registry of chunk servers. `None` stands for a client.
    pub(crate) servers: Option<u64>,
    pub(crate) now: Duration,
    /// For how long a response may be reused although the registry has changed. Its recipient then knows as much as
    /// if it had asked earlier.
    pub(crate) max_age: Duration,
}

/// The latest responses for clients and for chunk servers.
pub(crate) struct TableAnswers {
    cached: [Mutex<Answers>; 2],
    turns: Arc<Semaphore>,
}

#[derive(Default)]
struct Answers {
    key: AnswerKey,
    whole: Option<Answer>,
    /// The changes, by the epoch at which they start.
    changes: BTreeMap<TableEpoch, Answer>,
}

/// The bytes of a response. The transport drops them when the recipient has acknowledged them or is gone.
struct Transfer {
    bytes: Bytes,
    _is_running: oneshot::Sender<()>,
}

impl AsRef<[u8]> for Transfer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Default for TableAnswers {
    fn default() -> Self {
        Self { cached: Default::default(), turns: Arc::new(Semaphore::new(TRANSFERS)) }
    }
}

impl TableAnswers {
    /// Returns the response for a process that has the table `known`: the changes if there are any, or else the whole
    /// table. The epoch 0 always gets the whole table.
    pub(crate) fn get<R: Serialize>(
        &self,
        key: AnswerKey,
        known: TableEpoch,
        changes: impl FnOnce() -> Option<R>,
        whole: impl FnOnce() -> R,
    ) -> Result<Answer, ServiceError> {
        let mut answers = self.cached[usize::from(key.servers.is_some())].lock();
        let old = answers.key;
        if old.table != key.table || (old.servers != key.servers && key.now >= old.now + key.max_age) {
            *answers = Answers { key, ..Answers::default() };
        }
        if let Some(answer) = answers.changes.get(&known) {
            return Ok(answer.clone());
        }
        if known != TableEpoch(0)
            && let Some(changes) = changes()
        {
            if answers.changes.len() == CACHED_CHANGES {
                answers.changes.pop_first();
            }
            return Ok(answers.changes.entry(known).or_insert(Answer::message(&changes)?).clone());
        }
        match &answers.whole {
            Some(answer) => Ok(answer.clone()),
            None => Ok(answers.whole.insert(Answer::message(&whole())?).clone()),
        }
    }

    /// Waits until a response may be sent. Returns `None` if too many others are being sent.
    pub(crate) async fn in_turn(&self, answer: Answer) -> Option<Answer> {
        if answer.header.len() < LARGE_BYTES {
            return Some(answer);
        }
        let turn = tokio::time::timeout(TURN_TIMEOUT, self.turns.clone().acquire_owned()).await.ok()?;
        let (is_running, ended) = oneshot::channel();
        cairn_runtime::task::spawn(async move {
            let _ = tokio::time::timeout(SLOW_TRANSFER, ended).await;
            drop(turn);
        });
        Some(Answer { header: Bytes::from_owner(Transfer { bytes: answer.header, _is_running: is_running }), ..answer })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_large_response_waits_until_another_has_ended_or_is_slow() {
        let answers = TableAnswers::default();
        let send = |bytes| answers.in_turn(Answer { header: vec![0; bytes].into(), payload: Vec::new() });
        let mut running = Vec::new();
        for _ in 0..TRANSFERS {
            running.push(send(LARGE_BYTES).await.unwrap());
        }
        assert!(send(LARGE_BYTES - 1).await.is_some());
        assert!(send(LARGE_BYTES).await.is_none());
        running.pop();
        running.push(send(LARGE_BYTES).await.unwrap());
        assert!(send(LARGE_BYTES).await.is_none());
        tokio::time::sleep(SLOW_TRANSFER).await;
        assert!(send(LARGE_BYTES).await.is_some());
    }

    #[test]
    fn a_response_is_encoded_again_for_a_new_table_and_after_its_time_for_new_servers() {
        let (answers, max_age) = (TableAnswers::default(), Duration::from_secs(5));
        let encodes = |(table, servers, seconds), known| {
            let (table, now, mut is_encoded) = (TableEpoch(table), Duration::from_secs(seconds), false);
            let changes = || {
                is_encoded = true;
                Some(known)
            };
            let key = AnswerKey { table, servers: Some(servers), now, max_age };
            let answer = answers.get(key, TableEpoch(known), changes, || 0).unwrap();
            assert_eq!(answer.header, Answer::message(&known).unwrap().header);
            is_encoded
        };
        let keys = [(90, 1, 0), (90, 2, 4), (90, 2, 5), (90, 2, 99), (91, 2, 99)];
        assert_eq!(keys.map(|key| encodes(key, 1)), [true, false, true, false, true]);
        assert!((2..=CACHED_CHANGES as u64).all(|known| encodes(keys[4], known)));
        assert_eq!([1, 50, 1].map(|known| encodes(keys[4], known)), [false, true, true]);
    }
}
