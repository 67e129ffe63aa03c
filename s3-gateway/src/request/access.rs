//! Gives `s3s` the secrets of the access keys, and admits a request after its signature has been verified.

use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use cairn_client::api::Client;
use hyper::Method;
use s3s::access::{S3Access, S3AccessContext};
use s3s::auth::{S3Auth, SecretKey};
use s3s::{S3Result, s3_error};

use super::body::WatchedBody;
use super::signature::{Parameters, text};
use super::supported::Supported;
use crate::accounts::{AccessKey, Catalog};
use crate::failure::{Result, refuse};
use crate::limits::DOCUMENT_BYTES;
use crate::store::files::Files;

/// An extension of a request that receives the name of its operation.
#[derive(Clone, Default)]
pub(crate) struct Routed(pub(crate) Arc<OnceLock<&'static str>>);

/// Adds the [`Files`] of its access key to each request that it admits.
#[derive(Clone)]
pub(crate) struct Admission {
    pub(crate) client: Client,
    pub(crate) catalog: Arc<dyn Catalog>,
}

impl Admission {
    async fn key(&self, id: &str) -> Result<Arc<AccessKey>> {
        let unknown = || s3_error!(InvalidAccessKeyId, "The access key does not exist. See `cairnctl s3 key list`.");
        Ok(self.catalog.key(id).await?.ok_or_else(unknown)?)
    }

    async fn admit(&self, context: &mut S3AccessContext<'_>) -> Result<()> {
        let Some(credentials) = context.credentials() else {
            refuse!(AccessDenied, "The request is not signed. Use an access key or a presigned URL.");
        };
        let key = self.key(&credentials.access_key).await?;
        let operation = Supported::find(context.s3_op().name())?;
        if let Some(Routed(name)) = context.extensions_mut().get() {
            name.get_or_init(|| operation.name);
        }
        let parameters: Parameters = context.extensions_mut().remove().unwrap_or_default();
        operation.check(context.headers(), &parameters)?;
        if key.read_only && ![Method::GET, Method::HEAD].contains(context.method()) {
            refuse!(AccessDenied, "The access key is read-only. Use another key to make changes.");
        }
        if operation.has_document {
            if text(context.headers(), "content-length").parse().is_ok_and(|length: u64| length > DOCUMENT_BYTES as u64)
            {
                refuse!(MaxMessageLengthExceeded, "The XML body exceeds {DOCUMENT_BYTES} bytes. Split the request.");
            }
            if let Some(body) = context.extensions_mut().get::<WatchedBody>() {
                body.keep_document();
            }
        }
        context.extensions_mut().insert(Files::new(&self.client, key));
        Ok(())
    }
}

#[async_trait]
impl S3Auth for Admission {
    async fn get_secret_key(&self, id: &str) -> S3Result<SecretKey> {
        Ok(self.key(id).await?.secret.as_str().into())
    }
}

#[async_trait]
impl S3Access for Admission {
    async fn check(&self, context: &mut S3AccessContext<'_>) -> S3Result<()> {
        Ok(self.admit(context).await?)
    }
}
