//! The key pair of a member that requests a certificate. Only the public key leaves the machine.

use std::path::Path;

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};

use super::IdentityError;
use cairn_runtime::durable_file::{self, Access};

/// A newly generated key pair.
pub struct MemberKey(KeyPair);

impl MemberKey {
    /// Generates a key pair.
    pub fn generate() -> Result<Self, IdentityError> {
        Ok(Self(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?))
    }

    /// Returns the public key, which the CA needs to issue a certificate ([`super::ClusterAuthority::issue_to`]).
    pub fn public(&self) -> Vec<u8> {
        self.0.subject_public_key_info()
    }

    /// Returns the private key as PEM. It is secret.
    pub fn pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// Writes the private key durably, with mode 0600.
    pub fn write(&self, path: &Path) -> Result<(), IdentityError> {
        Ok(durable_file::write_with(path, self.pem().as_bytes(), Access::Owner)?)
    }
}
