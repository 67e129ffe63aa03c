//! Verifies the hashes of a body that are not stored with its object: the signed SHA-256, and the checksums for which
//! labels and responses have no field.

use std::hash::Hasher as _;

use aws_lc_rs::digest;
use data_encoding::BASE64;
use hyper::HeaderMap;
use s3s::crypto::{Checksum as _, Md5};
use twox_hash::{XxHash3_64, XxHash3_128, XxHash64};

use crate::checksum::{Algorithm, Digester};
use crate::failure::{Result, refuse, wrong_hash};

const PREFIX: &str = "x-amz-checksum-";
const ALGORITHMS: [&str; 5] = ["sha512", "md5", "xxhash64", "xxhash3", "xxhash128"];

enum Hasher {
    Sha(Box<digest::Context>),
    Md5(Box<Md5>),
    XxHash64(Box<XxHash64>),
    XxHash3(Box<XxHash3_64>),
    XxHash128(Box<XxHash3_128>),
}

impl Hasher {
    fn named(name: &str) -> Option<Self> {
        Some(match name {
            "sha512" => Self::Sha(Box::new(digest::Context::new(&digest::SHA512))),
            "md5" => Self::Md5(Box::new(Md5::new())),
            "xxhash64" => Self::XxHash64(Box::new(XxHash64::with_seed(0))),
            "xxhash3" => Self::XxHash3(Box::new(XxHash3_64::new())),
            "xxhash128" => Self::XxHash128(Box::new(XxHash3_128::new())),
            _ => return None,
        })
    }

    fn finish(self) -> String {
        match self {
            Self::Sha(hasher) => BASE64.encode(hasher.finish().as_ref()),
            Self::Md5(hasher) => BASE64.encode(&(*hasher).finalize()),
            Self::XxHash64(hasher) => BASE64.encode(&hasher.finish().to_be_bytes()),
            Self::XxHash3(hasher) => BASE64.encode(&hasher.finish().to_be_bytes()),
            Self::XxHash128(hasher) => BASE64.encode(&hasher.finish_128().to_be_bytes()),
        }
    }
}

/// Compares the hash of a body with the value that its request declares.
pub(crate) struct Check {
    hasher: Hasher,
    /// The name of the checksum's header. The signed hash has none.
    header: Option<String>,
    /// The value in Base64, unless a trailer has it.
    expected: Option<Vec<u8>>,
}

impl Check {
    pub(super) fn of_signed_hash(hash: &[u8]) -> Self {
        let hasher = Hasher::Sha(Box::new(digest::Context::new(&digest::SHA256)));
        Self { hasher, header: None, expected: Some(BASE64.encode(hash).into()) }
    }

    pub(super) fn update(&mut self, data: &[u8]) {
        match &mut self.hasher {
            Hasher::Sha(hasher) => hasher.update(data),
            Hasher::Md5(hasher) => hasher.update(data),
            Hasher::XxHash64(hasher) => hasher.write(data),
            Hasher::XxHash3(hasher) => hasher.write(data),
            Hasher::XxHash128(hasher) => hasher.write(data),
        }
    }

    pub(super) fn verify(self, trailers: &HeaderMap) -> Result<()> {
        let expected = self.expected.as_deref().or_else(|| Some(trailers.get(self.header.as_ref()?)?.as_bytes()));
        match &self.header {
            _ if expected == Some(self.hasher.finish().as_bytes()) => Ok(()),
            Some(header) => refuse!(BadDigest, "The body does not match {header}. Send it again."),
            None => Err(wrong_hash().into()),
        }
    }
}

/// Removes the headers that name one of [`ALGORITHMS`], and returns the checks for which they ask.
pub(crate) fn take_checks(headers: &mut HeaderMap) -> Vec<Check> {
    let mut checks = Vec::new();
    for name in ALGORITHMS {
        let header = format!("{PREFIX}{name}");
        let mut take = |header: &str, value: &str| {
            let matches =
                headers.get(header).is_some_and(|sent| sent.as_bytes().eq_ignore_ascii_case(value.as_bytes()));
            matches && headers.remove(header).is_some()
        };
        take("x-amz-sdk-checksum-algorithm", name);
        if take("x-amz-checksum-algorithm", name) {
            take("x-amz-checksum-type", "COMPOSITE");
        }
        let in_trailer = take("x-amz-trailer", &header).then_some(None);
        let in_header = headers.remove(&header).map(|value| Some(value.as_bytes().to_vec()));
        for expected in in_trailer.into_iter().chain(in_header) {
            checks.extend(Hasher::named(name).map(|hasher| Check { hasher, header: Some(header.clone()), expected }));
        }
    }
    checks
}

/// Returns whether a header or a parameter is the checksum of an empty body.
pub(super) fn is_checksum_of_no_data(name: &str, value: &str) -> bool {
    let Some(name) = name.strip_prefix(PREFIX) else { return false };
    let stored = || Some(Digester::new(Algorithm::named(name).ok()).finish().checksum?.value);
    Hasher::named(name).map(Hasher::finish).or_else(stored).is_some_and(|empty| empty == value)
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;

    #[test]
    fn the_checksums_of_no_data_have_their_published_values() {
        for (name, digits) in [
            ("crc32", "00000000"),
            ("md5", "d41d8cd98f00b204e9800998ecf8427e"),
            ("xxhash64", "ef46db3751d8e999"),
            ("xxhash3", "2d06800538d394c2"),
            ("xxhash128", "99aa06d3014798d86001c324468d497f"),
        ] {
            let (name, value) = (format!("{PREFIX}{name}"), HEXLOWER.decode(digits.as_bytes()).unwrap());
            assert!(is_checksum_of_no_data(&name, &BASE64.encode(&value)), "{name}");
            assert!(!is_checksum_of_no_data(&name, &BASE64.encode(&vec![1; value.len()])), "{name}");
        }
    }
}
