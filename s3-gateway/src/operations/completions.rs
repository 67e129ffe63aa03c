//! Runs completions of multipart uploads apart from their requests. A request that repeats a running completion waits
//! for the same result, and a slow completion keeps its client waiting by sending white space.

use std::collections::BTreeMap;
use std::io;
use std::mem::DropGuard;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use parking_lot::Mutex;
use s3s::dto::StreamingBlob;
use s3s::{Body, S3Error, s3_error};
use tokio::sync::watch;

use crate::failure::Result;
use crate::store::label::Label;

/// How long a response waits for its status. After that time, the status is 200, and an error can only be in the body.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// A hash of a request and of its user.
pub(super) type Identity = [u8; 32];

/// The completions of this process. The ID of an upload is random, so gateways that share a process do not collide.
static RUNNING: Mutex<BTreeMap<Identity, Running>> = Mutex::new(BTreeMap::new());

/// A completion. The value is set when the object exists or the attempt has failed, and the channel closes when the
/// parts are gone too.
#[derive(Clone)]
pub(super) struct Running(watch::Receiver<Option<Result<Label, Arc<S3Error>>>>);

impl Running {
    /// Starts the work, unless an identical completion is running. The work returns the label of the object, and the
    /// removal of the parts.
    pub(super) fn start_or_join<Removal: Future<Output = ()> + Send + 'static>(
        identity: Identity,
        work: impl Future<Output = Result<(Label, Removal)>> + Send + 'static,
    ) -> Self {
        let (sender, receiver) = watch::channel(None);
        let running = RUNNING.lock().entry(identity).or_insert_with(|| Self(receiver.clone())).clone();
        if running.0.same_channel(&receiver) {
            let registration = DropGuard::new(identity, |identity| drop(RUNNING.lock().remove(&identity)));
            cairn_runtime::task::spawn(async move {
                match work.await {
                    Ok((label, removal)) => {
                        sender.send_replace(Some(Ok(label)));
                        removal.await;
                        drop(registration);
                    }
                    Err(failure) => {
                        // A client that has seen the failure must get a new attempt.
                        drop(registration);
                        sender.send_replace(Some(Err(Arc::new(S3Error::from(failure)))));
                    }
                }
            });
        }
        running
    }

    /// Waits until the parts are gone, but at most for [`STATUS_TIMEOUT`]. Returns whether the result is known.
    pub(super) async fn is_prompt(&mut self) -> bool {
        let ended = async { while self.0.changed().await.is_ok() {} };
        tokio::time::timeout(STATUS_TIMEOUT, ended).await.is_ok() || self.0.borrow().is_some()
    }

    /// Waits until the object exists, and returns its label.
    pub(super) async fn result(mut self) -> Result<Label, S3Error> {
        let result = self.0.wait_for(Option::is_some).await.ok().and_then(|result| result.clone());
        let result =
            result.ok_or_else(|| s3_error!(InternalError, "The request has failed. See the gateway's log."))?;
        result.map_err(|error| {
            let mut copy = S3Error::with_message(error.code().clone(), error.message().unwrap_or_default().to_owned());
            if let Some(status) = error.status_code() {
                copy.set_status_code(status);
            }
            copy
        })
    }
}

