//! The two messages. Each is sent as a length byte, its encoding, and zeros up to a fixed size. An answer that names a
//! record comes with its file.

use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
    recvmsg, sendmsg,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::block::BlockId;
use crate::codec;
use crate::ids::DiskId;

/// The size of every message on the socket.
const MESSAGE_BYTES: usize = 128;

/// A replica of a block: its disk, and the server that has it.
pub type Replica = (DiskId, SocketAddr);

/// Asks for a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Wanted {
    pub disk: DiskId,
    pub block: BlockId,
}

/// Where a block is in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Number of the file on its disk.
    pub segment: u64,
    /// Where the chaining values of the block's groups begin; there are none of a block of one group.
    pub groups_at: u64,
    /// Where its bytes begin.
    pub bytes_at: u64,
    /// How many they are.
    pub bytes: u32,
}

/// Sends a message, with a file or without.
pub(super) fn send(socket: BorrowedFd<'_>, message: &impl Serialize, file: Option<BorrowedFd<'_>>) -> io::Result<()> {
    let encoded = codec::encode(message).map_err(io::Error::other)?;
    let mut bytes = [0; MESSAGE_BYTES];
    bytes[0] = encoded.len() as u8;
    bytes.get_mut(1..=encoded.len()).ok_or(io::ErrorKind::InvalidInput)?.copy_from_slice(&encoded);
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    let files = file.as_slice();
    if !files.is_empty() {
        ancillary.push(SendAncillaryMessage::ScmRights(files));
    }
    let sent = sendmsg(socket, &[IoSlice::new(&bytes)], &mut ancillary, SendFlags::NOSIGNAL)?;
    if sent == MESSAGE_BYTES { Ok(()) } else { Err(io::ErrorKind::WriteZero.into()) }
}

/// Waits for a message; None when the other end has closed.
pub(super) fn receive<T: DeserializeOwned>(socket: impl AsFd) -> io::Result<Option<(T, Option<OwnedFd>)>> {
    let (mut bytes, mut space) = ([0; MESSAGE_BYTES], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::CMSG_CLOEXEC | RecvFlags::WAITALL;
    let received = recvmsg(socket, &mut [IoSliceMut::new(&mut bytes)], &mut ancillary, flags)?;
    let files = ancillary.drain().filter_map(|message| match message {
        RecvAncillaryMessage::ScmRights(files) => Some(files),
        _ => None,
    });
    let file = files.flatten().next();
    if received.bytes == 0 {
        return Ok(None);
    }
    let encoded = bytes.get(1..=usize::from(bytes[0])).filter(|_| received.bytes == MESSAGE_BYTES);
    let message = codec::decode(encoded.ok_or(io::ErrorKind::InvalidData)?).map_err(io::Error::other)?;
    Ok(Some((message, file)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::block::BlockHash;
    use crate::ids::PoolId;

    /// Mounts of one release talk to chunk servers of another.
    #[test]
    fn golden_bytes() {
        let block = BlockId { pool: PoolId(1), hash: BlockHash([0xab; 32]) };
        let wanted = codec::encode(&Wanted { disk: DiskId(7), block }).unwrap();
        assert_eq!(wanted, [&[7, 1][..], &[0xab; 32]].concat());
        let record = Record { segment: 2, groups_at: 192, bytes_at: 300, bytes: 70_000 };
        let found = codec::encode(&Some(record)).unwrap();
        assert_eq!(found, [1, 2, 192, 251, 44, 1, 252, 112, 17, 1, 0]);
        assert_eq!(codec::encode(&None::<Record>).unwrap(), [0]);
    }
}
