//! The fields of a peer's certificate that determine whether the peer is admitted. TLS has already verified the
//! signatures.

use std::path::Path;

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::authority::joining_name;
use super::certificate_name::peer_of_certificate;
use super::credentials::certificates;
use super::{IdentityError, ShownCertificate};
use cairn_proto::ids::KeyId;
use cairn_proto::protocol::access_list::NamedKey;

/// Reads a certificate. It fails if the certificate does not name a member of a cluster.
pub(crate) fn parse_certificate(certificate: &CertificateDer<'_>) -> Result<ShownCertificate, IdentityError> {
    let peer = peer_of_certificate(certificate)?;
    let (_, parsed) =
        X509Certificate::from_der(certificate).map_err(|error| IdentityError::Name { reason: error.to_string() })?;
    // The issuer's name cannot be forged. TLS checks that the issuer's name equals the subject of the CA that
    // signed the certificate. The joining CA cannot sign under another name either, because it is not allowed to
    // create further CAs.
    let joining = joining_name(peer.cluster);
    let is_delegated = parsed.issuer().iter_common_name().any(|name| name.as_str().is_ok_and(|name| name == joining));
    Ok(ShownCertificate {
        cluster: peer.cluster,
        key: NamedKey { role: peer.role, name: peer.name, key: key_id(parsed.public_key().raw) },
        valid_from_s: parsed.validity().not_before.timestamp(),
        is_delegated,
    })
}

/// Reads the first certificate of a PEM file, without verifying it.
pub fn read_certificate(file: &Path) -> Result<ShownCertificate, IdentityError> {
    parse_certificate(&certificates(file, "certificate")?[0])
}

/// Returns the identifier of a public key, which is given as a DER-encoded `SubjectPublicKeyInfo`.
pub fn key_id(public_key: &[u8]) -> KeyId {
    let mut bytes = [0; 16];
    bytes.copy_from_slice(&blake3::hash(public_key).as_bytes()[..16]);
    KeyId(u128::from_be_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject;

    use super::*;
    use crate::identity::{ClusterAuthority, MemberKey};
    use cairn_proto::ids::ClusterId;
    use cairn_proto::protocol::Role;

    #[test]
    fn a_certificate_tells_its_key_and_which_authority_signed_it() {
        let root = ClusterAuthority::generate(ClusterId::random()).unwrap();
        let key = MemberKey::generate().unwrap().public();
        for (authority, is_delegated) in [(&root.delegate().unwrap(), true), (&root, false)] {
            let pem = authority.issue_to(Role::Mount, "laptop", &key).unwrap();
            let shown = parse_certificate(&CertificateDer::from_pem_slice(pem.as_bytes()).unwrap()).unwrap();
            assert_eq!(shown.key, NamedKey { role: Role::Mount, name: "laptop".into(), key: key_id(&key) });
            assert_eq!(shown.is_delegated, is_delegated);
        }
        assert_ne!(key_id(&key), key_id(&MemberKey::generate().unwrap().public()));
    }
}
