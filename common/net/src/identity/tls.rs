//! Builds TLS configurations. They allow only TLS 1.3, use certificates on both sides, and compare protocols
//! with ALPN. The crypto provider is always aws-lc-rs, never the process default. 0-RTT is disabled, because early data
//! would allow a mutation to be replayed.

use std::sync::Arc;

use rustls::client::ResolvesClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, ServerConfig, SignatureScheme};

use super::credentials::Current;
use super::handshake::{provider, server_verifier, signatures_of_tls13, trusting};
use super::{Identity, IdentityError};
use cairn_proto::protocol::join_token::AuthorityPin;
use cairn_proto::protocol::{PROTOCOL, Protocol};

/// Returns the names of a protocol and of all earlier ones, newest first. A handshake without a common name would fail
/// before either side knows what the other is. So a caller also offers the earlier names, and a server accepts every
/// name. The handshake then reveals a peer's protocol, and the transport closes the connection unless it is its own.
fn names_up_to(newest: Protocol) -> Vec<Vec<u8>> {
    (1..=newest.0).rev().map(|number| Protocol(number).to_string().into_bytes()).collect()
}

/// Supplies the current certificates and verifiers to each handshake.
#[derive(Debug)]
struct Newest {
    current: Arc<Current>,
    admits_guests: bool,
}

impl Newest {
    fn of(identity: &Identity, admits_guests: bool) -> Arc<Self> {
        Arc::new(Self { current: identity.current().clone(), admits_guests })
    }
}

/// Returns the TLS configuration of a server. The server presents its certificate, and requires each peer to present a
/// certificate of the same cluster. If `admits_guests` is true, a peer without a certificate is accepted in the guest
/// role. The server then also sends its CA certificates, so that a guest can authenticate the cluster.
pub fn server_config(identity: &Identity, admits_guests: bool) -> Result<ServerConfig, IdentityError> {
    let newest = Newest::of(identity, admits_guests);
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(newest.clone())
        .with_cert_resolver(newest);
    config.alpn_protocols = names_up_to(Protocol(u8::MAX));
    config.max_early_data_size = 0;
    // Session resumption is disabled, because a resumed session would not detect that the client's certificate has
    // expired.
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Returns the configuration of a client, which presents its certificate and trusts only the cluster's CAs.
pub fn client_config(identity: &Identity) -> Result<ClientConfig, IdentityError> {
    let newest = Newest::of(identity, false);
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(newest.clone())
        .with_client_cert_resolver(newest);
    config.alpn_protocols = names_up_to(PROTOCOL);
    Ok(config)
}

impl ResolvesServerCert for Newest {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let handshake = &self.current.get().handshake;
        Some(if self.admits_guests { handshake.own_for_guests.clone() } else { handshake.own.clone() })
    }
}

impl ResolvesClientCert for Newest {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current.get().handshake.own.clone())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl ClientCertVerifier for Newest {
    fn client_auth_mandatory(&self) -> bool {
        !self.admits_guests
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        // A member has only one certificate, so the server sends no hints about which certificate to present.
        &[]
    }

    fn verify_client_cert(
        &self,
        client: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        self.current.get().handshake.clients.verify_client_cert(client, others, now)
    }

    signatures_of_tls13!();
}

impl ServerCertVerifier for Newest {
    fn verify_server_cert(
        &self,
        server: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.current.get().handshake.servers.verify_server_cert(server, others, name, ocsp, now)
    }

    signatures_of_tls13!();
}

/// Returns the configuration of a guest, which has no certificate yet and trusts only the pinned CA.
pub fn guest_config(authority: AuthorityPin) -> Result<ClientConfig, IdentityError> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(PinnedAuthority(authority)))
        .with_no_client_auth();
    config.alpn_protocols = names_up_to(PROTOCOL);
    Ok(config)
}

/// Verifies a server for a guest. The server presents a CA certificate, which is trusted only if its hash matches the
/// hash (pin) in the guest's join token.
#[derive(Debug)]
struct PinnedAuthority(AuthorityPin);

impl ServerCertVerifier for PinnedAuthority {
    fn verify_server_cert(
        &self,
        server: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let authority = others.iter().find(|other| AuthorityPin::of(other) == self.0);
        let authority = authority.ok_or(CertificateError::UnknownIssuer)?.clone().into_owned();
        let verifier = trusting(&[authority]).and_then(server_verifier);
        let verifier = verifier.map_err(|error| rustls::Error::General(error.to_string()))?;
        verifier.verify_server_cert(server, others, name, ocsp, now)
    }

    signatures_of_tls13!();
}

/// Returns the configuration of a client without a certificate, for tests. A server rejects such a client unless the
/// server admits guests.
pub fn client_config_without_certificate(authority: &CertificateDer<'static>) -> Result<ClientConfig, IdentityError> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(trusting(std::slice::from_ref(authority))?)
        .with_no_client_auth();
    config.alpn_protocols = names_up_to(PROTOCOL);
    Ok(config)
}
