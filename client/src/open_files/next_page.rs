//! Queries the next page of a stream's extents in the background, so that the stream does not wait for the leader.

use std::pin::Pin;

use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::cluster::extent_page::ExtentPage;

/// A query that changes nothing in the client and may be cancelled. It returns `None` if it fails.
pub(crate) type PageQuery = Pin<Box<dyn Future<Output = Option<ExtentPage>> + Send>>;

/// The latest query of one stream. Dropping this value cancels the query.
pub(crate) struct NextPage {
    runtime: Handle,
    /// The offset at which the page begins, and the response.
    latest: Option<(u64, oneshot::Receiver<Option<ExtentPage>>)>,
}

impl NextPage {
    pub(super) fn new(runtime: Handle) -> Self {
        Self { runtime, latest: None }
    }

    /// Starts the query for the page at `from`, unless that was the latest one. If the query fails, the read that needs
    /// the page repeats it and reports the error.
    pub(super) fn start(&mut self, from: u64, query: impl FnOnce() -> PageQuery) {
        if self.latest.as_ref().is_some_and(|(latest, _)| *latest == from) {
            return;
        }
        let ((mut sender, receiver), query) = (oneshot::channel(), query());
        self.latest = Some((from, receiver));
        cairn_runtime::task::spawn_on(&self.runtime, async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                page = query => drop(sender.send(page)),
            }
        });
    }

    /// Returns the page if it has arrived and has not been taken yet.
    pub(super) fn take(&mut self) -> Option<ExtentPage> {
        self.latest.as_mut()?.1.try_recv().ok()?
    }
}
