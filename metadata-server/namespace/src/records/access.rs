//! The records for revocations, grants and keys, and for the progress of indexing directory entries by inode.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::InodeId;
use cairn_proto::protocol::access::Grant;

use super::Record;
use super::stamps::Stamp;
use super::wire::{Reader, Writer};

/// The revocation of the certificates with one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RevokedCertificates {
    /// Certificates whose validity starts at or before this time are revoked. The time is in seconds since 1970.
    pub(crate) valid_from_s: i64,
    /// The time of the revocation.
    pub(crate) at: Timestamp,
}

/// What a certificate authorizes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Granted {
    /// The grant. `None` authorizes nothing.
    pub(crate) grant: Option<Grant>,
    /// The time at which the grant was set.
    pub(crate) at: Timestamp,
    /// Whether the certificate may set quotas and create snapshots below the granted directory.
    pub(crate) is_manager: bool,
    /// Whether the certificate may read the access keys of S3 clients.
    pub(crate) is_gateway: bool,
    /// When the certificate got its directory and its users, unless that was below feature level 9.
    pub(crate) since: Option<Stamp>,
}

/// A key that the cluster knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordedKey {
    pub(crate) is_revoked: bool,
    /// The time at which the key was recorded.
    pub(crate) since: Timestamp,
}

/// The last directory entry that has been indexed by inode. Entries are indexed in order of directory and cookie.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Indexed {
    pub(crate) parent: InodeId,
    pub(crate) cookie: u64,
}

impl Record for RevokedCertificates {
    const NAME: &'static str = "revoked certificates";

    /// `{valid from i64}{at}`
    fn write(&self, out: &mut Writer) {
        out.u64(self.valid_from_s as u64);
        out.time(self.at);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        match version {
            1 => Some(Self { valid_from_s: input.u64()? as i64, at: input.time()? }),
            _ => None,
        }
    }
}

/// `{folder u64}{read only u8}{first user u32}{last user u32}`
pub(super) fn write_grant(grant: &Grant, out: &mut Writer) {
    out.u64(grant.folder.0);
    out.u8(grant.read_only.into());
    out.u32(grant.users.0);
    out.u32(grant.users.1);
}

pub(super) fn read_grant(input: &mut Reader<'_>) -> Option<Grant> {
    Some(Grant {
        folder: InodeId(input.u64()?),
        read_only: input.u8().filter(|flag| *flag <= 1)? == 1,
        users: (input.u32()?, input.u32()?),
    })
}

impl Record for Granted {
    const NAME: &'static str = "grant";

    /// Version 2 is written for a manager or a gateway. It has the fields of version 1, followed by a byte in which 1
    /// stands for a manager and 2 for a gateway. Version 3 always has that byte, and adds a stamp.
    fn version(&self) -> u8 {
        match self.since {
            Some(_) => 3,
            None if self.is_manager || self.is_gateway => 2,
            None => Self::VERSION,
        }
    }

    /// Writes the time of the grant and then one byte. The byte is 1 if a grant follows, and 0 if the certificate
    /// authorizes nothing.
    fn write(&self, out: &mut Writer) {
        out.time(self.at);
        out.u8(self.grant.is_some().into());
        if let Some(grant) = &self.grant {
            write_grant(grant, out);
        }
        if self.version() >= 2 {
            out.u8(u8::from(self.is_manager) | u8::from(self.is_gateway) << 1);
        }
        self.since.into_iter().for_each(|since| Stamp::write(out, since));
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        let at = if matches!(version, 1..=3) { input.time()? } else { return None };
        let grant = match input.u8()? {
            0 => None,
            1 => Some(read_grant(input)?),
            _ => return None,
        };
        let rights = match version {
            1 => 0,
            2 => input.u8().filter(|rights| (1..=3).contains(rights))?,
            _ => input.u8().filter(|rights| *rights <= 3)?,
        };
        let since = if version == 3 { Some(Stamp::read(input)?) } else { None };
        Some(Self { grant, at, is_manager: rights & 1 != 0, is_gateway: rights & 2 != 0, since })
    }
}

impl Record for RecordedKey {
    const NAME: &'static str = "recorded key";

    /// `{revoked u8}{since}`
    fn write(&self, out: &mut Writer) {
        out.u8(self.is_revoked.into());
        out.time(self.since);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        match version {
            1 => Some(Self { is_revoked: input.u8().filter(|flag| *flag <= 1)? == 1, since: input.time()? }),
            _ => None,
        }
    }
}

impl Record for Indexed {
    const NAME: &'static str = "recorded names";

    /// `{parent u64}{cookie u64}`
    fn write(&self, out: &mut Writer) {
        out.u64(self.parent.0);
        out.u64(self.cookie);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        match version {
            1 => Some(Self { parent: InodeId(input.u64()?), cookie: input.u64()? }),
            _ => None,
        }
    }
}
