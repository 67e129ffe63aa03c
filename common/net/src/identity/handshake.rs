//! The certificate verifiers and certificate chains that a process uses in TLS handshakes.

use std::sync::Arc;

use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SigningKey};

use super::IdentityError;

/// Implements the signature methods that all verifiers share. Only TLS 1.3 signatures are accepted.
macro_rules! signatures_of_tls13 {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            Err(rustls::Error::General("TLS 1.2 is not offered".to_owned()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, rustls::Error> {
            let algorithms = provider().signature_verification_algorithms;
            rustls::crypto::verify_tls13_signature(message, certificate, signed, &algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            provider().signature_verification_algorithms.supported_schemes()
        }
    };
}

pub(super) use signatures_of_tls13;

/// Prefers X25519. By default, rustls computes shares for ML-KEM and P-384 in every handshake. These
/// need more time and a second packet, which matters when all clients connect to a new leader at once.
pub(super) fn provider() -> Arc<CryptoProvider> {
    use aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
    let kx_groups = vec![X25519, SECP256R1, SECP384R1, X25519MLKEM768];
    Arc::new(CryptoProvider { kx_groups, ..aws_lc_rs::default_provider() })
}

fn client_verifier(authorities: Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, IdentityError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(authorities, provider()).build();
    verifier.map_err(|error| IdentityError::Tls(rustls::Error::General(error.to_string())))
}

pub(super) fn server_verifier(authorities: Arc<RootCertStore>) -> Result<Arc<WebPkiServerVerifier>, IdentityError> {
    let verifier = WebPkiServerVerifier::builder_with_provider(authorities, provider()).build();
    verifier.map_err(|error| IdentityError::Tls(rustls::Error::General(error.to_string())))
}

/// Returns a root store that trusts only the given CAs.
pub(super) fn trusting(authorities: &[CertificateDer<'static>]) -> Result<Arc<RootCertStore>, IdentityError> {
    let mut store = RootCertStore::empty();
    authorities.iter().try_for_each(|authority| store.add(authority.clone()))?;
    Ok(Arc::new(store))
}

/// Returns whether a member's certificate chain leads to the given CA and is valid at `moment`.
pub(super) fn is_signed_by(
    chain: &[CertificateDer<'_>],
    authority: &CertificateDer<'static>,
    moment: UnixTime,
) -> bool {
    let verifier = trusting(std::slice::from_ref(authority)).and_then(client_verifier);
    let (Some((member, others)), Ok(verifier)) = (chain.split_first(), verifier) else {
        return false;
    };
    verifier.verify_client_cert(member, others, moment).is_ok()
}

/// The verifiers and certificate chains that a process needs for handshakes.
#[derive(Debug)]
pub(super) struct Handshake {
    pub(super) servers: Arc<WebPkiServerVerifier>,
    pub(super) clients: Arc<dyn ClientCertVerifier>,
    pub(super) own: Arc<CertifiedKey>,
    /// The process's certificate chain followed by its trusted CAs. A guest, which is a machine that is joining and has
    /// no certificate yet, needs the CAs to recognize the cluster.
    pub(super) own_for_guests: Arc<CertifiedKey>,
}

impl Handshake {
    pub(super) fn new(
        trusted: &[CertificateDer<'static>],
        chain: &[CertificateDer<'static>],
        key: Arc<dyn SigningKey>,
    ) -> Result<Self, IdentityError> {
        let authorities = trusting(trusted)?;
        Ok(Self {
            servers: server_verifier(authorities.clone())?,
            clients: client_verifier(authorities)?,
            own: Arc::new(CertifiedKey::new(chain.to_vec(), key.clone())),
            own_for_guests: Arc::new(CertifiedKey::new([chain, trusted].concat(), key)),
        })
    }
}
