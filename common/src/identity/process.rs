//! A process's own identity. It follows its files while the process runs: a renewed certificate, and another authority,
//! need no restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;

use super::credentials::{Credentials, Current};
use super::ends::{self, CertificateEnds};
use super::{Gate, IdentityError, KnownCertificates, PeerCertificates, Renewable};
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
        let credentials = Credentials::load(files, renewed)?;
        Ok(Self {
            peer: credentials.peer.clone(),
            current: Current::new(credentials),
            peers: Arc::default(),
            gate: Arc::default(),
            files: files.clone(),
            renewed: renewed.map(Path::to_owned),
        })
    }

    /// Follows the files, and says in time when a certificate ends. To be called once by each program, inside of its
    /// runtime.
    pub fn watch(&self, clock: Arc<dyn Clock>) {
        let current = self.current.clone();
        tokio::spawn(ends::watch(move || current.get().ends.clone(), clock));
        tokio::spawn(self.clone().follow(LOOK_AGAIN));
    }

    /// Takes in what the files say, whenever that is something else. What cannot be used changes nothing: a file may be
    /// half copied.
    pub async fn follow(self, pause: Duration) {
        let mut seen = self.stamps();
        loop {
            tokio::time::sleep(pause).await;
            let stamps = self.stamps();
            if stamps == seen {
                continue;
            }
            seen = stamps;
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
    }

    fn stamps(&self) -> Vec<Stamp> {
        let files = [&self.files.ca, &self.files.certificate, &self.files.key].into_iter().chain(&self.renewed);
        let stamp = |file: &PathBuf| {
            let metadata = std::fs::metadata(file).ok()?;
            Some((metadata.modified().ok()?, metadata.len()))
        };
        files.map(stamp).collect()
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

    pub(super) fn current(&self) -> &Arc<Current> {
        &self.current
    }

    /// A secret that only this identity knows, the same in every life of the process, for one use.
    pub(crate) fn derived_secret(&self, context: &'static str) -> [u8; 32] {
        blake3::derive_key(context, self.current.get().key.secret_der())
    }
}
