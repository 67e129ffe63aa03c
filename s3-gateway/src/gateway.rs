//! Turns HTTP requests into responses. The listener calls [`Gateway::call`] for each request.

use std::sync::Arc;
use std::time::Duration;

use cairn_client::api::Client;
use cairn_client::lease::CacheLimits;
use cairn_client::settings::{MountSettings, Relatime};
use cairn_runtime::boxed;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Request, Response, StatusCode};
use s3s::auth::SimpleAuth;
use s3s::config::{S3Config, StaticConfigProvider};
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{Body, S3Error, s3_error};

use crate::accounts::Catalog;
use crate::cors::{self, CrossOrigin};
use crate::failure::{Result, refuse};
use crate::limits::DOCUMENT_BYTES;
use crate::operations::Operations;
use crate::operations::completions::without_trailers;
use crate::request::access::{Admission, Routed};
use crate::request::body::WatchedBody;
use crate::request::form::{self, Form};
use crate::request::host::Target;
use crate::request::location::Location;
use crate::request::signature::{Parameters, Signer, Unverified, text};
use crate::request::xml::{self, Document};
use crate::request::{owner, withheld};
use crate::store::bucket;
use crate::store::files::Files;

/// An extension of a response with the name of its operation, such as `PutObject`. It is absent if the request was
/// refused before its operation was known.
#[derive(Clone, Copy, Debug)]
pub struct Operation(pub &'static str);

/// Returns the settings for the gateway's session. Every change is stored before its request is answered, and the
/// caches leave most of the memory to the transfers.
pub fn mount_settings(read_memory_mib: u32) -> MountSettings {
    let defaults = MountSettings::default();
    MountSettings {
        delays_names: false,
        relatime: Relatime::NEVER,
        read_memory_bytes: (read_memory_mib as usize) << 20,
        cache: CacheLimits { inodes: defaults.cache.inodes.min(50_000), names: defaults.cache.names.min(100_000) },
        ..defaults
    }
}

/// What the administrator has chosen for a gateway.
#[derive(Debug, Default)]
pub struct Settings {
    /// The host names below which a host name selects a bucket, in lower case.
    pub domains: Vec<String>,
    /// The headers that are removed from requests.
    pub ignored_headers: Vec<HeaderName>,
    /// Whether the gateway serves HTTPS.
    pub is_tls: bool,
}

/// A request whose signature has been verified, if it has one.
struct Call {
    head: Parts,
    target: Target,
    query: Parameters,
    signer: Option<Signer>,
}

/// Serves S3 requests. Clones share all state.
#[derive(Clone)]
pub struct Gateway {
    service: S3Service,
    catalog: Arc<dyn Catalog>,
    files: Files,
    settings: Arc<Settings>,
}

impl Gateway {
    /// Creates a gateway on a session that has the settings of [`mount_settings`].
    pub fn new(client: &Client, catalog: Arc<dyn Catalog>, settings: Settings) -> Self {
        let admission = Admission { client: client.clone(), catalog: catalog.clone() };
        let mut builder = S3ServiceBuilder::new(Operations { catalog: catalog.clone() });
        builder.set_config(Arc::new(StaticConfigProvider::new(Arc::new(library_config()))));
        // `s3s` gets no signatures, but it asks for admission only if it has a list of keys.
        builder.set_auth(SimpleAuth::new());
        builder.set_access(admission);
        Self { service: builder.build(), catalog, files: Files::of_gateway(client), settings: Arc::new(settings) }
    }

    /// Serves a request. If the body of the response fails, the caller must close the connection.
    pub async fn call(&self, request: Request<Body>) -> Response<Body> {
        if request.method().is_safe() {
            return self.respond(request).await;
        }
        // A change has several steps, which must all run even if the client disconnects.
        let gateway = self.clone();
        let task = cairn_runtime::task::spawn(async move { gateway.respond(request).await });
        task.await.unwrap_or_else(|_| {
            error_response(s3_error!(InternalError, "The request has failed. See the gateway's log."))
        })
    }

    /// Removes the multipart uploads that have had no new part for the time `idle`. This function never returns.
    pub async fn expire_uploads(self, idle: Duration) {
        crate::expiry::run(self.files, &*self.catalog, idle).await;
    }

    #[boxed]
    async fn respond(&self, request: Request<Body>) -> Response<Body> {
        let (head, body) = request.into_parts();
        let (body, routed) = (WatchedBody::new(body), Routed::default());
        let awaits_continue = text(&head.headers, "expect").eq_ignore_ascii_case("100-continue");
        let has_origin = head.headers.contains_key(header::ORIGIN);
        let mut permission = None;
        let response = async {
            let target = Target::of(&head, &self.settings.domains, &*self.catalog).await?;
            if has_origin {
                permission = self.cross_origin_permission(&head, &target).await?;
            }
            if head.method != Method::OPTIONS {
                return self.run(head, target, &body, &routed).await;
            }
            routed.0.get_or_init(|| "Preflight");
            preflight(&head.headers, permission.is_some())
        };
        let mut response = response.await.unwrap_or_else(|failure| error_response(failure.into()));
        let headers = response.headers_mut();
        headers.extend(permission.unwrap_or_default());
        // A cache must not answer a web page with the response to a request that had no origin, or another one.
        let varies = "Origin, Access-Control-Request-Method, Access-Control-Request-Headers";
        headers.insert(header::VARY, HeaderValue::from_static(if has_origin { varies } else { "Origin" }));
        if !body.discard_rest(awaits_continue) {
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        if let Some(name) = routed.0.get() {
            response.extensions_mut().insert(Operation(name));
        }
        if !(response.status().is_success() && routed.0.get() == Some(&"GetObject")) {
            xml::escape_controls(response.body_mut());
        }
        add_request_id(&mut response);
        response
    }

    async fn run(
        &self,
        mut head: Parts,
        target: Target,
        body: &WatchedBody,
        routed: &Routed,
    ) -> Result<Response<Body>> {
        let (mut query, catalog) = (Parameters::of(&head.uri)?, &*self.catalog);
        if !form::is_upload(&head, &target, &query) {
            let signer =
                Unverified { head: &mut head, target: &target, query: &mut query, body, catalog }.verify().await?;
            return self.dispatch(Call { head, target, query, signer }, body, routed).await;
        }
        routed.0.get_or_init(|| "PostObject");
        let Form { signer, target, headers, success } =
            Form::read(&head, &target, &query, body, catalog, self.settings.is_tls).await?;
        (head.method, head.headers) = (Method::PUT, headers);
        let put = Call { head, target, query: Parameters::default(), signer: Some(signer) };
        Ok(success.respond(self.dispatch(put, body, routed).await?))
    }

    /// Lets `s3s` find and call the operation.
    #[boxed]
    async fn dispatch(&self, call: Call, body: &WatchedBody, routed: &Routed) -> Result<Response<Body>> {
        let Call { mut head, target, query, signer } = call;
        for name in &self.settings.ignored_headers {
            head.headers.remove(name);
        }
        let is_completion = head.method == Method::POST && query.has("uploadId");
        if is_completion {
            let location = Location::of(&head, self.settings.is_tls);
            head.extensions.insert(location);
        }
        let mut content = Body::http_body(body.clone());
        if let Some(signer) = signer {
            if xml::has_document(&head.method, &target, &query) {
                let document = Document::read(&head.headers, body).await?;
                content = document.simplified()?.into();
                head.extensions.insert(document);
            }
            head.extensions.insert(signer);
        }
        withheld::withhold(&mut head, &target, &query)?;
        owner::check(&head, &target, &self.files, &*self.catalog).await?;
        head.extensions.insert(query);
        head.extensions.insert(body.clone());
        head.extensions.insert(routed.clone());
        let response = self.service.call(Request::from_parts(head, content)).await;
        let mut response = response.map_err(|error| s3_error!(InternalError, "The response has failed: {error:?}"))?;
        xml::insert_document(&mut response);
        routed.finish(&*self.catalog, &mut response).await;
        match response.status() {
            // `s3s` sets this status only for GET.
            StatusCode::OK if response.headers().contains_key(header::CONTENT_RANGE) => {
                *response.status_mut() = StatusCode::PARTIAL_CONTENT;
            }
            StatusCode::OK if is_completion && response.body().bytes().is_none() => {
                *response.body_mut() = without_trailers(std::mem::take(response.body_mut()));
            }
            // Host names are compared with the cached buckets, which must include the new one.
            StatusCode::OK if routed.0.get() == Some(&"CreateBucket") => {
                drop(self.catalog.bucket(target.bucket.as_deref().unwrap_or_default(), true).await);
            }
            status if status.is_success() => {}
            _ => {
                if let Some(failure) = body.take_failure() {
                    return Err(failure.into());
                }
            }
        }
        Ok(response)
    }

    /// Returns the headers with which the bucket allows a request from a web page, if it does.
    async fn cross_origin_permission(&self, head: &Parts, target: &Target) -> Result<Option<HeaderMap>> {
        let Some(name) = &target.bucket else { return Ok(None) };
        let Some(directory) = bucket::find(&self.files, &*self.catalog, name).await? else { return Ok(None) };
        let (method, headers) = match head.method {
            Method::OPTIONS => (
                text(&head.headers, "access-control-request-method"),
                text(&head.headers, "access-control-request-headers"),
            ),
            _ => (head.method.as_str(), ""),
        };
        let wish = CrossOrigin {
            origin: text(&head.headers, "origin").into(),
            method: method.into(),
            headers: headers.into(),
        };
        Ok(wish.permission(&cors::rules(&self.files, &directory).await?))
    }
}

fn library_config() -> S3Config {
    let mut config = S3Config::default();
    config.xml_max_body_size = DOCUMENT_BYTES;
    // `request/payload.rs` limits the size of a body, and refuses a request that does not state its length.
    config.put_object_max_size = None;
    config.normalize_content_length = false;
    // The gateway decides how to treat a body before the request is routed, so `x-id` must not select the operation.
    config.operation_id_routing = false;
    config
}

fn preflight(headers: &HeaderMap, is_allowed: bool) -> Result<Response<Body>> {
    if !headers.contains_key(header::ORIGIN) || !headers.contains_key(header::ACCESS_CONTROL_REQUEST_METHOD) {
        refuse!(InvalidRequest, "OPTIONS is a CORS preflight request. Send Origin and Access-Control-Request-Method.");
    }
    if !is_allowed {
        refuse!(AccessDenied, "No CORS rule of the bucket allows this request. Add one with PutBucketCors.");
    }
    Ok(Response::new(Body::empty()))
}

fn error_response(error: S3Error) -> Response<Body> {
    error.to_http_response().unwrap_or_else(|_| {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        response
    })
}

/// Gives a response an ID, which the log also has if the gateway or the cluster has failed.
fn add_request_id(response: &mut Response<Body>) {
    let (id, status) = (format!("{:016X}", rand::random::<u64>()), response.status());
    let document = if status.is_success() { None } else { response.body().bytes() }.unwrap_or_default();
    if status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED {
        tracing::warn!(id, response = %String::from_utf8_lossy(&document), "an S3 request has failed");
    }
    if let Some(start) = document.strip_suffix(b"</Error>") {
        *response.body_mut() = [start, b"<RequestId>", id.as_bytes(), b"</RequestId></Error>"].concat().into();
    }
    response.headers_mut().insert("x-amz-request-id", HeaderValue::try_from(id).expect("digits are a valid header"));
}
