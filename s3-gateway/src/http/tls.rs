//! Loads the certificate with which the gateway serves HTTPS. It is unrelated to the certificates of the cluster.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use cairn_net::exit_status::Misconfigured;
use rustls::ServerConfig;
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::TlsAcceptor;

/// Reads a certificate chain and its private key from PEM files.
pub fn load(certificate: &Path, key: &Path) -> Result<TlsAcceptor, Misconfigured> {
    let unusable = |flag: &str, file: &Path, reason: &dyn Display, content: &str| {
        let remedy = format!("give a PEM file that the gateway's user can read, with {content}");
        Misconfigured(format!("cannot use {flag} {}: {reason}; {remedy}", file.display()))
    };
    let bad_chain = |reason: &dyn Display| {
        unusable("--tls-certificate", certificate, reason, "the server's certificate followed by those of its issuers")
    };
    let bad_key = |reason: &dyn Display| unusable("--tls-key", key, reason, "the unencrypted key of the certificate");
    let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let chain = chain.map_err(|error| bad_chain(&error))?;
    if chain.is_empty() {
        return Err(bad_chain(&"it contains no certificate"));
    }
    let key = PrivateKeyDer::from_pem_file(key).map_err(|error| bad_key(&error))?;
    let mut config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
        .map_err(|error| bad_key(&error))?;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(TlsAcceptor::from(Arc::new(config)))
}
