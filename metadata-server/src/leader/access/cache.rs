//! The leader's caches for authorization: the grant of each client certificate, the certificate that owns each session,
//! and the inodes that are inside granted directories. Every request needs this information.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use cairn_proto::ids::SessionId;
use cairn_proto::protocol::ServiceError;
use cairn_proto::protocol::access::Grant;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard};

use super::locations::Locations;
use crate::errors::forbidden;
use crate::leader::context::{Context, broken};
use crate::namespace::access;

/// The maximum number of cached certificates, and of cached sessions. A full cache is cleared.
const MAX_CACHED_ENTRIES: usize = 100_000;

/// The authorization caches.
#[derive(Default)]
pub(crate) struct Access {
    grants: RwLock<HashMap<String, Option<Grant>>>,
    owners: RwLock<HashMap<SessionId, String>>,
    addresses: Mutex<HashMap<SessionId, SocketAddr>>,
    /// A lock for each certificate, which a change of its grant holds exclusively.
    pauses: Mutex<HashMap<String, Arc<tokio::sync::RwLock<()>>>>,
    pub(crate) locations: Locations,
}

impl Access {
    /// Returns the grant of a client's certificate.
    pub(crate) fn grant_of(&self, context: &Context, certificate: &str) -> Result<Grant, ServiceError> {
        let known = self.grants.read().get(certificate).copied();
        let grant = match known {
            Some(grant) => grant,
            None => {
                // The lock is held while the grant is read from the state. Otherwise a concurrent change of the grant
                // could clear the cache after the read. This call would then insert the outdated grant.
                let mut grants = self.grants.write();
                let grant = access::grant_of(&*context.group.view(), certificate).map_err(broken)?;
                if grants.len() >= MAX_CACHED_ENTRIES {
                    grants.clear();
                }
                grants.insert(certificate.to_owned(), grant);
                grant
            }
        };
        grant.ok_or_else(|| {
            forbidden(format!(
                "the certificate {certificate} has no grant, so it authorizes no access; add one with `cairnctl \
                 grant add`"
            ))
        })
    }

    /// Rejects a request if its session was opened with another certificate, or has not been opened yet.
    pub(crate) async fn check_owner(
        &self,
        context: &Context,
        session: SessionId,
        certificate: &str,
    ) -> Result<(), ServiceError> {
        let mut is_owner = self.is_owner(context, session, certificate)?;
        if is_owner.is_none() {
            if session > access::last_session(&*context.fresh_view().await?).map_err(broken)? {
                return Err(ServiceError::SessionEnded { session });
            }
            is_owner = self.is_owner(context, session, certificate)?;
        }
        // A request for a session that has ended is allowed here, because the request's handler detects that the
        // session no longer exists.
        match is_owner.unwrap_or(true) {
            true => Ok(()),
            false => Err(forbidden(format!("session {session} does not belong to the certificate {certificate}"))),
        }
    }

    /// Returns whether a certificate may use a session, or None if the session does not exist.
    pub(crate) fn is_owner(
        &self,
        context: &Context,
        session: SessionId,
        certificate: &str,
    ) -> Result<Option<bool>, ServiceError> {
        if let Some(owner) = self.owners.read().get(&session) {
            return Ok(Some(owner == certificate));
        }
        // An expired session still has its owner, who may resume it.
        let Some(owner) = access::session_owner(&*context.group.view(), session).map_err(broken)? else {
            return Ok(None);
        };
        let is_allowed = owner == certificate;
        let mut owners = self.owners.write();
        if owners.len() >= MAX_CACHED_ENTRIES {
            owners.clear();
        }
        owners.insert(session, owner);
        Ok(Some(is_allowed))
    }

    /// Returns the permit that a request holds while it may open a session or take exclusive leases, or None if the
    /// certificate's grant is being changed.
    pub(crate) fn permit(&self, certificate: &str) -> Option<OwnedRwLockReadGuard<()>> {
        self.pause_lock(certificate).try_read_owned().ok()
    }

    /// Waits until no request of a certificate has a permit. None gets one until the result is dropped.
    pub(crate) async fn pause(&self, certificate: &str) -> OwnedRwLockWriteGuard<()> {
        self.pause_lock(certificate).write_owned().await
    }

    fn pause_lock(&self, certificate: &str) -> Arc<tokio::sync::RwLock<()>> {
        self.pauses.lock().entry(certificate.to_owned()).or_default().clone()
    }

    /// Records the address from which a client has renewed its session.
    pub(crate) fn record_address(&self, session: SessionId, from: Option<SocketAddr>) {
        if let Some(from) = from {
            self.addresses.lock().insert(session, from);
        }
    }

    /// Returns the last known address of a session's client.
    pub(crate) fn address(&self, session: SessionId) -> Option<SocketAddr> {
        self.addresses.lock().get(&session).copied()
    }

    /// Removes the entries of sessions that have ended.
    pub(crate) fn retain(&self, is_open: impl Fn(SessionId) -> bool) {
        self.owners.write().retain(|session, _| is_open(*session));
        self.addresses.lock().retain(|session, _| is_open(*session));
        self.pauses.lock().retain(|_, lock| Arc::strong_count(lock) > 1);
    }

    /// Clears the cache of grants. Must be called after a grant has changed.
    pub(crate) fn forget_grants(&self) {
        self.grants.write().clear();
    }
}
