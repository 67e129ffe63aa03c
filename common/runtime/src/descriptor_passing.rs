//! Sends messages with file descriptors to another process over a Unix stream socket. A message consists of its length
//! and an encoded value, and the descriptors travel with the message's first byte.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use cairn_proto::codec;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::net::UnixStream;

/// The maximum number of descriptors in one message, which is the kernel's limit.
pub const MAX_DESCRIPTORS: usize = 253;
/// The maximum size of an encoded value.
const MAX_BYTES: usize = 1 << 20;
const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS));

/// A connection to another process.
#[derive(Debug)]
pub struct Channel(UnixStream);

impl Channel {
    /// Wraps a connected socket.
    pub fn new(stream: UnixStream) -> Self {
        Self(stream)
    }

    /// Sends a value and copies of the descriptors.
    pub async fn send(&mut self, value: &impl Serialize, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let body = codec::encode(value).map_err(io::Error::other)?;
        check_length(body.len())?;
        let message = [&(body.len() as u32).to_le_bytes()[..], &body].concat();
        let sent = self.0.async_io(Interest::WRITABLE, || send_now(self.0.as_fd(), &message, descriptors)).await?;
        self.0.write_all(&message[sent..]).await
    }

    /// Receives a value and its descriptors. Fails with `UnexpectedEof` if the other process has closed the connection.
    /// The channel is unusable if this call is canceled in the middle of a message.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<(T, Vec<OwnedFd>)> {
        let mut length = [0; 4];
        let (read, descriptors) =
            self.0.async_io(Interest::READABLE, || receive_now(self.0.as_fd(), &mut length)).await?;
        self.0.read_exact(&mut length[read..]).await?;
        let length = u32::from_le_bytes(length) as usize;
        check_length(length)?;
        let mut body = vec![0; length];
        self.0.read_exact(&mut body).await?;
        Ok((codec::decode(&body).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?, descriptors))
    }

    /// Waits until the other process closes the connection, and discards everything that it sends.
    pub async fn closed(&mut self) {
        while self.0.read(&mut [0; 64]).await.is_ok_and(|read| read > 0) {}
    }
}

fn check_length(length: usize) -> io::Result<()> {
    if length > MAX_BYTES {
        return Err(io::Error::new(ErrorKind::InvalidData, format!("a message of {length} bytes is too long")));
    }
    Ok(())
}

/// Sends as many bytes as the socket accepts without blocking, and the descriptors. Returns the number of bytes sent.
pub(crate) fn send_now(socket: BorrowedFd<'_>, bytes: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<usize> {
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = SendAncillaryBuffer::new(&mut space);
    let fits = descriptors.len() <= MAX_DESCRIPTORS
        && (descriptors.is_empty() || control.push(SendAncillaryMessage::ScmRights(descriptors)));
    if !fits {
        return Err(io::Error::other(format!("a message cannot have more than {MAX_DESCRIPTORS} descriptors")));
    }
    Ok(sendmsg(socket, &[IoSlice::new(bytes)], &mut control, SendFlags::DONTWAIT | SendFlags::NOSIGNAL)?)
}

/// Receives bytes and descriptors without blocking. Returns the number of bytes, which is 0 at the end of the stream.
pub(crate) fn receive_now(socket: BorrowedFd<'_>, bytes: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let flags = RecvFlags::DONTWAIT | RecvFlags::CMSG_CLOEXEC;
    let received = recvmsg(socket, &mut [IoSliceMut::new(bytes)], &mut control, flags)?;
    let mut descriptors = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(rights) = message {
            descriptors.extend(rights);
        }
    }
    if received.flags.contains(ReturnFlags::CTRUNC) {
        return Err(io::Error::other("cannot receive file descriptors; raise the limit on open files (ulimit -n)"));
    }
    Ok((received.bytes, descriptors))
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::unix::fs::FileExt;

    use super::*;

    fn pair() -> (Channel, Channel) {
        let (one, other) = UnixStream::pair().unwrap();
        (Channel::new(one), Channel::new(other))
    }

    #[tokio::test]
    async fn descriptors_stay_with_their_message() {
        let (mut sender, mut receiver) = pair();
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(b"x", 0).unwrap();
        sender.send(&1_u8, &[]).await.unwrap();
        sender.send(&2_u8, &[file.as_fd(); MAX_DESCRIPTORS]).await.unwrap();
        assert!(sender.send(&3_u8, &[file.as_fd(); MAX_DESCRIPTORS + 1]).await.is_err());
        drop(sender);
        assert!(matches!(receiver.receive::<u8>().await.unwrap(), (1, none) if none.is_empty()));
        let (value, mut descriptors) = receiver.receive::<u8>().await.unwrap();
        assert_eq!((value, descriptors.len()), (2, MAX_DESCRIPTORS));
        assert_eq!(File::from(descriptors.remove(0)).metadata().unwrap().len(), 1);
        assert_eq!(receiver.receive::<u8>().await.unwrap_err().kind(), ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn both_sides_limit_the_length_of_a_message() {
        let (mut sender, mut receiver) = pair();
        // The encoding of this length takes five bytes.
        let longest = "x".repeat(MAX_BYTES - 5);
        let (sent, received) = tokio::join!(sender.send(&longest, &[]), receiver.receive::<String>());
        assert!(sent.is_ok() && received.unwrap().0 == longest);
        assert!(sender.send(&(longest + "x"), &[]).await.is_err());
        sender.0.write_all(&(MAX_BYTES as u32 + 1).to_le_bytes()).await.unwrap();
        assert_eq!(receiver.receive::<String>().await.unwrap_err().kind(), ErrorKind::InvalidData);
    }
}
