//! Keeps the parser of `s3s` away from values that it would refuse or misread, although HTTP or Amazon S3 gives them a
//! meaning. The operations get these values back.

use hyper::header::{HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Uri};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use s3s::dto::{Range, Timestamp, TimestampFormat};
use s3s::{S3Error, S3Request};
use time::OffsetDateTime;
use time::format_description::well_known::{Rfc2822, Rfc3339};

use super::host::Target;
use super::signature::{Parameters, text};
use super::signing::encode;
use crate::control_characters::printable;
use crate::failure::{Result, refuse};
use crate::store::metadata::{CONTENT_HEADERS, USER_PREFIX};

const COPY_SOURCE: &str = "x-amz-copy-source";
const ETAG_LISTS: [&str; 4] =
    ["if-match", "if-none-match", "x-amz-copy-source-if-match", "x-amz-copy-source-if-none-match"];
const DATES: [&str; 4] = [
    "if-modified-since",
    "if-unmodified-since",
    "x-amz-copy-source-if-modified-since",
    "x-amz-copy-source-if-unmodified-since",
];
/// The parameters that are not text. `s3s` quotes an invalid value in its error, and cannot send a control character.
const PARSED: [&str; 7] =
    ["fetch-owner", "max-buckets", "max-keys", "max-parts", "max-uploads", "part-number-marker", "partNumber"];
const SPACE: &AsciiSet = &CONTROLS.add(b' ');

/// An extension of a request with what `s3s` has not seen.
#[derive(Clone)]
struct Withheld {
    headers: HeaderMap,
    uri: Uri,
}

/// Turns a request into the form that `s3s` gets, which names the bucket in the path and has no signature.
pub(crate) fn withhold(head: &mut Parts, target: &Target, query: &Parameters) -> Result<()> {
    normalize(&mut head.headers, head.method.is_safe())?;
    let is_opaque = |name: &str| {
        name.starts_with(USER_PREFIX)
            || name == "x-amz-tagging"
            || CONTENT_HEADERS.contains(&name)
            || ETAG_LISTS.contains(&name)
    };
    let names: Vec<HeaderName> = head.headers.keys().filter(|name| is_opaque(name.as_str())).cloned().collect();
    let mut headers = HeaderMap::new();
    for name in names {
        let values: Vec<&[u8]> = head.headers.get_all(&name).iter().map(HeaderValue::as_bytes).collect();
        headers.insert(name.clone(), header_value(values.join(&b','))?);
        // A condition stays visible, so that an operation that does not obey it refuses it.
        match ETAG_LISTS.contains(&name.as_str()) {
            true => head.headers.insert(name, HeaderValue::from_static("*")),
            false => head.headers.remove(name),
        };
    }
    head.uri = uri(target, query, |name| !name.starts_with("response-"))?;
    head.extensions.insert(Withheld { headers, uri: uri(target, query, |_| true)? });
    Ok(())
}

/// Gives a parsed request its withheld values back.
pub(crate) fn restore<T>(mut request: S3Request<T>) -> S3Request<T> {
    if let Some(Withheld { headers, uri }) = request.extensions.remove() {
        request.headers.extend(headers);
        request.uri = uri;
    }
    request
}

fn header_value(bytes: Vec<u8>) -> Result<HeaderValue> {
    Ok(HeaderValue::try_from(bytes).map_err(S3Error::internal_error)?)
}

fn uri(target: &Target, query: &Parameters, keeps: impl Fn(&str) -> bool) -> Result<Uri> {
    let mut text = target.path.clone();
    for (index, (name, value)) in query.0.iter().filter(|(name, _)| keeps(name)).enumerate() {
        let value = if PARSED.contains(&name.as_str()) { encode(&printable(value)) } else { encode(value) };
        text.extend([if index == 0 { "?" } else { "&" }, encode(name).as_str(), "=", value.as_str()]);
    }
    match Uri::try_from(text) {
        Ok(uri) => Ok(uri),
        Err(error) => refuse!(InvalidURI, "The URL cannot be used ({error}). Correct it."),
    }
}

fn normalize(headers: &mut HeaderMap, is_read: bool) -> Result<()> {
    if let Some(source) = headers.get_mut(COPY_SOURCE) {
        // The source is encoded as the value of a form is, so a plus sign is a space.
        let encoded = percent_encode(source.as_bytes(), SPACE).to_string().replace('+', "%20");
        *source = header_value(encoded.into())?;
    }
    // HTTP lets a read ignore a date or a range that it does not understand, such as a list of ranges.
    for name in DATES {
        if let Some(date) = standard_date(text(headers, name)) {
            headers.insert(name, header_value(date)?);
        } else if is_read {
            headers.remove(name);
        }
    }
    if is_read && (Range::parse(text(headers, "range")).is_err() || headers.get_all("range").iter().count() > 1) {
        headers.remove("range");
    }
    Ok(())
}

/// Rewrites a date in the form that HTTP prefers. HTTP has two older forms, and some clients use RFC 3339.
fn standard_date(text: &str) -> Option<Vec<u8>> {
    let rewritten = match text.split_whitespace().collect::<Vec<_>>()[..] {
        [] => return None,
        [_, date, time, "GMT"] => format!("{} {time} GMT", date.replace('-', " ")),
        [_, month, day, time, year] if month.starts_with(char::is_alphabetic) => {
            format!("{day} {month} {year} {time} GMT")
        }
        _ => text.replace("UTC", "GMT"),
    };
    let time = OffsetDateTime::parse(&rewritten, &Rfc2822).or_else(|_| OffsetDateTime::parse(text, &Rfc3339)).ok()?;
    let (time, mut date) = (OffsetDateTime::from_unix_timestamp(time.unix_timestamp()).ok()?, Vec::new());
    Timestamp::from(time).format(TimestampFormat::HttpDate, &mut date).ok()?;
    Some(date)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_date_is_understood() {
        let preferred = "Sun, 06 Nov 1994 08:49:37 GMT";
        let others = ["Sunday, 06-Nov-94 08:49:37 GMT", "Sun Nov  6 08:49:37 1994", "Sun, 6 Nov 1994 09:49:37 +0100"];
        for text in others.into_iter().chain([preferred, "1994-11-06T08:49:37Z"]) {
            assert_eq!(standard_date(text), Some(preferred.into()), "{text}");
        }
        assert_eq!(["", "0", "yesterday", "a b c GMT"].map(standard_date), [None, None, None, None]);
    }
}
