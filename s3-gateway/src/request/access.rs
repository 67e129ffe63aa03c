//! Admits a request after its signature has been verified. A request without one is admitted only as an anonymous read.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use cairn_client::api::Client;
use hyper::{Method, Response};
use s3s::access::{S3Access, S3AccessContext};
use s3s::{Body, S3Result};

use super::anonymous;
use super::signature::{Parameters, Signer};
use super::supported::Supported;
use crate::accounts::Catalog;
use crate::failure::{Result, refuse};
use crate::lifecycle::header::Subject;
use crate::store::files::Files;

/// An extension of a request that receives the name of its operation, and what its response still needs.
#[derive(Clone, Default)]
pub(crate) struct Routed(pub(crate) Arc<OnceLock<&'static str>>, Arc<OnceLock<Finish>>);

/// The last step of a response.
enum Finish {
    /// Adds `x-amz-expiration` if a lifecycle rule will delete this object.
    Expiration(Subject),
    /// Keeps the details of an error from an anonymous reader.
    Anonymous,
}

impl Routed {
    /// Performs the last step of the response.
    pub(crate) async fn finish(&self, catalog: &dyn Catalog, response: &mut Response<Body>) {
        match self.1.get() {
            Some(Finish::Expiration(subject)) if response.status().is_success() => {
                subject.add_expiration(catalog, response.headers_mut()).await;
            }
            Some(Finish::Anonymous) => anonymous::conceal(response),
            _ => {}
        }
    }
}

fn finish_with(context: &mut S3AccessContext<'_>, finish: Finish) {
    if let Some(Routed(_, slot)) = context.extensions_mut().get() {
        slot.get_or_init(|| finish);
    }
}

/// Adds the [`Files`] of its access key to each request that it admits.
#[derive(Clone)]
pub(crate) struct Admission {
    pub(crate) client: Client,
    pub(crate) catalog: Arc<dyn Catalog>,
}

impl Admission {
    async fn admit(&self, context: &mut S3AccessContext<'_>) -> Result<()> {
        let key = match context.extensions_mut().get::<Signer>().map(|signer| signer.key.clone()) {
            Some(key) => key,
            None => {
                finish_with(context, Finish::Anonymous);
                anonymous::admit(&*self.catalog, context).await?
            }
        };
        let operation = Supported::find(context.s3_op().name())?;
        if let Some(Routed(name, _)) = context.extensions_mut().get() {
            name.get_or_init(|| operation.name);
        }
        let parameters: Parameters = context.extensions_mut().remove().unwrap_or_default();
        operation.check(context.headers(), &parameters)?;
        if key.read_only && ![Method::GET, Method::HEAD].contains(context.method()) {
            refuse!(AccessDenied, "The access key is read-only. Use another key to make changes.");
        }
        let mut files = Files::new(&self.client, key);
        // s3fs-fuse renames only part of a tree whose directories are no objects, and reports success.
        files.wants_directories =
            context.headers().get("user-agent").is_some_and(|agent| agent.as_bytes().starts_with(b"s3fs/"));
        if let Some(subject) = Subject::of(&files, operation.name, context.s3_path()) {
            finish_with(context, Finish::Expiration(subject));
        }
        context.extensions_mut().insert(files);
        Ok(())
    }
}

#[async_trait]
impl S3Access for Admission {
    async fn check(&self, context: &mut S3AccessContext<'_>) -> S3Result<()> {
        Ok(self.admit(context).await?)
    }
}
