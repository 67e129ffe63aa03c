//! Evaluates the conditions of a request against an object, in the order of RFC 9110, section 13.2.2.

use hyper::HeaderMap;
use s3s::dto::{Timestamp, TimestampFormat};
use s3s::{S3Error, s3_error};

use super::object::Object;
use crate::failure::{Result, no_such_key, refuse};

/// The conditions on an object. Times are whole seconds since 1970.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    pub(crate) if_match: Option<String>,
    pub(crate) if_none_match: Option<String>,
    pub(crate) modified_since: Option<i64>,
    pub(crate) unmodified_since: Option<i64>,
    pub(crate) modified_at: Option<i64>,
    pub(crate) size: Option<i64>,
}

impl Conditions {
    /// Reads the headers whose names are `if-match` and so on, after the prefix.
    pub(crate) fn from_headers(headers: &HeaderMap, prefix: &str) -> Result<Self> {
        let mut conditions = Self::default();
        for (name, value) in headers {
            let Some(condition) = name.as_str().strip_prefix(prefix).and_then(|name| name.strip_prefix("if-")) else {
                continue;
            };
            let value = String::from_utf8_lossy(value.as_bytes());
            match condition {
                "match" => conditions.if_match = Some(value.into()),
                "none-match" => conditions.if_none_match = Some(value.into()),
                "modified-since" => conditions.modified_since = Some(http_date(&value)?),
                "unmodified-since" => conditions.unmodified_since = Some(http_date(&value)?),
                _ => {}
            }
        }
        Ok(conditions)
    }

    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether the only condition is that the object does not exist.
    pub(crate) fn requires_only_absence(&self) -> bool {
        self.if_none_match.as_deref() == Some("*") && Self { if_none_match: None, ..self.clone() }.is_empty()
    }

    /// Checks the conditions of a read. Returns `false` if the client already has this version.
    pub(crate) fn wants(&self, object: &Object) -> Result<bool> {
        let (etag, modified) = (&object.label.etag, object.modified().unix_timestamp());
        let is_expected = match &self.if_match {
            Some(etags) => contains(etags, etag, false),
            None => self.unmodified_since.is_none_or(|since| modified <= since),
        };
        let has_other_state = self.modified_at.is_some_and(|time| time != modified)
            || self.size.is_some_and(|size| u64::try_from(size) != Ok(object.size()));
        if !is_expected || has_other_state {
            return Err(precondition_failed().into());
        }
        Ok(match &self.if_none_match {
            Some(etags) => !contains(etags, etag, true),
            None => self.modified_since.is_none_or(|since| modified > since),
        })
    }

    /// Checks the conditions of a change, or of the source of a copy.
    pub(crate) fn require(&self, object: Option<&Object>) -> Result<()> {
        match object {
            Some(object) if !self.wants(object)? => Err(precondition_failed().into()),
            None if self.if_match.is_some() => Err(no_such_key().into()),
            _ => Ok(()),
        }
    }
}

pub(crate) fn precondition_failed() -> S3Error {
    s3_error!(PreconditionFailed, "At least one of the preconditions that you specified did not hold.")
}

/// Returns whether a list of ETags contains this ETag. Clients may omit the quotation marks.
pub(crate) fn contains(etags: &str, etag: &str, accepts_weak: bool) -> bool {
    etags.split(',').map(str::trim).any(|listed| {
        let listed = listed.strip_prefix("W/").filter(|_| accepts_weak).unwrap_or(listed);
        listed == "*" || listed.trim_matches('"') == etag
    })
}

pub(crate) fn seconds(time: Timestamp) -> i64 {
    time::OffsetDateTime::from(time).unix_timestamp()
}

pub(crate) fn http_date(text: &str) -> Result<i64> {
    match Timestamp::parse(TimestampFormat::HttpDate, text) {
        Ok(time) => Ok(seconds(time)),
        Err(_) => refuse!(InvalidArgument, "{text:?} is not a date. Use the form `Sun, 06 Nov 1994 08:49:37 GMT`."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_etags_are_compared_as_http_requires() {
        assert!(contains(r#""a", "b""#, "b", false) && contains("*", "b", false) && contains("b", "b", false));
        assert!(contains(r#"W/"b""#, "b", true) && !contains(r#"W/"b""#, "b", false));
        assert!(!contains(r#""ab""#, "b", true) && !contains("", "b", true));
    }
}
