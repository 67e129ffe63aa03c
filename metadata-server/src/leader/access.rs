//! What the certificates of mounts open, whose sessions are, and which inodes lie in granted folders: every request asks,
//! so a leader remembers it.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;

use cairn_common::ids::{InodeId, SessionId};
use cairn_common::protocol::ServiceError;
use cairn_common::protocol::access::Grant;
use parking_lot::{Mutex, RwLock};

use super::context::{Context, broken};
use crate::namespace::{access, cluster};
use crate::storage::{ReadView, StorageError};

/// Certificates and sessions that are remembered; with more, all are forgotten.
const REMEMBERED: usize = 100_000;
/// The same for inodes in granted folders.
const INODES: usize = 500_000;

/// What is remembered.
#[derive(Default)]
pub(crate) struct Access {
    grants: RwLock<HashMap<String, Option<Grant>>>,
    owners: RwLock<HashMap<SessionId, Option<String>>>,
    heard: Mutex<HashMap<SessionId, SocketAddr>>,
    pub(crate) locations: Locations,
}

/// Finds out whether inodes lie in granted folders, and remembers it for one history of the state.
#[derive(Default)]
pub(crate) struct Locations {
    within: Mutex<Within>,
}

/// Inodes that lie in a granted folder, as long as nothing was moved.
#[derive(Default)]
struct Within {
    moves: u64,
    known: HashSet<(InodeId, InodeId)>,
}

impl Access {
    /// What a mount's certificate opens.
    pub(crate) fn grant_of(&self, context: &Context, certificate: &str) -> Result<Grant, ServiceError> {
        let known = self.grants.read().get(certificate).copied();
        let grant = match known {
            Some(grant) => grant,
            None => {
                // Held while it is read: a change would be forgotten before it is remembered.
                let mut grants = self.grants.write();
                let grant = access::grant_of(&*context.group.view(), certificate).map_err(broken)?;
                if grants.len() >= REMEMBERED {
                    grants.clear();
                }
                grants.insert(certificate.to_owned(), grant);
                grant
            }
        };
        grant.ok_or_else(|| ServiceError::Forbidden {
            reason: format!("the certificate {certificate} opens nothing (`cairnctl grant add` changes that)"),
        })
    }

    /// Refuses the request of a session that another certificate has opened, or may open next.
    pub(crate) async fn check_owner(
        &self,
        context: &Context,
        session: SessionId,
        certificate: &str,
    ) -> Result<(), ServiceError> {
        let mut is_owner = self.is_owner(context, session, certificate)?;
        if is_owner.is_none() {
            if session > access::last_session(&*context.fresh_view().await?).map_err(broken)? {
                return Err(ServiceError::SessionFenced { session });
            }
            is_owner = self.is_owner(context, session, certificate)?;
        }
        // If the session has ended, the request finds that out.
        match is_owner.unwrap_or(true) {
            true => Ok(()),
            false => Err(ServiceError::Forbidden {
                reason: format!("session {session} is not of the certificate {certificate}"),
            }),
        }
    }

    /// Whether a certificate may use a session. None: there is no such session.
    pub(crate) fn is_owner(
        &self,
        context: &Context,
        session: SessionId,
        certificate: &str,
    ) -> Result<Option<bool>, ServiceError> {
        let is_owner = |owner: &Option<String>| owner.as_ref().is_none_or(|owner| owner == certificate);
        if let Some(owner) = self.owners.read().get(&session) {
            return Ok(Some(is_owner(owner)));
        }
        let view = context.group.view();
        if cluster::session(&*view, session).map_err(broken)?.is_none() {
            return Ok(None);
        }
        let owner = access::session_owner(&*view, session).map_err(broken)?;
        let is_allowed = is_owner(&owner);
        let mut owners = self.owners.write();
        if owners.len() >= REMEMBERED {
            owners.clear();
        }
        owners.insert(session, owner);
        Ok(Some(is_allowed))
    }

    /// A mount has renewed its session from there.
    pub(crate) fn heard(&self, session: SessionId, from: Option<SocketAddr>) {
        if let Some(from) = from {
            self.heard.lock().insert(session, from);
        }
    }

    /// Where a mount was heard last.
    pub(crate) fn address(&self, session: SessionId) -> Option<SocketAddr> {
        self.heard.lock().get(&session).copied()
    }

    /// Forgets sessions that have ended.
    pub(crate) fn retain(&self, is_there: impl Fn(SessionId) -> bool) {
        self.owners.write().retain(|session, _| is_there(*session));
        self.heard.lock().retain(|session, _| is_there(*session));
    }

    /// Grants have changed.
    pub(crate) fn forget_grants(&self) {
        self.grants.write().clear();
    }

    /// Whether an inode lies in a folder.
    pub(crate) fn lies_within(
        &self,
        view: &dyn ReadView,
        inode: InodeId,
        folder: InodeId,
    ) -> Result<bool, StorageError> {
        self.locations.lies_within(view, inode, folder)
    }
}

impl Locations {
    /// Whether an inode lies in a folder.
    pub(crate) fn lies_within(
        &self,
        view: &dyn ReadView,
        inode: InodeId,
        folder: InodeId,
    ) -> Result<bool, StorageError> {
        if folder == InodeId::ROOT || inode == folder {
            return Ok(true);
        }
        let moves = access::moves(view)?;
        {
            let mut within = self.within.lock();
            if within.moves != moves {
                *within = Within { moves, known: HashSet::new() };
            }
            if within.known.contains(&(folder, inode)) {
                return Ok(true);
            }
        }
        let is_known = |directory| {
            let within = self.within.lock();
            within.moves == moves && within.known.contains(&(folder, directory))
        };
        let lies = access::lies_within(view, inode, folder, &is_known)?;
        let mut within = self.within.lock();
        if lies && within.moves == moves {
            if within.known.len() >= INODES {
                within.known.clear();
            }
            within.known.insert((folder, inode));
        }
        Ok(lies)
    }
}
