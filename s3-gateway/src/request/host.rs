//! Finds the bucket of a request, which is named either in the host name or at the start of the path.

use std::net::{IpAddr, Ipv4Addr};

use hyper::Method;
use hyper::header::HOST;
use hyper::http::request::Parts;
use percent_encoding::percent_decode_str;
use s3s::path::check_bucket_name;

use crate::accounts::Catalog;
use crate::failure::{Result, refuse};

/// What a request addresses.
pub(crate) struct Target {
    /// The path with the bucket at its start, still encoded.
    pub(crate) path: String,
    /// The bucket, if its name is valid.
    pub(crate) bucket: Option<String>,
    pub(crate) has_key: bool,
}

impl Target {
    pub(crate) async fn of(head: &Parts, domains: &[String], catalog: &dyn Catalog) -> Result<Self> {
        let host = host_name(head.headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default());
        let path = head.uri.path();
        if domains.contains(&host) || host.parse::<IpAddr>().is_ok() {
            return Ok(Self::at(path.to_owned()));
        }
        // The longest domain applies, so that one domain may lie below another.
        if let Some((bucket, _)) = splits(&host).find(|(_, domain)| domains.iter().any(|one| one == domain)) {
            if !check_bucket_name(bucket) {
                refuse!(InvalidBucketName, "The host name begins with {bucket}, which cannot be a bucket. Correct it.");
            }
            return Ok(Self::at(format!("/{bucket}{path}")));
        }
        // If the client means a bucket, the first name of its key must not be taken for another bucket.
        let target = Self::at(path.to_owned());
        let created = target.bucket.as_deref().filter(|_| head.method == Method::PUT && !target.has_key);
        for (bucket, domain) in splits(&host).filter(|(bucket, _)| check_bucket_name(bucket)).collect::<Vec<_>>() {
            let is_machine = domain == "localhost" || domain.parse::<Ipv4Addr>().is_ok();
            let is_ambiguous = match catalog.bucket(bucket, false).await? {
                // If the path names the same bucket, neither meaning leads into another one.
                Some(_) => target.bucket.as_deref() != Some(bucket),
                // With this bucket, the gateway would refuse its own name for all other buckets.
                None => created == Some(bucket),
            };
            if is_machine || is_ambiguous {
                refuse!(
                    NotImplemented,
                    "The host name {host} may mean the bucket {bucket}. Start the gateway with `--domain {domain}` if \
                     it does, or with `--domain {host}` if it is the name of the gateway."
                );
            }
        }
        Ok(target)
    }

    pub(super) fn at(path: String) -> Self {
        let decoded = percent_decode_str(path.strip_prefix('/').unwrap_or_default()).decode_utf8_lossy();
        let (bucket, key) = decoded.split_once('/').unwrap_or((&*decoded, ""));
        let (bucket, has_key) = (check_bucket_name(bucket).then(|| bucket.to_owned()), !key.is_empty());
        Self { path, bucket, has_key }
    }

    pub(super) fn is_bucket(&self) -> bool {
        self.bucket.is_some() && !self.has_key
    }
}

/// Removes the port and a final dot.
fn host_name(host: &str) -> String {
    let name = match host.strip_prefix('[') {
        Some(address) => address.split(']').next(),
        None => host.split(':').next(),
    };
    name.unwrap_or_default().trim_end_matches('.').to_ascii_lowercase()
}

/// Returns the text before and after each dot. The names of buckets may contain dots.
fn splits(host: &str) -> impl Iterator<Item = (&str, &str)> {
    host.match_indices('.').map(|(dot, _)| (&host[..dot], &host[dot + 1..]))
}

/// Parses a value of `--domain`.
pub(crate) fn domain(text: &str) -> Result<String, String> {
    let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    match name.split('.').all(is_label) {
        true => Ok(name),
        false => Err("give a host name such as s3.example.com, without a scheme, a wildcard or a port".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_domain_is_a_plain_host_name() {
        assert_eq!(domain("S3.Example.com.").unwrap(), host_name("s3.example.COM.:9000"));
        for text in ["", ".a", "a..b", "*.a", "a:9000", "http://a"] {
            assert!(domain(text).is_err(), "{text}");
        }
    }
}
