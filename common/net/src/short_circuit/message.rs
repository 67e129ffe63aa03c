//! The request and the response of short-circuit reads. Each is sent as a length byte, the encoded message, and zero
//! padding up to a fixed size. A response that contains a record also carries the file descriptor of its segment.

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

use cairn_proto::block::BlockId;
use cairn_proto::codec;
use cairn_proto::ids::DiskId;

/// The size of every message on the socket.
const MESSAGE_BYTES: usize = 128;

/// A replica of a block, identified by its disk and the address of its server.
pub type Replica = (DiskId, SocketAddr);

/// A request for a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BlockRequest {
    pub disk: DiskId,
    pub block: BlockId,
}

/// The location of a block in a segment file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The number of the segment file on its disk.
    pub segment: u64,
    /// The file offset of the hashes (chaining values) of the block's verification groups. A block with only one group
    /// has no such hashes.
    pub groups_at: u64,
    /// The file offset of the block's data.
    pub bytes_at: u64,
    /// The plain length of the block's data, in bytes.
    pub bytes: u32,
    /// Whether the data is compressed.
    pub is_compressed: bool,
}

/// Sends a message, optionally with a file descriptor.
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

/// Waits for a message. Returns None if the peer has closed the connection.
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
    use cairn_proto::block::BlockHash;
    use cairn_proto::ids::PoolId;

    /// The encoding may change only with the protocol, because several releases can speak one protocol.
    #[test]
    fn golden_bytes() {
        let block = BlockId { pool: PoolId(1), hash: BlockHash([0xab; 32]) };
        let wanted = codec::encode(&BlockRequest { disk: DiskId(7), block }).unwrap();
        assert_eq!(wanted, [&[7, 1][..], &[0xab; 32]].concat());
        let record = Record { segment: 2, groups_at: 192, bytes_at: 300, bytes: 70_000, is_compressed: true };
        let found = codec::encode(&Some(record)).unwrap();
        assert_eq!(found, [1, 2, 192, 251, 44, 1, 252, 112, 17, 1, 0, 1]);
        assert_eq!(codec::encode(&None::<Record>).unwrap(), [0]);
    }
}
