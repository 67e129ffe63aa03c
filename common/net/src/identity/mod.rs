//! The identity of a process: the cluster's certificate authority (CA), the certificates that it issues, and the TLS
//! configurations built from them. Members always connect with TLS 1.3 and authenticate each other with certificates.
//! This module opens no connections and knows nothing about services. `protocol::Service::admits` defines what each
//! role may do.

mod access_file;
mod authority;
mod certificate_name;
mod credentials;
mod ends;
mod gate;
mod handshake;
mod known;
mod member_key;
mod peer_certificates;
mod period;
mod process;
mod refused_peers;
mod renewable;
mod shown;
mod tls;

pub use access_file::{ACCESS_FILE, read_access_list, write_access_list};
pub use authority::{Authority as ClusterAuthority, IssuedCertificate, Validity};
pub use cairn_proto::access_list::{AccessList, NotAdmitted, ShownCertificate};
pub use certificate_name::{peer_of_certificate, server_name};
pub use ends::{CertificateEnds, CertificateWarning};
pub use gate::{Closed, Gate};
pub use known::KnownCertificates;
pub use member_key::MemberKey;
pub use peer_certificates::PeerCertificates;
pub use period::Period;
pub use process::Identity;
pub(crate) use refused_peers::RefusedPeers;
pub use renewable::Renewable;
pub(crate) use shown::parse_certificate;
pub use shown::{key_id, read_certificate};
pub use tls::{client_config, client_config_without_certificate, guest_config, server_config};

use std::path::PathBuf;

use cairn_proto::printable::ShellPath;
use cairn_runtime::durable_file::DurableFileError;

fn file_remedy(error: &DurableFileError) -> &'static str {
    match error.source.kind() {
        // General advice to change the owner could give a user the key of the whole machine.
        std::io::ErrorKind::PermissionDenied => {
            "use sudo, or a configuration of your own; a server's files must belong to the user that runs the server"
        }
        _ => {
            "`cairnctl cluster init` creates the identity files, and [identity] in the configuration gives their paths"
        }
    }
}

/// An error in creating or loading identity files. Where possible, the message says how to correct the problem.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file cannot be read or written.
    #[error("{0}; {remedy}", remedy = file_remedy(.0))]
    File(#[from] DurableFileError),
    /// A file does not contain PEM data of the expected kind.
    #[error("{path} contains no valid {expected}: {reason}; issue it again with cairnctl")]
    Content {
        /// The file.
        path: PathBuf,
        /// The kind of content that was expected.
        expected: &'static str,
        /// The reason why the content is invalid.
        reason: String,
    },
    /// A certificate does not name a member of a Cairn cluster.
    #[error("the certificate does not identify a member of a Cairn cluster: {reason}")]
    Name {
        /// What is wrong.
        reason: String,
    },
    /// The certificate does not match its key or its CA.
    #[error("cannot use {certificate}: {reason}; issue it again with cairnctl")]
    Mismatch {
        /// The certificate's file.
        certificate: PathBuf,
        /// A description of the mismatch.
        reason: String,
    },
    /// The joining CA cannot issue a certificate that the cluster accepts.
    #[error(
        "the joining authority is unusable: {reason}; create a new one with `cairnctl cluster joining`, copy it to the \
         metadata servers and restart them one by one"
    )]
    Joining {
        /// The reason why the CA is unusable.
        reason: String,
    },
    /// The private key is world-readable, so any local user could impersonate its owner.
    #[error("all users of this machine can read the key {path}; run: chmod 600 {}", ShellPath(path))]
    Exposed {
        /// The key's file.
        path: PathBuf,
    },
    /// A copy of the access list cannot be read or written.
    #[error("cannot use the access list {path}: {reason}")]
    AccessFile {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The TLS library rejected a certificate or key.
    #[error("cannot set up TLS: {0}")]
    Tls(#[from] rustls::Error),
    /// A certificate could not be generated.
    #[error("cannot create a certificate: {0}")]
    Generate(#[from] rcgen::Error),
}
