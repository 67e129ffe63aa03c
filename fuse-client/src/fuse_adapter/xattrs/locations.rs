//! The virtual extended attributes `user.cairn.locations.OFFSET`, which show where a file's data is stored from that
//! offset on. They are in the `user.` namespace because Java can read no other. The kernel therefore also requires
//! permission to read the file. `docs/spark.md` describes the value.

use bytes::Bytes;
use cairn_client::cluster::ClientError;
use cairn_client::filesystem::locations::Location;
use cairn_proto::ids::InodeId;
use cairn_proto::limits::XATTR_VALUE_MAX_BYTES;
use cairn_proto::protocol::FsError;
use fuser::{Errno, ReplyXattr};

use crate::fuse_adapter::FuseAdapter;
use crate::fuse_adapter::dispatch::{Call, Core};
use crate::fuse_adapter::replies::{checked, reply_xattr};

/// The part of the name that precedes the offset.
pub(crate) const PREFIX: &[u8] = b"user.cairn.locations.";

impl FuseAdapter {
    /// Responds with the page that begins at `offset`, which is the end of the attribute's name.
    pub(crate) fn show_locations(&self, call: Call, inode: InodeId, offset: &[u8], size: u32, reply: ReplyXattr) {
        let (tree, request) = (self.snapshots.clone(), call.caller.request);
        let offset = checked!(parse_offset(offset).ok_or(Errno::EINVAL), reply);
        let work = async move |core: Core| {
            let found = async { core.locations.locations(request, tree.locate(inode)?, offset).await };
            match found.await {
                Err(ClientError::Fs(FsError::IsDirectory)) => Err(FsError::NoAttribute.into()),
                found => Ok(value(&found?)),
            }
        };
        self.perform(call.on_runtime(), work, move |result| reply_xattr(reply, size, result));
    }
}

/// Parses a decimal number that is a valid file offset.
pub(crate) fn parse_offset(digits: &[u8]) -> Option<u64> {
    let digits = str::from_utf8(digits).ok().filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()))?;
    digits.parse::<i64>().ok()?.try_into().ok()
}

/// Returns one line for each range, as far as whole lines fit into a value.
fn value(locations: &[Location]) -> Bytes {
    let mut text = String::new();
    for Location { range, servers } in locations {
        let servers: String = servers.iter().map(|server| format!(" {server}")).collect();
        let line = format!("{} {}{servers}\n", range.start, range.end - range.start);
        if text.len() + line.len() > XATTR_VALUE_MAX_BYTES {
            break;
        }
        text.push_str(&line);
    }
    text.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_offset_is_a_decimal_number_up_to_the_largest_file_size() {
        assert_eq!(parse_offset(b"0"), Some(0));
        assert_eq!(parse_offset(b"9223372036854775807"), Some(i64::MAX as u64));
        for bad in ["9223372036854775808", "", "-1", "+1", "0x10", "1 "] {
            assert_eq!(parse_offset(bad.as_bytes()), None, "{bad}");
        }
    }

    #[test]
    fn a_value_ends_with_the_last_line_that_fits() {
        let servers = ["[::1]:7000", "127.0.0.1:7000"].map(|server| server.parse().expect("an address")).to_vec();
        let location = Location { range: 10..110, servers };
        let line = "10 100 [::1]:7000 127.0.0.1:7000\n";
        let most = XATTR_VALUE_MAX_BYTES / line.len();
        for count in [0, most, most + 1] {
            assert!(value(&vec![location.clone(); count]) == line.repeat(count.min(most)), "{count} ranges");
        }
    }
}
