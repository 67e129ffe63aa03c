//! Builds the values that the responses of several operations contain.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::dto::{CommonPrefix, EncodingType, Initiator, Owner};

use crate::failure::{Result, refuse};
use crate::limits::PAGE_ENTRIES;

/// The characters that `encoding-type=url` encodes.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Describes a user by the user ID.
pub(super) fn owner(uid: u32) -> Owner {
    Owner { id: Some(uid.to_string()), display_name: Some(uid.to_string()) }
}

pub(super) fn initiator(uid: u32) -> Initiator {
    let Owner { id, display_name } = owner(uid);
    Initiator { id, display_name }
}

/// Returns the size of a page, given the size for which the client has asked.
pub(super) fn page_size(requested: Option<i32>) -> Result<usize> {
    match requested.map_or(Ok(PAGE_ENTRIES), usize::try_from) {
        Ok(size) => Ok(size.min(PAGE_ENTRIES)),
        Err(_) => refuse!(InvalidArgument, "The size of the page is negative. Ask for 0 to {PAGE_ENTRIES} entries."),
    }
}

fn url_encode(key: &str) -> String {
    utf8_percent_encode(key, ENCODED).to_string()
}

/// How a listing writes keys. XML cannot carry all characters, so clients ask for the encoding of URLs.
#[derive(Clone, Copy)]
pub(super) struct KeyEncoding(bool);

impl KeyEncoding {
    pub(super) fn new(requested: Option<&EncodingType>) -> Self {
        Self(requested.is_some_and(|requested| requested.as_str() == EncodingType::URL))
    }

    pub(super) fn key(self, key: String) -> Option<String> {
        Some(if self.0 { url_encode(&key) } else { key })
    }

    /// Encodes everything but line feeds.
    pub(super) fn lines(self, text: &str) -> String {
        text.split('\n').filter_map(|line| self.key(line.to_owned())).collect::<Vec<_>>().join("\n")
    }

    /// Encodes an argument of the request. An empty argument is not repeated in the response.
    pub(super) fn argument(self, argument: Option<String>) -> Option<String> {
        self.key(argument.filter(|argument| !argument.is_empty())?)
    }

    pub(super) fn prefixes(self, prefixes: Vec<String>) -> Option<Vec<CommonPrefix>> {
        Some(prefixes.into_iter().map(|prefix| CommonPrefix { prefix: self.key(prefix) }).collect())
    }
}
