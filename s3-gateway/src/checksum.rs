//! The checksums of S3: their algorithms, their computation, and their combination over the parts of an upload.

use crc_fast::{CrcAlgorithm, checksum_combine};
use data_encoding::BASE64;
use s3s::checksum::ChecksumHasher;
use s3s::crypto::{self, Checksum as _, Md5};
use s3s::dto::{self, ChecksumAlgorithm, ChecksumType};
use serde::{Deserialize, Serialize};

use crate::failure::{Result, refuse};

/// An algorithm. The names of the variants are stored in labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Algorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
    Sha512,
    Md5,
    XxHash64,
    XxHash3,
    XxHash128,
}

impl Algorithm {
    pub(crate) const ALL: [Self; 10] = [
        Self::Crc32,
        Self::Crc32c,
        Self::Crc64Nvme,
        Self::Sha1,
        Self::Sha256,
        Self::Sha512,
        Self::Md5,
        Self::XxHash64,
        Self::XxHash3,
        Self::XxHash128,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Crc32 => "CRC32",
            Self::Crc32c => "CRC32C",
            Self::Crc64Nvme => "CRC64NVME",
            Self::Sha1 => "SHA1",
            Self::Sha256 => "SHA256",
            Self::Sha512 => "SHA512",
            Self::Md5 => "MD5",
            Self::XxHash64 => "XXHASH64",
            Self::XxHash3 => "XXHASH3",
            Self::XxHash128 => "XXHASH128",
        }
    }

    pub(crate) fn header(self) -> &'static str {
        match self {
            Self::Crc32 => "x-amz-checksum-crc32",
            Self::Crc32c => "x-amz-checksum-crc32c",
            Self::Crc64Nvme => "x-amz-checksum-crc64nvme",
            Self::Sha1 => "x-amz-checksum-sha1",
            Self::Sha256 => "x-amz-checksum-sha256",
            Self::Sha512 => "x-amz-checksum-sha512",
            Self::Md5 => "x-amz-checksum-md5",
            Self::XxHash64 => "x-amz-checksum-xxhash64",
            Self::XxHash3 => "x-amz-checksum-xxhash3",
            Self::XxHash128 => "x-amz-checksum-xxhash128",
        }
    }

    pub(crate) fn named(name: &str) -> Result<Self> {
        match Self::ALL.into_iter().find(|algorithm| algorithm.name().eq_ignore_ascii_case(name)) {
            Some(algorithm) => Ok(algorithm),
            None => refuse!(
                NotImplemented,
                "The checksum algorithm {name} is not supported. Use one of {}.",
                Self::ALL.map(Self::name).join(", ")
            ),
        }
    }

    /// Returns the length of a checksum, in bytes.
    pub(crate) fn length(self) -> usize {
        match self {
            Self::Crc32 | Self::Crc32c => 4,
            Self::Crc64Nvme | Self::XxHash64 | Self::XxHash3 => 8,
            Self::Md5 | Self::XxHash128 => 16,
            Self::Sha1 => 20,
            Self::Sha256 => 32,
            Self::Sha512 => 64,
        }
    }

    fn crc(self) -> Option<CrcAlgorithm> {
        match self {
            Self::Crc32 => Some(CrcAlgorithm::Crc32IsoHdlc),
            Self::Crc32c => Some(CrcAlgorithm::Crc32Iscsi),
            Self::Crc64Nvme => Some(CrcAlgorithm::Crc64Nvme),
            Self::Sha1 | Self::Sha256 | Self::Sha512 | Self::Md5 | Self::XxHash64 | Self::XxHash3 | Self::XxHash128 => {
                None
            }
        }
    }

    pub(crate) fn to_dto(self) -> ChecksumAlgorithm {
        ChecksumAlgorithm::from_static(self.name())
    }
}

/// How the checksum of a multipart upload follows from the checksums of its parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scheme {
    pub(crate) algorithm: Algorithm,
    /// Whether the result is the checksum of the parts' checksums. Otherwise it is the checksum of the data.
    pub(crate) is_composite: bool,
}

impl Scheme {
    /// Creates a scheme from the value of `x-amz-checksum-type`.
    pub(crate) fn new(algorithm: Algorithm, kind: Option<&str>) -> Result<Self> {
        let is_composite = match kind {
            None => algorithm != Algorithm::Crc64Nvme,
            Some(ChecksumType::COMPOSITE) if algorithm != Algorithm::Crc64Nvme => true,
            Some(ChecksumType::FULL_OBJECT) if algorithm.crc().is_some() => false,
            Some(kind) => {
                refuse!(InvalidRequest, "{} has no checksum type {kind}. Omit x-amz-checksum-type.", algorithm.name())
            }
        };
        Ok(Self { algorithm, is_composite })
    }

