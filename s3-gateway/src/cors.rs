//! Applies the CORS rules of a bucket, which tell browsers which web pages may use the bucket. The rules are stored as
//! JSON in an extended attribute of the bucket's directory.

use bytes::Bytes;
use cairn_proto::protocol::metadata::Attributes;
use hyper::HeaderMap;
use hyper::header::{self, HeaderValue};
use s3s::dto::CORSRule;
use serde::{Deserialize, Serialize};

use crate::failure::{Result, refuse};
use crate::limits::CORS_RULES;
use crate::store::files::Files;

pub(crate) const CORS_XATTR: &str = "user.s3.cors";
const METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];

/// The stored form of a rule.
#[derive(Serialize, Deserialize)]
#[serde(remote = "CORSRule")]
struct StoredFields {
    id: Option<String>,
    allowed_origins: Vec<String>,
    allowed_methods: Vec<String>,
    allowed_headers: Option<Vec<String>>,
    expose_headers: Option<Vec<String>>,
    max_age_seconds: Option<i32>,
}

#[derive(Serialize, Deserialize)]
struct StoredRule(#[serde(with = "StoredFields")] CORSRule);

/// Checks rules, and returns their stored form.
pub(crate) fn encode(rules: Vec<CORSRule>) -> Result<Bytes> {
    if rules.len() > CORS_RULES {
        refuse!(InvalidRequest, "The request has {} CORS rules. Send at most {CORS_RULES}.", rules.len());
    }
    for rule in &rules {
        if let Some(method) = rule.allowed_methods.iter().find(|method| !METHODS.contains(&method.as_str())) {
            refuse!(InvalidRequest, "A CORS rule cannot allow {method}. Use {}.", METHODS.join(", "));
        }
        let mut patterns = rule.allowed_origins.iter().chain(rule.allowed_headers.iter().flatten());
        if let Some(pattern) = patterns.find(|pattern| pattern.matches('*').count() > 1) {
            refuse!(InvalidRequest, "The pattern {pattern} has several wildcards. Use at most one.");
        }
        if let Some(name) =
            rule.expose_headers.iter().flatten().find(|name| header::HeaderName::try_from(*name).is_err())
        {
            refuse!(InvalidRequest, "{name:?} is not the name of a header. Use one ExposeHeader for each name.");
        }
    }
    let stored: Vec<StoredRule> = rules.into_iter().map(StoredRule).collect();
    Ok(serde_json::to_vec(&stored).map_err(s3s::S3Error::internal_error)?.into())
}

/// Returns the rules of a bucket. An attribute that a user of a mount has damaged allows nothing.
pub(crate) async fn rules(files: &Files, bucket: &Attributes) -> Result<Vec<CORSRule>> {
    let stored = files.xattr(bucket, CORS_XATTR).await?.unwrap_or_default();
    let rules: Vec<StoredRule> = serde_json::from_slice(&stored).unwrap_or_default();
    Ok(rules.into_iter().map(|rule| rule.0).collect())
}

/// What a web page wants to do.
pub(crate) struct CrossOrigin {
    pub(crate) origin: String,
    pub(crate) method: String,
    /// The names of headers, separated by commas. Only a preflight request has them.
    pub(crate) headers: String,
}

impl CrossOrigin {
    /// Returns the headers that allow the request, if a rule does.
    pub(crate) fn permission(&self, rules: &[CORSRule]) -> Option<HeaderMap> {
        let rule = rules.iter().find(|rule| self.is_allowed_by(rule))?;
        let is_public = rule.allowed_origins.iter().any(|origin| origin == "*");
        let values = [
            (header::ACCESS_CONTROL_ALLOW_ORIGIN, if is_public { "*".to_owned() } else { self.origin.clone() }),
            (header::ACCESS_CONTROL_ALLOW_CREDENTIALS, if is_public { "" } else { "true" }.to_owned()),
            (header::ACCESS_CONTROL_ALLOW_METHODS, rule.allowed_methods.join(", ")),
            (header::ACCESS_CONTROL_ALLOW_HEADERS, self.headers.clone()),
            (header::ACCESS_CONTROL_EXPOSE_HEADERS, rule.expose_headers.as_deref().unwrap_or_default().join(", ")),
            (header::ACCESS_CONTROL_MAX_AGE, rule.max_age_seconds.map(|age| age.to_string()).unwrap_or_default()),
        ];
        let present = values.into_iter().filter(|(_, value)| !value.is_empty());
        Some(present.filter_map(|(name, value)| Some((name, HeaderValue::try_from(value).ok()?))).collect())
    }

    fn is_allowed_by(&self, rule: &CORSRule) -> bool {
        let allows_header = |name: &str| {
            let mut patterns = rule.allowed_headers.iter().flatten();
            name.is_empty()
                || patterns.any(|pattern| matches(&pattern.to_ascii_lowercase(), &name.to_ascii_lowercase()))
        };
        rule.allowed_origins.iter().any(|pattern| matches(pattern, &self.origin))
            && rule.allowed_methods.contains(&self.method)
            && self.headers.split(',').map(str::trim).all(allows_header)
    }
}

fn matches(pattern: &str, text: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => text.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
        None => pattern == text,
    }
}
