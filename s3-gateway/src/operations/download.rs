//! Reads the pieces of a download in parallel, as far as the other downloads leave room for that.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use s3s::dto::StreamingBlob;
use tokio::sync::Semaphore;

use crate::limits::{EARLY_READS, PIECES_AT_ONCE};
use crate::store::object::{Reader, take_piece};

/// Reads the next pieces while one is being sent. If a change of the file has destroyed them, the stream fails, and the
/// client receives fewer bytes than Content-Length has announced.
pub(super) fn stream_from(reader: Reader, first: Bytes, mut range: Range<u64>) -> StreamingBlob {
    static EARLY: Semaphore = Semaphore::const_new(EARLY_READS);
    let reader = Arc::new(reader);
    let reads = std::iter::from_fn(move || (!range.is_empty()).then(|| take_piece(&mut range))).map(move |piece| {
        let reader = reader.clone();
        async move { reader.read(piece).await.map_err(|failure| io::Error::other(failure.to_string())) }
    });
    let rest = in_order(reads, &EARLY).inspect_err(|error| {
        tracing::info!(%error, "a download is aborted, because its file has changed or cannot be read");
    });
    StreamingBlob::wrap(stream::iter([Ok(first)]).chain(rest))
}

/// Runs each read in a task. The read that is needed next always starts, so no download waits for another. Later ones
/// start early only with a permit, which they return when they finish, even if the client has paused.
fn in_order(
    reads: impl Iterator<Item = impl Future<Output = io::Result<Bytes>> + Send + 'static>,
    early: &'static Semaphore,
) -> impl Stream<Item = io::Result<Bytes>> {
    stream::try_unfold((reads, VecDeque::new()), move |(mut reads, mut started)| async move {
        while started.len() < PIECES_AT_ONCE
            && let Ok(permit) = early.try_acquire_many(u32::from(!started.is_empty()))
            && let Some(read) = reads.next()
        {
            started.push_back(cairn_runtime::task::spawn(async move {
                let _permit = permit;
                read.await
            }));
        }
        let Some(next) = started.pop_front() else { return Ok(None) };
        Ok(Some((next.await??, (reads, started))))
    })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use std::time::Duration;

    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn downloads_share_the_early_reads_and_a_paused_one_keeps_none() {
        static EARLY: Semaphore = Semaphore::const_new(4);
        static RUNNING: AtomicUsize = AtomicUsize::new(0);
        static MOST: AtomicUsize = AtomicUsize::new(0);
        let read = |number: u8| async move {
            MOST.fetch_max(RUNNING.fetch_add(1, SeqCst) + 1, SeqCst);
            sleep(Duration::from_millis(10 - u64::from(number % 4))).await;
            RUNNING.fetch_sub(1, SeqCst);
            Ok(Bytes::from(vec![number]))
        };
        let download = || in_order((0..10).map(read), &EARLY).map(|piece| piece.unwrap()[0]);
        let mut paused = pin!(download());
        assert_eq!(paused.next().await, Some(0));
        for (downloads, most) in [(1, 3), (2, 6), (3, 7), (20, 24)] {
            MOST.store(0, SeqCst);
            for pieces in join_all((0..downloads).map(|_| download().collect::<Vec<_>>())).await {
                assert_eq!(pieces, Vec::from_iter(0..10));
            }
            assert_eq!(MOST.load(SeqCst), most, "{downloads} downloads");
        }
    }
}
