//! The identity of the running process. The identity files are reloaded when they change, so a renewed certificate or a
//! new CA takes effect without a restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use pem::{EncodeConfig, LineEnding, Pem};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::credentials::{Credentials, Current};
use super::ends::{self, CertificateEnds};
use super::handshake::is_signed_by;
use super::{Gate, IdentityError, KnownCertificates, PeerCertificates, RefusedPeers, Renewable};
use crate::transport::PeerIdentity;
use cairn_proto::clock::Clock;
use cairn_proto::protocol::join_token::AuthorityPin;
use cairn_runtime::config::IdentityFiles;

/// The interval at which the files are polled for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// The identity of this process. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Identity {
    peer: PeerIdentity,
    current: Arc<Current>,
    peers: Arc<PeerCertificates>,
    refused: Arc<RefusedPeers>,
    gate: Arc<Gate>,
    files: IdentityFiles,
    renewed: Option<PathBuf>,
    /// The state of the files when they were last read. The lock is held while the files are being read.
    stamps: Arc<Mutex<Vec<Stamp>>>,
}

/// The modification time and length of a file, or `None` if the file does not exist.
type Stamp = Option<(SystemTime, u64)>;

impl Identity {
    /// Loads and checks the three files of a configuration.
    pub fn load(files: &IdentityFiles) -> Result<Self, IdentityError> {
        Self::load_with(files, None)
    }

    /// Works like `load`, but prefers the renewed certificate that `membership::keep_renewed` writes. The renewed
    /// certificate is used only if it exists and expires later than the configured certificate.
    pub fn load_renewed(files: &IdentityFiles, renewed: &Path) -> Result<Self, IdentityError> {
        Self::load_with(files, Some(renewed))
    }

    fn load_with(files: &IdentityFiles, renewed: Option<&Path>) -> Result<Self, IdentityError> {
        let stamps = Arc::new(Mutex::new(stamps(files, renewed)));
        let credentials = Credentials::load(files, renewed)?;
        Ok(Self {
            peer: credentials.peer.clone(),
            current: Current::new(credentials),
            peers: Arc::default(),
            refused: Arc::default(),
            gate: Arc::default(),
            files: files.clone(),
            renewed: renewed.map(Path::to_owned),
            stamps,
        })
    }

    /// Starts the tasks that reload changed files and warn before the certificate expires. Each process must call this
    /// once, inside its tokio runtime.
    pub fn watch(&self, clock: Arc<dyn Clock>) {
        let current = self.current.clone();
        cairn_runtime::task::spawn(ends::watch(move || current.get().ends.clone(), clock));
        cairn_runtime::task::spawn(self.clone().follow(POLL_INTERVAL));
    }

    /// Calls [`Self::refresh`] at this interval.
    pub async fn follow(self, pause: Duration) {
        loop {
            tokio::time::sleep(pause).await;
            self.refresh();
        }
    }

    /// Reloads the identity files if they have changed. If the new files are unusable, the current credentials stay in
    /// use, because the files may be only partly copied.
    pub fn refresh(&self) {
        let mut seen = self.stamps.lock();
        let stamps = stamps(&self.files, self.renewed.as_deref());
        if stamps == *seen {
            return;
        }
        *seen = stamps;
        match Credentials::load(&self.files, self.renewed.as_deref()) {
            Ok(new) if new.peer != self.peer => {
                let file = self.files.certificate.display();
                tracing::error!(
                    "{file} now contains a certificate for {:?}: restart this process if it should use \
                     that identity",
                    new.peer.name
                );
            }
            Ok(new) if new.is_like(&self.current.get()) => {}
            Ok(new) => {
                tracing::info!(authorities = new.trusted.len(), "loaded the changed certificates");
                self.current.set(new);
            }
            Err(error) => tracing::error!("the previous certificates stay in use: {error}"),
        }
    }

    /// Returns the information that is needed to renew the certificate.
    pub fn renewable(&self) -> Option<Renewable> {
        Renewable::of(&self.current.get().chain[0])
    }

    /// Returns the cluster, role and name of this process.
    pub fn peer(&self) -> &PeerIdentity {
        &self.peer
    }

    /// Returns the validity periods of the certificates that peers have presented to this process.
    pub fn peers(&self) -> &Arc<PeerCertificates> {
        &self.peers
    }

    /// Returns the gate, which decides whether a peer is admitted. It applies to both the incoming and the outgoing
    /// connections that use this identity.
    pub fn gate(&self) -> &Arc<Gate> {
        &self.gate
    }

    /// Returns the validity periods of this process's certificate and of the CA that signed it.
    pub fn ends(&self) -> CertificateEnds {
        self.current.get().ends.clone()
    }

    /// Returns all certificates that this process knows.
    pub fn known(&self) -> KnownCertificates {
        let Self { current, peers, refused, gate, .. } = self.clone();
        KnownCertificates { current, peers, refused, gate }
    }

    /// Returns the certificates of the trusted CAs.
    pub fn trusted(&self) -> Vec<CertificateDer<'static>> {
        self.current.get().trusted.clone()
    }

    /// Returns the trusted CAs in the format of a `ca.pem` file.
    pub fn trusted_pem(&self) -> String {
        let config = EncodeConfig::new().set_line_ending(LineEnding::LF);
        let pem = |der: &CertificateDer<'_>| pem::encode_config(&Pem::new("CERTIFICATE", der.to_vec()), config);
        self.current.get().trusted.iter().map(pem).collect()
    }

    /// Returns the fingerprint (pin) that a joining machine uses to verify this server. The fingerprint belongs to the
    /// first trusted CA that can verify the server's certificate. During a CA rotation, the result is the fingerprint
    /// of the old CA for as long as possible. The reason is that the old CA can verify all servers, even those that
    /// already have a certificate from the new CA.
    pub fn pin(&self) -> Option<AuthorityPin> {
        let current = self.current.get();
        let shown = &current.handshake.own_for_guests.cert;
        current.trusted.iter().find(|authority| is_signed_by(shown, authority, UnixTime::now())).map(AuthorityPin::of)
    }

    /// Returns whether a certificate, given with its chain, was signed by a trusted CA and is currently valid.
    pub fn trusts(&self, certificate_pem: &str) -> bool {
        let chain: Vec<_> = CertificateDer::pem_slice_iter(certificate_pem.as_bytes()).map_while(Result::ok).collect();
        self.current.get().trusted.iter().any(|authority| is_signed_by(&chain, authority, UnixTime::now()))
    }

    pub(crate) fn refused(&self) -> &Arc<RefusedPeers> {
        &self.refused
    }

    pub(super) fn current(&self) -> &Arc<Current> {
        &self.current
    }

    /// Derives a secret from the private key. `context` names the purpose of the secret, and each purpose gets a
    /// different secret. The secret stays the same across restarts, and only a holder of the key can compute it.
    pub(crate) fn derived_secret(&self, context: &'static str) -> [u8; 32] {
        blake3::derive_key(context, self.current.get().key.secret_der())
    }
}

fn stamps(files: &IdentityFiles, renewed: Option<&Path>) -> Vec<Stamp> {
    let stamp = |file: &Path| {
        let metadata = std::fs::metadata(file).ok()?;
        Some((metadata.modified().ok()?, metadata.len()))
    };
    [&*files.ca, &files.certificate, &files.key].into_iter().chain(renewed).map(stamp).collect()
}
