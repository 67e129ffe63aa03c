//! The key for stateless resets (RFC 9000, section 10.3). The key is derived from the server's identity, so it stays
//! the same across restarts. When a restarted server receives a packet of a connection from before the restart, it
//! responds with a reset that the client can verify. The client then reconnects immediately instead of waiting for the
//! idle timeout. The MAC is a keyed BLAKE3 hash.
//!
//! Stateless resets also require connection IDs to be plain random numbers. By default, quinn signs the IDs with a key
//! that changes at each start. With that default, a restarted server would ignore packets that carry the old IDs
//! instead of responding with a reset.

use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::{CryptoError, HmacKey};
use quinn::{ConnectionId, ConnectionIdGenerator};

struct ResetKey([u8; 32]);

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        signature_out.copy_from_slice(blake3::keyed_hash(&self.0, data).as_bytes());
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        // `blake3::Hash` compares in constant time.
        let signature: [u8; blake3::OUT_LEN] = signature.try_into().map_err(|_| CryptoError)?;
        if blake3::keyed_hash(&self.0, data) == signature { Ok(()) } else { Err(CryptoError) }
    }
}

/// Creates a reset key from `secret`. A server passes a secret that stays the same across restarts.
pub(super) fn reset_key(secret: [u8; 32]) -> Arc<dyn HmacKey> {
    Arc::new(ResetKey(secret))
}

/// The size of a connection ID in bytes, which is large enough to avoid collisions among a server's connections.
const CONNECTION_ID_BYTES: usize = 8;

/// Generates random connection IDs.
pub(super) struct RandomConnectionIds;

impl ConnectionIdGenerator for RandomConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        ConnectionId::new(&rand::random::<[u8; CONNECTION_ID_BYTES]>())
    }

    fn cid_len(&self) -> usize {
        CONNECTION_ID_BYTES
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
