//! The key of a program that asks for its certificate. Only the public half leaves the machine.

use std::path::Path;

use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData};

use super::IdentityError;
use crate::durable_file::{self, Access};

/// A new key.
pub struct MemberKey(KeyPair);

impl MemberKey {
    /// Makes one.
    pub fn generate() -> Result<Self, IdentityError> {
        Ok(Self(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?))
    }

    /// What the authority has to know ([`super::ClusterAuthority::issue_to`]).
    pub fn public(&self) -> Vec<u8> {
        self.0.subject_public_key_info()
    }

    /// Returns the private key as PEM. It is secret.
    pub fn pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// Writes it durably, with mode 0600.
    pub fn write(&self, path: &Path) -> Result<(), IdentityError> {
        Ok(durable_file::write_with(path, self.pem().as_bytes(), Access::Owner)?)
    }
}
