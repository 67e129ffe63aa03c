//! Loads the certificate, private key and trusted CAs of a process from their files, and checks that they belong
//! together. This module only reads files, and never writes the key anywhere.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};

use super::certificate_name::{cluster_of_authority, demands_private_keys, peer_of_certificate};
use super::handshake::{self, Handshake};
use super::{CertificateEnds, IdentityError, Period};
use crate::transport::PeerIdentity;
use cairn_runtime::config::IdentityFiles;
use cairn_runtime::durable_file;

/// Certificates and key of a process.
#[derive(Debug)]
pub(super) struct Credentials {
    pub(super) peer: PeerIdentity,
    /// The trusted CAs of the cluster.
    pub(super) trusted: Vec<CertificateDer<'static>>,
    /// The certificate of this process, followed by any intermediate CAs that lead to a trusted CA.
    pub(super) chain: Vec<CertificateDer<'static>>,
    pub(super) key: PrivateKeyDer<'static>,
    pub(super) ends: CertificateEnds,
    pub(super) handshake: Handshake,
}

/// The current credentials. Every TLS handshake reads this value, so new credentials take effect immediately.
#[derive(Debug)]
pub(super) struct Current(RwLock<Arc<Credentials>>);

impl Current {
    pub(super) fn new(credentials: Credentials) -> Arc<Self> {
        Arc::new(Self(RwLock::new(Arc::new(credentials))))
    }

    pub(super) fn get(&self) -> Arc<Credentials> {
        self.0.read().clone()
    }

    pub(super) fn set(&self, credentials: Credentials) {
        *self.0.write() = Arc::new(credentials);
    }
}

impl Credentials {
    /// Loads and checks the three identity files of a configuration. The CA file may contain several CAs. Every listed
    /// CA that belongs to this cluster is trusted. An administrator can therefore distribute a new CA to all members
    /// before the new CA signs anything.
    fn of_files(files: &IdentityFiles) -> Result<Self, IdentityError> {
        let chain = certificates(&files.certificate, "certificate")?;
        let certificate = &chain[0];
        let key_pem = durable_file::read(&files.key)?;
        let key = PrivateKeyDer::from_pem_slice(&key_pem).map_err(|e| IdentityError::Content {
            path: files.key.clone(),
            expected: "private key",
            reason: e.to_string(),
        })?;
        let mismatch = |reason| IdentityError::Mismatch { certificate: files.certificate.clone(), reason };
        let peer = peer_of_certificate(certificate).map_err(|error| match error {
            IdentityError::Name { reason } => mismatch(reason),
            other => other,
        })?;
        let signing = rustls::crypto::aws_lc_rs::sign::any_supported_type(&key)?;
        let certified = rustls::sign::CertifiedKey::new(vec![certificate.clone()], signing.clone());
        if certified.keys_match().is_err() {
            return Err(mismatch("the private key does not match the certificate".to_owned()));
        }
        let trusted = authorities(&files.ca, &peer, mismatch)?;
        check_access(&files.key, &trusted)?;
        let ends = CertificateEnds {
            peer: peer.clone(),
            file: files.certificate.clone(),
            own: Period::of(certificate),
            authority: authority_period(&trusted, &chain),
        };
        let handshake = Handshake::new(&trusted, &chain, signing)?;
        Ok(Self { peer, trusted, chain, key, ends, handshake })
    }

    /// Loads the identity files. If a renewed certificate (`membership::keep_renewed`) exists and expires later than
    /// the configured certificate, the renewed certificate is used.
    pub(super) fn load(files: &IdentityFiles, renewed: Option<&Path>) -> Result<Self, IdentityError> {
        let given = Self::of_files(files)?;
        let Some(renewed) = renewed.filter(|renewed| renewed.exists()) else { return Ok(given) };
        let until_s = |credentials: &Self| credentials.ends.own.map(|period| period.until_s);
        match Self::of_files(&IdentityFiles { certificate: renewed.to_owned(), ..files.clone() }) {
            Ok(newer) if newer.peer == given.peer && until_s(&newer) > until_s(&given) => Ok(newer),
            Ok(_) => Ok(given),
            Err(error) => {
                tracing::info!("the renewed certificate is not used: {error}");
                Ok(given)
            }
        }
    }

