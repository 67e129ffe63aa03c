//! Translates inode numbers for a client whose root is a subdirectory of the file system. Such a client sees that
//! subdirectory as inode 1. The translation happens when messages are encoded and decoded, so no other code needs to
//! know about it. If the client's grant confines the client to the subdirectory, the servers do the translation, and
//! the client cannot refer to the real root. If the client chose the subdirectory itself, the client does the
//! translation.

use std::cell::Cell;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::ids::InodeId;

/// How inode numbers are translated between messages and the process that encodes or decodes them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Exchange {
    Nothing,
    /// Messages call this directory inode 1, while the process uses the directory's real number.
    Granted(u64),
    /// The process swaps inode 1 with the given number. Inside the process, inode 1 refers to the given directory, and
    /// the directory's number refers to the real root.
    Chosen(u64),
}

thread_local! {
    static EXCHANGE: Cell<Exchange> = const { Cell::new(Exchange::Nothing) };
}

/// Runs `work` on a server, to encode or decode the messages of one client. The client's grant confines that client to
/// the given directory.
pub fn with_root<T>(folder: InodeId, work: impl FnOnce() -> T) -> T {
    with(if folder == InodeId::ROOT { Exchange::Nothing } else { Exchange::Granted(folder.0) }, work)
}

/// Runs `work` with the given directory as the client's root. `work` encodes or decodes the client's messages.
pub fn with_chosen_root<T>(folder: InodeId, work: impl FnOnce() -> T) -> T {
    with(if folder == InodeId::ROOT { Exchange::Nothing } else { Exchange::Chosen(folder.0) }, work)
}

fn with<T>(exchange: Exchange, work: impl FnOnce() -> T) -> T {
    let _restore = std::mem::DropGuard::new(EXCHANGE.replace(exchange), |previous| EXCHANGE.set(previous));
    work()
}

fn swapped(number: u64, folder: u64) -> u64 {
    match number {
        _ if number == folder => InodeId::ROOT.0,
        _ if number == InodeId::ROOT.0 => folder,
        _ => number,
    }
}

/// An inode number as it appears in messages.
#[derive(Serialize, Deserialize)]
#[serde(rename = "InodeId")]
struct WireInodeId(u64);

impl Serialize for InodeId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let carried = match EXCHANGE.get() {
            Exchange::Granted(folder) if self.0 == folder => Self::ROOT.0,
            Exchange::Chosen(folder) => swapped(self.0, folder),
            Exchange::Granted(_) | Exchange::Nothing => self.0,
        };
        WireInodeId(carried).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for InodeId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let WireInodeId(number) = WireInodeId::deserialize(deserializer)?;
        Ok(Self(match EXCHANGE.get() {
            Exchange::Granted(folder) if number == Self::ROOT.0 => folder,
            Exchange::Chosen(folder) => swapped(number, folder),
            Exchange::Granted(_) | Exchange::Nothing => number,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn a_granted_folder_is_called_the_root() {
        let (folder, file) = (InodeId(77), InodeId(78));
        let sent = codec::encode(&vec![InodeId::ROOT, file]).unwrap();
        let read = || codec::decode::<Vec<InodeId>>(&sent).unwrap();
        assert_eq!(with_root(folder, read), [folder, file]);
        assert_eq!(with_root(InodeId::ROOT, read), [InodeId::ROOT, file]);
        assert_eq!(with_root(folder, || codec::encode(&vec![folder, file]).unwrap()), sent);
        assert_eq!(read(), [InodeId::ROOT, file], "nothing is left of it");
    }

    #[test]
    fn a_chosen_folder_changes_places_with_the_root() {
        let (folder, file) = (InodeId(77), InodeId(78));
        let own = vec![InodeId::ROOT, folder, file];
        let sent = with_chosen_root(folder, || codec::encode(&own)).unwrap();
        assert_eq!(codec::decode::<Vec<InodeId>>(&sent).unwrap(), [folder, InodeId::ROOT, file]);
        assert_eq!(with_chosen_root(folder, || codec::decode::<Vec<InodeId>>(&sent)).unwrap(), own);
    }
}