    /// Returns the checksum of an object, given the size and the checksum of each part.
    pub(crate) fn combine<'a>(self, parts: impl ExactSizeIterator<Item = (u64, &'a [u8])>) -> Checksum {
        let (algorithm, count) = (self.algorithm, parts.len());
        if let Some(crc) = algorithm.crc().filter(|_| !self.is_composite) {
            let number = |bytes: &[u8]| bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte));
            let whole = parts.fold(0, |whole, (size, part)| checksum_combine(crc, whole, number(part), size));
            return Checksum::new(algorithm, &whole.to_be_bytes()[8 - algorithm.length()..]);
        }
        let mut hasher = Hasher::new(algorithm);
        parts.for_each(|(_, part)| hasher.update(part));
        Checksum { algorithm, value: format!("{}-{count}", hasher.finish().value) }
    }

    pub(crate) fn kind(self) -> ChecksumType {
        ChecksumType::from_static(if self.is_composite { ChecksumType::COMPOSITE } else { ChecksumType::FULL_OBJECT })
    }
}

/// A checksum as headers carry it: in Base64, followed by `-` and the number of parts if it is composite.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Checksum {
    pub(crate) algorithm: Algorithm,
    pub(crate) value: String,
}

impl Checksum {
    pub(crate) fn new(algorithm: Algorithm, bytes: &[u8]) -> Self {
        Self { algorithm, value: BASE64.encode(bytes) }
    }

    pub(crate) fn bytes(&self) -> Option<Vec<u8>> {
        BASE64.decode(self.value.as_bytes()).ok().filter(|bytes| bytes.len() == self.algorithm.length())
    }

    pub(crate) fn scheme(&self) -> Scheme {
        Scheme { algorithm: self.algorithm, is_composite: self.value.contains('-') }
    }

    /// Returns the checksum in the field that the types of `s3s` have for its algorithm.
    pub(crate) fn to_dto(checksum: Option<&Self>) -> dto::Checksum {
        let value = |algorithm| checksum.filter(|sum| sum.algorithm == algorithm).map(|sum| sum.value.clone());
        dto::Checksum {
            checksum_crc32: value(Algorithm::Crc32),
            checksum_crc32c: value(Algorithm::Crc32c),
            checksum_crc64nvme: value(Algorithm::Crc64Nvme),
            checksum_sha1: value(Algorithm::Sha1),
            checksum_sha256: value(Algorithm::Sha256),
            checksum_sha512: value(Algorithm::Sha512),
            checksum_md5: value(Algorithm::Md5),
            checksum_xxhash64: value(Algorithm::XxHash64),
            checksum_xxhash3: value(Algorithm::XxHash3),
            checksum_xxhash128: value(Algorithm::XxHash128),
            checksum_type: checksum.map(|sum| sum.scheme().kind()),
        }
    }
}

/// Builds a structure of `s3s` that has the checksum fields, from an `Option<&Checksum>` and further fields.
macro_rules! with_checksum {
    ($checksum:expr, $structure:ident { $($fields:tt)* }) => {{
        let sums = $crate::checksum::Checksum::to_dto($checksum);
        $structure {
            checksum_crc32: sums.checksum_crc32,
            checksum_crc32c: sums.checksum_crc32c,
            checksum_crc64nvme: sums.checksum_crc64nvme,
            checksum_sha1: sums.checksum_sha1,
            checksum_sha256: sums.checksum_sha256,
            checksum_sha512: sums.checksum_sha512,
            checksum_md5: sums.checksum_md5,
            checksum_xxhash64: sums.checksum_xxhash64,
            checksum_xxhash3: sums.checksum_xxhash3,
            checksum_xxhash128: sums.checksum_xxhash128,
            $($fields)*
        }
    }};
}
pub(crate) use with_checksum;

/// Returns whether a header or a parameter is the checksum of an empty body.
pub(crate) fn is_checksum_of_no_data(name: &str, value: &str) -> bool {
    Algorithm::ALL.into_iter().any(|one| one.header() == name && Hasher::new(one).finish().value == value)
}

/// Computes the checksum of one algorithm.
struct Hasher(Algorithm, Box<ChecksumHasher>);

