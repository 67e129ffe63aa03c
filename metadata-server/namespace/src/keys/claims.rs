//! The keys of the table `Claim`, whose first field tells the kinds of record apart.

use cairn_proto::ids::{CommitSequence, InodeId, SessionId};

use super::{CLUSTER_WIDE, Table, key, prefix_range};

/// The kinds of record in the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum ClaimKind {
    /// `{session}` → the lapse of a session that has claims.
    Lapse = 1,
    /// `{session}{inode}` → claim.
    Claim = 2,
    /// `{inode}` → the sessions that have a claim on the inode.
    Claimants = 3,
    /// `{session}{commit sequence u64}`: the commands of the session since its lapse began.
    OwnCommand = 4,
    /// `{session}` → a session that has expired and can be resumed.
    Expired = 5,
    /// `{session}{inode}` → the former names of a file that the session has locked.
    FormerNames = 16,
    /// `{hash of a name u64}{session}{inode}`: an index of the former names whose locks nobody has used.
    FormerOwner = 17,
}

fn claim_key(kind: ClaimKind, fields: &[u64]) -> Vec<u8> {
    let mut bytes = key(Table::Claim, CLUSTER_WIDE, &[&[kind as u8]]);
    bytes.extend(fields.iter().flat_map(|field| field.to_be_bytes()));
    bytes
}

/// Returns the key range of all records of one kind.
pub(crate) fn claim_records(kind: ClaimKind) -> (Vec<u8>, Vec<u8>) {
    prefix_range(claim_key(kind, &[]))
}

pub(crate) fn lapse(session: SessionId) -> Vec<u8> {
    claim_key(ClaimKind::Lapse, &[session.0])
}

pub(crate) fn claim(session: SessionId, inode: InodeId) -> Vec<u8> {
    claim_key(ClaimKind::Claim, &[session.0, inode.0])
}

/// Returns the key range of a session's claims.
pub(crate) fn claims(session: SessionId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(claim_key(ClaimKind::Claim, &[session.0]))
}

pub(crate) fn claimants(inode: InodeId) -> Vec<u8> {
    claim_key(ClaimKind::Claimants, &[inode.0])
}

pub(crate) fn own_command(session: SessionId, sequence: CommitSequence) -> Vec<u8> {
    claim_key(ClaimKind::OwnCommand, &[session.0, sequence.0])
}

/// Returns the key range of a session's commands since its lapse began.
pub(crate) fn own_commands(session: SessionId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(claim_key(ClaimKind::OwnCommand, &[session.0]))
}

pub(crate) fn expired_session(session: SessionId) -> Vec<u8> {
    claim_key(ClaimKind::Expired, &[session.0])
}

pub(crate) fn former_names(session: SessionId, inode: InodeId) -> Vec<u8> {
    claim_key(ClaimKind::FormerNames, &[session.0, inode.0])
}

/// Returns the key range of the former names of a session's files.
pub(crate) fn all_former_names(session: SessionId) -> (Vec<u8>, Vec<u8>) {
    prefix_range(claim_key(ClaimKind::FormerNames, &[session.0]))
}

pub(crate) fn former_owner(name: &[u8], session: SessionId, inode: InodeId) -> Vec<u8> {
    claim_key(ClaimKind::FormerOwner, &[hash_of_name(name), session.0, inode.0])
}

/// Returns the key range of the files that may have had a name.
pub(crate) fn former_owners(name: &[u8]) -> (Vec<u8>, Vec<u8>) {
    prefix_range(claim_key(ClaimKind::FormerOwner, &[hash_of_name(name)]))
}

/// Returns the start of a name's BLAKE3 hash.
fn hash_of_name(name: &[u8]) -> u64 {
    let hash = blake3::hash(name);
    u64::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
}
