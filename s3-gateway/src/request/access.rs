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

/// An extension of a request that receives the name of its operation, and the object whose expiry the response tells.
#[derive(Clone, Default)]
pub(crate) struct Routed(pub(crate) Arc<OnceLock<&'static str>>, Arc<OnceLock<Subject>>);

impl Routed {
    /// Adds `x-amz-expiration` to a successful response about an object that a lifecycle rule will delete.
    pub(crate) async fn add_expiration(&self, catalog: &dyn Catalog, response: &mut Response<Body>) {
        if let Some(subject) = self.1.get().filter(|_| response.status().is_success()) {
            subject.add_expiration(catalog, response.headers_mut()).await;
        }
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
            None => anonymous::admit(&*self.catalog, context).await?,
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
        let files = Files::new(&self.client, key);
        if let Some(subject) = Subject::of(&files, operation.name, context.s3_path())
            && let Some(Routed(_, slot)) = context.extensions_mut().get()
        {
            slot.get_or_init(|| subject);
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