impl Hasher {
    fn new(algorithm: Algorithm) -> Self {
        let mut all = Box::<ChecksumHasher>::default();
        match algorithm {
            Algorithm::Crc32 => all.crc32 = Some(crypto::Crc32::new()),
            Algorithm::Crc32c => all.crc32c = Some(crypto::Crc32c::new()),
            Algorithm::Crc64Nvme => all.crc64nvme = Some(crypto::Crc64Nvme::new()),
            Algorithm::Sha1 => all.sha1 = Some(crypto::Sha1::new()),
            Algorithm::Sha256 => all.sha256 = Some(crypto::Sha256::new()),
            Algorithm::Sha512 => all.sha512 = Some(crypto::Sha512::new()),
            Algorithm::Md5 => all.md5 = Some(Md5::new()),
            Algorithm::XxHash64 => all.xxhash64 = Some(crypto::XxHash64::new()),
            Algorithm::XxHash3 => all.xxhash3 = Some(crypto::XxHash3::new()),
            Algorithm::XxHash128 => all.xxhash128 = Some(crypto::XxHash128::new()),
        }
        Self(algorithm, all)
    }

    fn update(&mut self, data: &[u8]) {
        self.1.update(data);
    }

    fn finish(self) -> Checksum {
        let all = self.1.finalize();
        let crc = all.checksum_crc32.or(all.checksum_crc32c).or(all.checksum_crc64nvme);
        let digest = all.checksum_sha1.or(all.checksum_sha256).or(all.checksum_sha512).or(all.checksum_md5);
        let xxhash = all.checksum_xxhash64.or(all.checksum_xxhash3).or(all.checksum_xxhash128);
        Checksum { algorithm: self.0, value: crc.or(digest).or(xxhash).expect("one algorithm is enabled") }
    }
}

/// The MD5 of some data, and the checksum if one was requested.
pub(crate) struct Digests {
    pub(crate) md5: [u8; 16],
    pub(crate) checksum: Option<Checksum>,
}

/// Computes [`Digests`].
pub(crate) struct Digester {
    md5: Md5,
    other: Option<Hasher>,
}

impl Digester {
    pub(crate) fn new(algorithm: Option<Algorithm>) -> Self {
        Self { md5: Md5::new(), other: algorithm.map(Hasher::new) }
    }

    pub(crate) fn update(&mut self, data: &[u8]) {
        self.md5.update(data);
        if let Some(other) = &mut self.other {
            other.update(data);
        }
    }

    /// Hashes data on a thread that does not serve connections. The work starts before the result is awaited.
    pub(crate) fn update_apart(mut self, data: Vec<bytes::Bytes>) -> impl Future<Output = Result<Self>> {
        let task = cairn_runtime::blocking::run(move || {
            data.iter().for_each(|piece| self.update(piece));
            self
        });
        async move { Ok(task.await.map_err(s3s::S3Error::internal_error)?) }
    }

    pub(crate) fn finish(self) -> Digests {
        Digests { md5: self.md5.finalize(), checksum: self.other.map(Hasher::finish) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checksum(algorithm: Algorithm, data: &[u8]) -> Checksum {
        let mut hasher = Hasher::new(algorithm);
        hasher.update(data);
        hasher.finish()
    }

    #[test]
    fn the_crcs_of_parts_combine_into_the_crc_of_the_whole() {
        let parts: [&[u8]; 4] = [b"first part", &[7; 70_000], b"x", b""];
        for algorithm in [Algorithm::Crc32, Algorithm::Crc32c, Algorithm::Crc64Nvme] {
            let sums = parts.map(|part| (part.len() as u64, checksum(algorithm, part).bytes().unwrap()));
            let scheme = Scheme::new(algorithm, Some("FULL_OBJECT")).unwrap();
            let combined = scheme.combine(sums.iter().map(|(size, sum)| (*size, &sum[..])));
            assert_eq!(combined, checksum(algorithm, &parts.concat()));
        }
    }

    #[test]
    fn the_checksums_of_no_data_have_their_published_values() {
        for (name, digits) in [
            ("crc32", "00000000"),
            ("md5", "d41d8cd98f00b204e9800998ecf8427e"),
            ("xxhash64", "ef46db3751d8e999"),
            ("xxhash3", "2d06800538d394c2"),
            ("xxhash128", "99aa06d3014798d86001c324468d497f"),
        ] {
            let name = format!("x-amz-checksum-{name}");
            let value = data_encoding::HEXLOWER.decode(digits.as_bytes()).unwrap();
            assert!(is_checksum_of_no_data(&name, &BASE64.encode(&value)), "{name}");
            assert!(!is_checksum_of_no_data(&name, &BASE64.encode(&vec![1; value.len()])), "{name}");
        }
    }

    #[test]
    fn impossible_schemes_are_refused() {
        assert!(Scheme::new(Algorithm::Sha256, Some("FULL_OBJECT")).is_err());
        assert!(Scheme::new(Algorithm::Crc64Nvme, Some("COMPOSITE")).is_err());
        assert!(Scheme::new(Algorithm::Sha256, None).unwrap().is_composite);
    }
}
