//! A process's own identity. It follows its files while the process runs: a renewed certificate, and another authority,
//! need no restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::credentials::{Credentials, Current};
use super::ends::{self, CertificateEnds};
use super::handshake::is_signed_by;
use super::{AuthorityPin, Gate, IdentityError, KnownCertificates, PeerCertificates, Renewable};
use crate::clock::Clock;
use crate::config::IdentityFiles;
use crate::transport::PeerIdentity;

/// Between two looks whether the files have changed.
const LOOK_AGAIN: Duration = Duration::from_secs(60);

/// The identity of this process. Clones are the same one.
#[derive(Clone, Debug)]
pub struct Identity {
    peer: PeerIdentity,
    current: Arc<Current>,
    peers: Arc<PeerCertificates>,
    gate: Arc<Gate>,
    files: IdentityFiles,
    renewed: Option<PathBuf>,
    /// The state of the files when they were last read. Locked while they are read.
    stamps: Arc<Mutex<Vec<Stamp>>>,
}

/// When a file was written, and how long it is; None: it is not there.
type Stamp = Option<(SystemTime, u64)>;

impl Identity {
    /// Loads and checks the three files of a configuration.
    pub fn load(files: &IdentityFiles) -> Result<Self, IdentityError> {
        Self::load_with(files, None)
    }

    /// The same with the certificate that the program has got since then (`client::keep_renewed`), if there is one and it
    /// ends later.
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
            gate: Arc::default(),
            files: files.clone(),
            renewed: renewed.map(Path::to_owned),
            stamps,
        })
    }

    /// Follows the files, and says in time when a certificate ends. To be called once by each program, inside of its
    /// runtime.
    pub fn watch(&self, clock: Arc<dyn Clock>) {
        let current = self.current.clone();
        tokio::spawn(ends::watch(move || current.get().ends.clone(), clock));
        tokio::spawn(self.clone().follow(LOOK_AGAIN));
    }

    /// Calls [`Self::refresh`] at this interval.
    pub async fn follow(self, pause: Duration) {
        loop {
            tokio::time::sleep(pause).await;
            self.refresh();
        }
    }

    /// Reads the files again if they have changed. Unusable files change nothing, because they may be half copied.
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
                tracing::error!("{file} is for {:?} now: restart this program if it is to be that", new.peer.name);
            }
            Ok(new) if new.is_like(&self.current.get()) => {}
            Ok(new) => {
                tracing::info!(authorities = new.trusted.len(), "other certificates are in use from now on");
                self.current.set(new);
            }
            Err(error) => tracing::error!("the certificates of before stay in use: {error}"),
        }
    }

    /// What is needed to renew the certificate.
    pub fn renewable(&self) -> Option<Renewable> {
        Renewable::of(&self.current.get().chain[0])
    }

    /// Cluster, role and name of this process.
    pub fn peer(&self) -> &PeerIdentity {
        &self.peer
    }

    /// When the certificates end of those that this identity's server and transport talk to.
    pub fn peers(&self) -> &Arc<PeerCertificates> {
        &self.peers
    }

    /// Returns the gate that decides which peers this identity's server and transport admit.
    pub fn gate(&self) -> &Arc<Gate> {
        &self.gate
    }

    /// When its certificate ends, and the authority's that signed it.
    pub fn ends(&self) -> CertificateEnds {
        self.current.get().ends.clone()
    }

    /// All certificates that this process knows.
    pub fn known(&self) -> KnownCertificates {
        KnownCertificates { current: self.current.clone(), peers: self.peers.clone(), gate: self.gate.clone() }
    }

    /// The certificates of the authorities.
    pub fn trusted(&self) -> Vec<CertificateDer<'static>> {
        self.current.get().trusted.clone()
    }

    /// Returns the trusted authorities as the text of a `ca.pem`.
    pub fn trusted_pem(&self) -> String {
        let mut base64 = data_encoding::BASE64.specification();
        (base64.wrap.width, base64.wrap.separator) = (64, "\n".to_owned());
        let base64 = base64.encoding().expect("this is the line format of PEM");
        let pem = |der: &CertificateDer<'_>| {
            format!("-----BEGIN CERTIFICATE-----\n{}-----END CERTIFICATE-----\n", base64.encode(der))
        };
        self.current.get().trusted.iter().map(pem).collect()
    }

    /// Returns the first trusted authority with which a machine that joins can verify this server. While one authority
    /// replaces another, that is the old one for as long as possible, because it also verifies the other servers.
    pub fn pin(&self) -> Option<AuthorityPin> {
        let current = self.current.get();
        let shown = &current.handshake.own_for_guests.cert;
        current.trusted.iter().find(|authority| is_signed_by(shown, authority, UnixTime::now())).map(AuthorityPin::of)
    }

    /// Returns whether a trusted authority has signed this certificate, which is given with its chain, and it is valid now.
    pub fn trusts(&self, certificate_pem: &str) -> bool {
        let chain: Vec<_> = CertificateDer::pem_slice_iter(certificate_pem.as_bytes()).map_while(Result::ok).collect();
        self.current.get().trusted.iter().any(|authority| is_signed_by(&chain, authority, UnixTime::now()))
    }

    pub(super) fn current(&self) -> &Arc<Current> {
        &self.current
    }

    /// A secret that only this identity knows, the same in every life of the process, for one use.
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
