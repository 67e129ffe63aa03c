//! Falls back to older requests about the catalog when the leader runs an earlier release. Such a leader keeps the
//! cluster at a feature level at which no bucket has settings, and every key may create buckets.

use cairn_client::cluster::ClientError;
use cairn_proto::protocol::catalog::{BucketCreation, GatewayReply, GatewayRequest};

use super::source::Source;

/// Sends a request, and returns the response in its current form.
pub(super) async fn ask(source: &dyn Source, request: GatewayRequest) -> Result<GatewayReply, ClientError> {
    let error = match source.ask(request.clone()).await {
        Err(error) if error.is_unsupported() => error,
        result => return result,
    };
    let older = match request {
        GatewayRequest::FetchAll { keys, buckets } => GatewayRequest::Fetch { keys, buckets },
        GatewayRequest::CreateBucket { name, directory, .. } => GatewayRequest::AddBucket { name, directory },
        _ => return Err(error),
    };
    Ok(match source.ask(older).await? {
        GatewayReply::Catalog { keys, buckets } => GatewayReply::WholeCatalog {
            keys: keys
                .map(|(version, all)| (version, all.into_iter().map(|key| (key, BucketCreation::Allowed)).collect())),
            buckets: buckets.map(|(version, all)| (version, all.into_iter().map(|bucket| (bucket, None)).collect())),
        },
        reply => reply,
    })
}