/// Keeps only the data of a slow completion's body. `s3s` ends it with trailers that the response has not announced.
pub(crate) fn without_trailers(body: Body) -> Body {
    StreamingBlob::wrap(body.map_err(io::Error::other)).into()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use s3s::dto::{CompleteMultipartUploadInput, CompleteMultipartUploadOutput};
    use s3s::service::S3ServiceBuilder;
    use s3s::{S3, S3Request, S3Response, S3Result};
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::failure::custom;

    const MOMENT: Duration = Duration::from_millis(10);

    /// Completes an upload in `assembly`, and removes its parts in `removal`. The ETag is the number of the attempt.
    fn start(identity: u8, attempts: &Arc<AtomicU32>, assembly: Duration, removal: Duration) -> Running {
        let attempts = attempts.clone();
        Running::start_or_join([identity; 32], async move {
            let etag = attempts.fetch_add(1, Ordering::Relaxed).to_string();
            sleep(assembly).await;
            Ok((Label { etag, ..Label::default() }, sleep(removal)))
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeated_completion_joins_the_running_one() {
        let attempts = Arc::default();
        let first = start(1, &attempts, STATUS_TIMEOUT * 10, STATUS_TIMEOUT);
        sleep(STATUS_TIMEOUT * 5).await;
        let [same, other] = [1, 2].map(|identity| start(identity, &attempts, MOMENT, MOMENT));
        assert_eq!(other.result().await.unwrap().etag, "1");
        assert_eq!([same.result().await.unwrap().etag, first.result().await.unwrap().etag], ["0", "0"]);
        assert_eq!(start(1, &attempts, MOMENT, MOMENT).result().await.unwrap().etag, "0", "during the removal");
        sleep(STATUS_TIMEOUT + MOMENT).await;
        assert_eq!(start(1, &attempts, MOMENT, MOMENT).result().await.unwrap().etag, "2");
    }

    #[tokio::test(start_paused = true)]
    async fn the_status_waits_only_for_a_short_time() {
        let cases = [
            (MOMENT, MOMENT, true, MOMENT * 2),
            (STATUS_TIMEOUT - MOMENT, STATUS_TIMEOUT, true, STATUS_TIMEOUT),
            (STATUS_TIMEOUT + MOMENT, MOMENT, false, STATUS_TIMEOUT),
        ];
        for (identity, (assembly, removal, is_prompt, waited)) in (10..).zip(cases) {
            let (mut running, begun) = (start(identity, &Arc::default(), assembly, removal), Instant::now());
            assert_eq!((running.is_prompt().await, begun.elapsed()), (is_prompt, waited));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_keeps_its_status_and_is_not_remembered() {
        let error = custom("QuotaExceeded", hyper::StatusCode::FORBIDDEN, "Full.".into());
        let failing = Running::start_or_join::<std::future::Ready<()>>([20; 32], async { Err(error.into()) });
        let error = failing.result().await.unwrap_err();
        assert_eq!((error.code().as_str(), error.message()), ("QuotaExceeded", Some("Full.")));
        assert_eq!(error.status_code(), Some(hyper::StatusCode::FORBIDDEN));
        assert!(start(20, &Arc::default(), MOMENT, MOMENT).result().await.is_ok());
    }

    /// Fails every completion after its response has begun.
    struct Late;

    #[async_trait::async_trait]
    impl S3 for Late {
        async fn complete_multipart_upload(
            &self,
            _: S3Request<CompleteMultipartUploadInput>,
        ) -> S3Result<S3Response<CompleteMultipartUploadOutput>> {
            let result = async {
                sleep(STATUS_TIMEOUT).await;
                Err(s3_error!(InvalidPart, "Late."))
            };
            Ok(S3Response::new(CompleteMultipartUploadOutput { future: Some(Box::pin(result)), ..Default::default() }))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_error_is_one_document() {
        let parts = Body::from("<CompleteMultipartUpload/>".to_owned());
        let request = hyper::Request::post("/bucket/key?uploadId=1").body(parts).unwrap();
        let body = without_trailers(S3ServiceBuilder::new(Late).build().call(request).await.unwrap().into_body());
        let document = String::from_utf8(body.try_collect::<Vec<_>>().await.unwrap().concat()).unwrap();
        let (declaration, rest) = document.split_once("?> ").unwrap();
        assert_eq!(declaration, r#"<?xml version="1.0" encoding="UTF-8""#);
        assert_eq!(rest.trim_start(), "<Error><Code>InvalidPart</Code><Message>Late.</Message></Error>");
    }
}