    /// Returns whether both credentials contain the same certificates.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        (&self.chain, &self.trusted) == (&other.chain, &other.trusted)
    }
}

/// Rejects a world-readable key. Clusters that were created by version 0.1.0 have such keys, so in those clusters the
/// function only logs a warning.
fn check_access(key: &Path, authorities: &[CertificateDer<'static>]) -> Result<(), IdentityError> {
    let is_exposed = std::fs::metadata(key).is_ok_and(|metadata| metadata.permissions().mode() & 0o004 != 0);
    if !is_exposed {
        return Ok(());
    }
    let exposed = IdentityError::Exposed { path: key.to_owned() };
    if authorities.iter().any(demands_private_keys) {
        return Err(exposed);
    }
    tracing::warn!("{exposed}");
    Ok(())
}

/// Returns the CAs in a file that belong to the peer's cluster. The file may also contain other CAs, such as the CA of
/// a company or of another cluster. These other CAs are not trusted. They cause a warning, but do not prevent startup.
fn authorities(
    path: &Path,
    peer: &PeerIdentity,
    mismatch: impl Fn(String) -> IdentityError,
) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let (mut trusted, mut refused) = (Vec::new(), None);
    for authority in certificates(path, "authority certificate")? {
        let reason = match cluster_of_authority(&authority) {
            Ok(cluster) if cluster == peer.cluster => {
                trusted.push(authority);
                continue;
            }
            Ok(cluster) => format!(
                "it belongs to cluster {}, but the certificate authority belongs to cluster {cluster}",
                peer.cluster
            ),
            Err(error) => error.to_string(),
        };
        refused.get_or_insert(reason);
    }
    match refused {
        Some(reason) if trusted.is_empty() => return Err(mismatch(reason)),
        Some(reason) => {
            tracing::warn!("ignoring a CA in {} that does not belong to this cluster: {reason}", path.display())
        }
        None => {}
    }
    Ok(trusted)
}

/// Returns the validity period of the CA that signed this certificate. If several CA certificates contain the public
/// key of the signer, the CA certificate that expires last is used.
fn authority_period(authorities: &[CertificateDer<'static>], chain: &[CertificateDer<'_>]) -> Option<Period> {
    let own = Period::of(chain.first()?)?;
    let signed = |authority: &&CertificateDer<'static>| {
        // Only the signature matters here, so verify at a time when both certificates were valid.
        let from_s = Period::of(authority).map_or(own.from_s, |period| period.from_s.max(own.from_s));
        let moment = UnixTime::since_unix_epoch(Duration::from_secs(from_s.max(0) as u64 + 1));
        handshake::is_signed_by(chain, authority, moment)
    };
    authorities.iter().filter(signed).filter_map(Period::of).max_by_key(|period| period.until_s)
}

/// Returns the certificates in a file, stopping at the first certificate that cannot be parsed. Fails if the file
/// contains no certificate.
pub(super) fn certificates(path: &Path, expected: &'static str) -> Result<Vec<CertificateDer<'static>>, IdentityError> {
    let pem = durable_file::read(path)?;
    let (mut found, mut reason) = (Vec::new(), "it contains no certificate".to_owned());
    for certificate in CertificateDer::pem_slice_iter(&pem) {
        match certificate {
            Ok(certificate) => found.push(certificate),
            Err(error) => {
                reason = error.to_string();
                break;
            }
        }
    }
    if found.is_empty() {
        Err(IdentityError::Content { path: path.to_path_buf(), expected, reason })
    } else {
        Ok(found)
    }
}
