//! Verifies a body against the length, the MD5 and the checksum that its request declares.

use bytes::Bytes;
use data_encoding::BASE64;
use futures::{Stream, StreamExt, stream};
use hyper::HeaderMap;
use s3s::dto::StreamingBlob;
use s3s::{S3Request, s3_error};

use super::body::WatchedBody;
use super::signature::text;
use super::xml::Document;
use crate::checksum::{Algorithm, Checksum, Digester, Digests};
use crate::failure::{Result, refuse};
use crate::limits::BODY_BYTES;

/// What a request says about its body.
pub(crate) struct Declared {
    md5: Option<Vec<u8>>,
    pub(crate) algorithm: Option<Algorithm>,
    /// The value of the checksum, if it is in a header.
    value: Option<String>,
    /// The body, if the checksum is among its trailers.
    trailers: Option<WatchedBody>,
}

/// Returns the checksum that is among these headers.
pub(crate) fn checksum_in(headers: &HeaderMap) -> Result<Option<Checksum>> {
    let mut present = Algorithm::ALL.into_iter().filter(|algorithm| headers.contains_key(algorithm.header()));
    let (first, None) = (present.next(), present.next()) else {
        refuse!(InvalidRequest, "The request has checksums of several algorithms. Send one.");
    };
    Ok(first.map(|algorithm| Checksum { algorithm, value: text(headers, algorithm.header()).to_owned() }))
}

impl Declared {
    /// Reads only Content-MD5, for CompleteMultipartUpload, whose checksum describes the object instead of the body.
    pub(crate) fn md5_of<T>(request: &S3Request<T>) -> Result<Self> {
        let md5 = request.headers.get("content-md5").map(|value| BASE64.decode(value.as_bytes()).unwrap_or_default());
        if md5.as_ref().is_some_and(|md5| md5.len() != 16) {
            refuse!(InvalidDigest, "Content-MD5 is not an MD5. Send its 16 bytes in Base64.");
        }
        Ok(Self { md5, algorithm: None, value: None, trailers: None })
    }

    pub(crate) fn of<T>(request: &S3Request<T>) -> Result<Self> {
        let (mut declared, headers) = (Self::md5_of(request)?, &request.headers);
        if let Some(checksum) = checksum_in(headers)? {
            (declared.algorithm, declared.value) = (Some(checksum.algorithm), Some(checksum.value));
        }
        if headers.contains_key("x-amz-trailer") {
            let trailer = text(headers, "x-amz-trailer").to_ascii_lowercase();
            declared.expect(Algorithm::named(trailer.strip_prefix("x-amz-checksum-").unwrap_or(&trailer))?)?;
            declared.trailers = request.extensions.get().cloned();
        }
        for name in ["x-amz-sdk-checksum-algorithm", "x-amz-checksum-algorithm"] {
            if headers.contains_key(name) {
                declared.expect(Algorithm::named(text(headers, name))?)?;
            }
        }
        Ok(declared)
    }

    /// Makes this algorithm the one that is computed.
    pub(crate) fn expect(&mut self, algorithm: Algorithm) -> Result<()> {
        match self.algorithm.replace(algorithm) {
            Some(sent) if sent != algorithm => {
                refuse!(
                    InvalidRequest,
                    "The checksum is {}, but {} is expected. Send that.",
                    sent.name(),
                    algorithm.name()
                )
            }
            _ => Ok(()),
        }
    }

    /// Compares the digests of the whole body with the declared ones.
    pub(crate) fn verify(&self, digests: &Digests) -> Result<()> {
        if self.md5.as_ref().is_some_and(|md5| *md5 != digests.md5) {
            refuse!(BadDigest, "The body does not match Content-MD5. Send it again.");
        }
        let Some(computed) = &digests.checksum else { return Ok(()) };
        let header = computed.algorithm.header();
        let trailing = match self.trailers.as_ref().map(WatchedBody::trailers) {
            Some(trailers) if trailers.len() == 1 && trailers.contains_key(header) => {
                Some(text(&trailers, header).to_owned())
            }
            Some(_) => {
                refuse!(InvalidRequest, "The trailers are not the ones that x-amz-trailer names. Send only {header}.")
            }
            None => None,
        };
        if [&self.value, &trailing].into_iter().flatten().any(|sent| *sent != computed.value) {
            refuse!(BadDigest, "The body does not match its {} checksum. Send it again.", computed.algorithm.name());
        }
        Ok(())
    }

    /// Verifies the XML body of a request.
    pub(crate) fn verify_document<T>(&self, request: &S3Request<T>) -> Result<()> {
        let mut digester = Digester::new(self.algorithm);
        if let Some(Document(document)) = request.extensions.get() {
            digester.update(document);
        }
        self.verify(&digester.finish())
    }
}

/// Returns the data of a body. The stream fails unless the data has the declared length and matches its signature.
pub(crate) fn data(
    headers: &HeaderMap,
    body: Option<StreamingBlob>,
) -> Result<impl Stream<Item = Result<Bytes>> + Unpin + use<>> {
    let name = if headers.contains_key("x-amz-decoded-content-length") {
        "x-amz-decoded-content-length"
    } else {
        "content-length"
    };
    let declared = text(headers, name).parse::<u64>().ok();
    match declared {
        Some(length) if length > BODY_BYTES => return Err(too_large().into()),
        None if headers.contains_key(name) || !headers.contains_key("transfer-encoding") => {
            refuse!(MissingContentLength, "The request does not say how long its body is. Send {name}.")
        }
        _ => {}
    }
    let mut received = 0;
    let pieces = stream::iter(body).flatten().map(Some).chain(stream::iter([None]));
    Ok(pieces.map(move |piece| {
        let has_ended = piece.is_none();
        // The gateway reports the failure that the body has recorded instead.
        let piece: Bytes = piece.transpose().map_err(|_| s3_error!(IncompleteBody))?.unwrap_or_default();
        received += piece.len() as u64;
        match declared {
            Some(length) if received > length || (has_ended && received < length) => {
                refuse!(
                    IncompleteBody,
                    "The body does not have the {length} bytes that {name} says. Correct the header."
                )
            }
            None if received > BODY_BYTES => Err(too_large().into()),
            _ => Ok(piece),
        }
    }))
}

fn too_large() -> s3s::S3Error {
    s3_error!(EntityTooLarge, "The body exceeds 5 GiB. Use a multipart upload with smaller parts.")
}
