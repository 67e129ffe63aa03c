//! Compares signatures in constant time. `s3s-sigv4` and `s3s-sigv2` build the signed texts and compute the signatures.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use data_encoding::HEXLOWER;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use s3s::{S3Error, s3_error};
use s3s_sigv4::{AmzDate, CredentialV4};

use crate::failure::{Result, refuse};

pub(super) const ALGORITHM: &str = "AWS4-HMAC-SHA256";
pub(super) const SERVICE: &str = "s3";
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const ENCODED_IN_PATHS: &AsciiSet = &ENCODED.remove(b'/');

pub(super) fn encode(text: &str) -> String {
    utf8_percent_encode(text, ENCODED).to_string()
}

pub(super) fn encode_path(path: &str) -> String {
    utf8_percent_encode(path, ENCODED_IN_PATHS).to_string()
}

pub(super) fn mismatch() -> S3Error {
    s3_error!(SignatureDoesNotMatch, "The signature does not match the request. Check the secret of the access key.")
}

/// Refuses a credential for another service. This comes before the lookup of its key. The region may be any text.
pub(super) fn check_service(credential: &CredentialV4<'_>) -> Result<()> {
    match credential.aws_service {
        SERVICE => Ok(()),
        other => refuse!(NotImplemented, "The request is signed for the service {other}. The gateway serves only s3."),
    }
}

/// Verifies the signatures of version 4 that belong to one request.
pub(super) struct Version4 {
    key: [u8; 32],
    pub(super) time: AmzDate,
    pub(super) region: String,
}

impl Version4 {
    pub(super) fn new(secret: &str, time: AmzDate, region: &str) -> Self {
        Self { key: s3s_sigv4::derive_signing_key(secret, &time, region, SERVICE), time, region: region.to_owned() }
    }

    pub(super) fn signs(&self, text: &str, signature: &str) -> bool {
        is_same(&HEXLOWER.encode(&s3s_sigv4::calculate_signature_with_key(text, &self.key)), signature)
    }
}

pub(super) fn version_2_signs(secret: &str, text: &str, signature: &str) -> bool {
    is_same(&s3s_sigv2::calculate_signature(secret, text), signature)
}

fn is_same(computed: &str, sent: &str) -> bool {
    verify_slices_are_equal(computed.as_bytes(), sent.as_bytes()).is_ok()
}
