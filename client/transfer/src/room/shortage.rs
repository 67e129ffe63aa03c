//! Explains which quota is too low, and how to raise it.

use cairn_client::api::Client;
use cairn_proto::ids::InodeId;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::metadata::Query;
use cairn_proto::tunables::tunables;
use cairn_proto::typed;

use crate::error::{Error, Result};

/// A limit that an operation would exceed.
pub(super) struct Shortage {
    /// The directory of the quota, if it is known.
    pub(super) directory: Option<InodeId>,
    pub(super) is_of_inodes: bool,
    pub(super) limit: u64,
    pub(super) needed: i128,
}

impl Shortage {
    /// `others` is the number of further limits that are too low.
    pub(super) async fn explain(&self, client: &Client, others: usize) -> Error {
        let Self { directory, is_of_inodes, limit, needed } = *self;
        let path = match directory {
            Some(directory) => path_of(client, directory).await.ok().map(|path| quoted(&path)),
            None => None,
        };
        let (unit, shown) = (if is_of_inodes { "inodes" } else { "bytes" }, path.as_deref());
        let mut reason = format!(
            "the quota of {} allows {limit} {unit}, but {needed} are needed, so nothing was changed; raise it with \
             `cairnctl quota set {} --{unit} {needed}`",
            shown.unwrap_or("a directory above the destination"),
            shown.unwrap_or("DIRECTORY"),
        );
        if path.is_none() {
            reason += " (`cairnctl quota list` shows the directory)";
        } else if client.is_in_subdirectory() {
            reason += " (put the client's granted directory before the path)";
        }
        match others {
            0 => {}
            1 => reason += "; one more limit is too low",
            _ => reason += &format!("; {others} more limits are too low"),
        }
        Error::NoRoom { reason }
    }
}

/// Returns the path of a live directory. This lists its ancestors, so it is suitable only for an error message.
async fn path_of(client: &Client, mut directory: InodeId) -> Result<String> {
    let mut names = Vec::new();
    while directory != InodeId::ROOT {
        let (inode, mut after) = (client.query(None, typed!(Query::Parent { inode: directory })).await?.inode, 0);
        loop {
            let limit = tunables().server_page_entries;
            let list = typed!(Query::ReadDirectory { inode, after, up_to: u64::MAX, limit, attributes: false });
            let (entries, ..) = client.query(None, list).await?;
            if let Some(entry) = entries.iter().find(|entry| entry.inode == directory) {
                names.push(String::from_utf8_lossy(entry.name.as_bytes()).into_owned());
                break;
            }
            after = entries.last().ok_or_else(|| Error::unexpected("a listing"))?.cookie;
        }
        directory = inode;
    }
    names.reverse();
    Ok(format!("/{}", names.join("/")))
}

/// Quotes a path for a shell. Users choose the names in it, and an administrator may paste the command.
fn quoted(path: &str) -> String {
    if path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+@:,".contains(c)) {
        return path.to_owned();
    }
    format!("'{}'", Printable(path).to_string().replace('\'', r"'\''"))
}
