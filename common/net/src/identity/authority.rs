//! The certificate authority (CA) of a cluster. The key of the root CA can issue any identity. This key is therefore
//! written with mode 0600, stays with the administrator, and is never loaded by a server. Metadata servers may have an
//! intermediate CA, the *joining CA*, which issues certificates to machines that join with a token. A function that
//! writes a file returns only after the file is durable.

use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SubjectPublicKeyInfo,
};
use rustls::pki_types::CertificateDer;
use time::OffsetDateTime;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::certificate_name::{PRIVATE_KEYS, authority_uri, cluster_of_authority, member_uri, server_name};
use super::credentials::certificates;
use super::period::{Day, Period};
use super::{IdentityError, ShownCertificate};
use crate::transport::PeerIdentity;
use cairn_proto::ids::ClusterId;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::revocation::BACKDATING_S;
use cairn_runtime::config::{IdentityFiles, check_name};
use cairn_runtime::durable_file::{self, Access};

const DAY_S: i64 = 24 * 3600;
const YEAR_S: i64 = 365 * DAY_S;

/// When a certificate is valid, in seconds relative to the moment of issue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity {
    /// The start of the validity. The predefined values start one day in the past, to allow for clock skew.
    pub from_s: i64,
    /// The last second of the validity.
    pub until_s: i64,
}

impl Validity {
    /// The validity of member certificates: 10 years, so that operators can choose when to rotate them.
    pub const MEMBER: Self = Self { from_s: -BACKDATING_S, until_s: 10 * YEAR_S };
    /// The validity of CA certificates: 30 years. Only the expiry of the joining CA is enforced. The root CA is trusted
    /// for as long as it is listed in the members' CA files.
    pub const AUTHORITY: Self = Self { from_s: -BACKDATING_S, until_s: 30 * YEAR_S };

    fn apply(self, params: &mut CertificateParams) {
        let now = OffsetDateTime::now_utc();
        params.not_before = now + time::Duration::seconds(self.from_s);
        params.not_after = now + time::Duration::seconds(self.until_s);
    }
}

/// A CA together with its private key.
pub struct Authority {
    cluster: ClusterId,
    certificate_pem: String,
    key_pem: String,
    issuer: Issuer<'static, KeyPair>,
    /// For the joining CA, the CA's own certificate. It is appended to every issued certificate, because members trust
    /// only the root CA and need the chain that leads to the root CA. Empty for the root CA.
    chain_pem: String,
    /// The expiry of the joining CA, in seconds since 1970. `None` for the root CA.
    expires_s: Option<i64>,
}

/// A certificate and its private key that have not been written to files yet.
pub struct IssuedCertificate {
    /// The certificate.
    pub certificate_pem: String,
    /// The private key, which must be kept secret.
    pub key_pem: String,
}

impl Authority {
    /// Generates a new root CA for a cluster, in memory.
    pub fn generate(cluster: ClusterId) -> Result<Self, IdentityError> {
        Self::generate_for(cluster, Validity::AUTHORITY)
    }

    /// Like `generate`, but with the given validity.
    pub fn generate_for(cluster: ClusterId, validity: Validity) -> Result<Self, IdentityError> {
        Self::create(cluster, authority_params(cluster, &cluster_name(cluster), 1, validity)?, None)
    }

    /// Creates the next root CA of the cluster. The current CA signs the new CA's certificate. A join token identifies
    /// (pins) the current CA. A machine with such a token can therefore also verify certificates from the new CA.
    /// Existing members ignore the current CA's signature on the new CA, and trust only the CAs in their own CA file.
    pub fn successor(&self) -> Result<Self, IdentityError> {
        let params = authority_params(self.cluster, &cluster_name(self.cluster), 1, Validity::AUTHORITY)?;
        Self::create(self.cluster, params, Some(self))
    }

    /// Creates a joining CA that is signed by this CA. The joining CA issues certificates on machines that must not
    /// have this CA's key.
    pub fn delegate(&self) -> Result<Self, IdentityError> {
        self.delegate_for(Validity::AUTHORITY)
    }

    /// Like `delegate`, but with the given validity.
    pub fn delegate_for(&self, validity: Validity) -> Result<Self, IdentityError> {
        let params = authority_params(self.cluster, &joining_name(self.cluster), 0, validity)?;
        let expires_s = Some(params.not_after.unix_timestamp());
        let joining = Self::create(self.cluster, params, Some(self))?;
        Ok(Self { chain_pem: joining.certificate_pem.clone(), expires_s, ..joining })
    }

