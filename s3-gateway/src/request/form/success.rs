//! The response to a form whose file has been stored.

use hyper::header::{CONTENT_TYPE, HeaderValue, LOCATION};
use hyper::{Response, StatusCode};
use s3s::Body;

use super::reader::Fields;
use crate::request::signature::text;
use crate::request::signing::encode;
use crate::request::xml::escape;

/// The response for which a form asks.
pub(crate) struct Success {
    bucket: String,
    key: String,
    /// The URL of the object.
    location: String,
    redirect: Option<String>,
    status: StatusCode,
}

impl Success {
    /// A status or a URL that cannot be used is ignored, as in Amazon S3.
    pub(super) fn new(fields: &Fields, location: String) -> Self {
        let field = |name: &str| fields.get(name).cloned().unwrap_or_default();
        let is_url = |url: &String| {
            ["http://", "https://"].iter().any(|scheme| url.starts_with(scheme)) && header(url).is_some()
        };
        let redirect = ["success_action_redirect", "redirect"].map(field).into_iter().find(is_url);
        let status = match field("success_action_status").as_str() {
            "200" => StatusCode::OK,
            "201" => StatusCode::CREATED,
            _ => StatusCode::NO_CONTENT,
        };
        Self { bucket: field("bucket"), key: field("key"), location, redirect, status }
    }

    /// Converts the response of PutObject, and keeps its ETag and its checksum.
    pub(crate) fn respond(self, mut response: Response<Body>) -> Response<Body> {
        if !response.status().is_success() {
            return response;
        }
        let Self { bucket, key, mut location, redirect, mut status } = self;
        let etag = text(response.headers(), "etag").to_owned();
        if let Some(url) = redirect {
            let (url, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
            let (separator, key, etag) = (if url.contains('?') { '&' } else { '?' }, encode(&key), encode(&etag));
            location = format!("{url}{separator}bucket={bucket}&key={key}&etag={etag}{fragment}");
            status = StatusCode::SEE_OTHER;
        } else if status == StatusCode::CREATED {
            let (location, key) = (escape(&location), escape(&key));
            *response.body_mut() = Body::from(format!(
                "<?xml version=\"1.0\" encoding=\"UTF-8\"?><PostResponse><Location>{location}</Location>\
                 <Bucket>{bucket}</Bucket><Key>{key}</Key><ETag>{etag}</ETag></PostResponse>"
            ));
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/xml"));
        }
        response.headers_mut().extend(header(&location).map(|location| (LOCATION, location)));
        *response.status_mut() = status;
        response
    }
}

fn header(text: &str) -> Option<HeaderValue> {
    HeaderValue::from_bytes(text.as_bytes()).ok()
}