    fn create(cluster: ClusterId, mut params: CertificateParams, signer: Option<&Self>) -> Result<Self, IdentityError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        params.use_authority_key_identifier_extension = signer.is_some();
        let certificate = match signer {
            Some(signer) => params.signed_by(&key, &signer.issuer)?,
            None => params.self_signed(&key)?,
        };
        let (certificate_pem, key_pem, issuer) = (certificate.pem(), key.serialize_pem(), Issuer::new(params, key));
        Ok(Self { cluster, certificate_pem, key_pem, issuer, chain_pem: String::new(), expires_s: None })
    }

    /// Writes the certificate and the key durably. The key file gets mode 0600.
    pub fn write(&self, certificate: &Path, key: &Path) -> Result<(), IdentityError> {
        durable_file::write_with(key, self.key_pem.as_bytes(), Access::Owner)?;
        durable_file::write(certificate, self.certificate_pem.as_bytes())?;
        Ok(())
    }

    /// Loads a CA from the files that [`Self::write`] wrote.
    pub fn load(certificate: &Path, key: &Path) -> Result<Self, IdentityError> {
        let certificate_pem = durable_file::read_to_string(certificate)?;
        let key_pem = durable_file::read_to_string(key)?;
        let content = |path: &Path, expected, reason: String| IdentityError::Content {
            path: path.to_path_buf(),
            expected,
            reason,
        };
        let pair = KeyPair::from_pem(&key_pem).map_err(|e| content(key, "authority key", e.to_string()))?;
        // The file lists several CAs during a rotation. Find the CA that the key belongs to.
        let public = pair.subject_public_key_info();
        let der = certificates(certificate, "authority certificate")?.into_iter().find(|der| has_key(der, &public));
        let der = der.ok_or_else(|| {
            let reason = format!("it contains no certificate for the key {}", key.display());
            content(certificate, "authority certificate", reason)
        })?;
        let issuer = Issuer::from_ca_cert_der(&der, pair)
            .map_err(|e| content(certificate, "authority certificate", e.to_string()))?;
        let cluster = cluster_of_authority(&der)?;
        let (chain_pem, expires_s) = match is_joining(&der, cluster) {
            true => (certificate_pem.clone(), Period::of(&der).map(|period| period.until_s)),
            false => (String::new(), None),
        };
        Ok(Self { cluster, certificate_pem, key_pem, issuer, chain_pem, expires_s })
    }

    /// Returns the cluster that this CA belongs to.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// Returns the CA's certificate, which every member needs. If the CA was loaded from a file, the result includes
    /// all other certificates in that file.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// Issues a certificate with [`Validity::MEMBER`].
    pub fn issue(&self, role: Role, name: &str) -> Result<IssuedCertificate, IdentityError> {
        self.issue_for(role, name, Validity::MEMBER)
    }

    /// Issues a certificate for a new key. Fails if the name is invalid ([`check_name`]).
    pub fn issue_for(&self, role: Role, name: &str, validity: Validity) -> Result<IssuedCertificate, IdentityError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate_pem = self.certify(role, name, validity, &key)?;
        Ok(IssuedCertificate { certificate_pem, key_pem: key.serialize_pem() })
    }

    /// Issues a certificate in PEM format for a key that the member has generated itself ([`super::MemberKey`]).
    pub fn issue_to(&self, role: Role, name: &str, public_key: &[u8]) -> Result<String, IdentityError> {
        self.certify(role, name, Validity::MEMBER, &SubjectPublicKeyInfo::from_der(public_key)?)
    }

    /// Issues a renewed certificate. The new certificate has the same start date as the old certificate. A revocation
    /// by date compares start dates, so revoking the old certificate in that way also revokes the new certificate.
    pub fn renew(&self, shown: &ShownCertificate, public_key: &[u8]) -> Result<String, IdentityError> {
        let from_s = shown.valid_from_s.saturating_sub(OffsetDateTime::now_utc().unix_timestamp());
        // `from_s` is relative to the time of signing. If the clock advances to the next second before the certificate
        // is signed, the new start would be later than the original start. Subtract one second to prevent that.
        let validity = Validity { from_s: from_s.saturating_sub(1), ..Validity::MEMBER };
        self.certify(shown.key.role, &shown.key.name, validity, &SubjectPublicKeyInfo::from_der(public_key)?)
    }

    /// Returns the private key of this CA, which must be kept secret.
    pub fn key_pem(&self) -> &str {
        &self.key_pem
    }

    fn certify(
        &self,
        role: Role,
        name: &str,
        validity: Validity,
        key: &impl PublicKeyData,
    ) -> Result<String, IdentityError> {
        check_name(name).map_err(|reason| IdentityError::Name { reason: format!("the name {reason}") })?;
        let peer = PeerIdentity { cluster: self.cluster, role, name: name.to_owned() };
        let mut params = CertificateParams::default();
        validity.apply(&mut params);
        if let Some(expires_s) = self.expires_s {
            if expires_s < OffsetDateTime::now_utc().unix_timestamp() {
                return Err(IdentityError::Joining { reason: format!("it expired on {}", Day(expires_s)) });
            }
            // TLS rejects the issued certificate once the joining CA has expired. The certificate is therefore limited
            // to the CA's expiry date, so that the usual expiry warnings appear in time.
            params.not_after -= time::Duration::seconds((params.not_after.unix_timestamp() - expires_s).max(0));
        }
        params.distinguished_name = distinguished_name(name);
        params.subject_alt_names = vec![
            SanType::DnsName(server_name(role, self.cluster).try_into()?),
            SanType::URI(member_uri(&peer).try_into()?),
        ];
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match role {
            Role::Metadata | Role::Chunk => {
                vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth]
            }
            Role::Mount | Role::Admin => vec![ExtendedKeyUsagePurpose::ClientAuth],
            Role::Guest => {
                let reason = "the guest role cannot have a certificate".to_owned();
                return Err(IdentityError::Name { reason });
            }
        };
        params.use_authority_key_identifier_extension = true;
        Ok(params.signed_by(key, &self.issuer)?.pem() + &self.chain_pem)
    }

    /// Issues a certificate and writes the three files of an identity into the directory `folder`: `ca.pem`,
    /// `<name>.pem` and `<name>.key`. The directory is created if it does not exist.
    pub fn issue_into(&self, folder: &Path, role: Role, name: &str) -> Result<IdentityFiles, IdentityError> {
        let issued = self.issue(role, name)?;
        let files = IdentityFiles {
            ca: folder.join("ca.pem"),
            certificate: folder.join(format!("{name}.pem")),
            key: folder.join(format!("{name}.key")),
        };
        durable_file::create_directory(folder)?;
        durable_file::write(&files.ca, self.certificate_pem.as_bytes())?;
        issued.write(&files.certificate, &files.key)?;
        Ok(files)
    }
}

impl IssuedCertificate {
    /// Writes the certificate and the key durably. The key file gets mode 0600.
    pub fn write(&self, certificate: &Path, key: &Path) -> Result<(), IdentityError> {
        durable_file::write_with(key, self.key_pem.as_bytes(), Access::Owner)?;
        durable_file::write(certificate, self.certificate_pem.as_bytes())?;
        Ok(())
    }
}

fn cluster_name(cluster: ClusterId) -> String {
    format!("Cairn cluster {cluster}")
}

/// Returns the common name of a cluster's joining CA.
pub(super) fn joining_name(cluster: ClusterId) -> String {
    format!("Cairn cluster {cluster}, joining")
}

/// Returns the certificate parameters that all CAs share. `below` is the maximum number of intermediate CAs that may
/// follow the new CA in a certificate chain.
fn authority_params(
    cluster: ClusterId,
    name: &str,
    below: u8,
    validity: Validity,
) -> Result<CertificateParams, IdentityError> {
    let mut params = CertificateParams::default();
    validity.apply(&mut params);
    params.distinguished_name = distinguished_name(name);
    params.distinguished_name.push(DnType::OrganizationalUnitName, PRIVATE_KEYS);
    params.subject_alt_names = vec![SanType::URI(authority_uri(cluster).try_into()?)];
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(below));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn is_joining(authority: &CertificateDer<'_>, cluster: ClusterId) -> bool {
    let Ok((_, parsed)) = X509Certificate::from_der(authority) else { return false };
    parsed.subject().iter_common_name().any(|name| name.as_str().is_ok_and(|name| name == joining_name(cluster)))
}

fn has_key(certificate: &CertificateDer<'_>, public: &[u8]) -> bool {
    X509Certificate::from_der(certificate).is_ok_and(|(_, parsed)| parsed.public_key().raw == public)
}

fn distinguished_name(common_name: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, "Cairn");
    name.push(DnType::CommonName, common_name);
    name
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::UnixTime;
    use rustls::pki_types::pem::PemObject;

    use super::*;
    use crate::identity::handshake::is_signed_by;

    /// Certificates from the joining CA are distinguished from the others only by the issuer's name.
    #[test]
    fn the_joining_authority_cannot_sign_under_the_name_of_the_cluster_authority() {
        let root = Authority::generate(ClusterId::random()).unwrap();
        let (cluster, joining) = (root.cluster, root.delegate().unwrap());
        let certificates =
            |pem: &str| CertificateDer::pem_slice_iter(pem.as_bytes()).map(Result::unwrap).collect::<Vec<_>>();
        let is_trusted = |by: &Authority| {
            let chain = certificates(&by.issue(Role::Admin, "a").unwrap().certificate_pem);
            is_signed_by(&chain, &certificates(&root.certificate_pem)[0], UnixTime::now())
        };
        assert!(is_trusted(&joining));
        let own_key = KeyPair::from_pem(&joining.key_pem).unwrap();
        for key in [own_key, KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap()] {
            let params = authority_params(cluster, &cluster_name(cluster), 0, Validity::AUTHORITY).unwrap();
            let chain_pem = params.signed_by(&key, &joining.issuer).unwrap().pem() + &joining.chain_pem;
            let (certificate_pem, key_pem, issuer) = (String::new(), String::new(), Issuer::new(params, key));
            assert!(!is_trusted(&Authority { cluster, certificate_pem, key_pem, issuer, chain_pem, expires_s: None }));
        }
    }
}
