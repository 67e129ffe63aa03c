//! Writes the initial member list that `cairn-meta format` reads. The file consists of `[[member]]` tables with a node
//! ID, an incarnation, a name and an address. `cairnctl` never reads the file.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use cairn_proto::ids::ClusterId;
use cairn_proto::protocol::admin::MetadataMember;
use cairn_runtime::durable_file;
use serde::Serialize;

use crate::error::ControlError;
use crate::system::programs::program;

#[derive(Serialize)]
struct Members {
    member: Vec<Member>,
}

#[derive(Serialize)]
struct Member {
    node: u64,
    /// The incarnation of the member's data directory, as a UUID.
    incarnation: String,
    name: String,
    address: SocketAddr,
}

/// Returns the text of the file. The list is empty for a server that will be added to an existing group.
pub(crate) fn text(members: impl IntoIterator<Item = MetadataMember>) -> Result<String, ControlError> {
    let member = members.into_iter().map(|MetadataMember { node, incarnation, name, address }| Member {
        node: node.0,
        incarnation: incarnation.to_string(),
        name,
        address,
    });
    toml::to_string(&Members { member: member.collect() })
        .map_err(|error| ControlError::failed("the member list", error))
}

/// Writes the file.
pub(crate) fn write(path: &Path, members: impl IntoIterator<Item = MetadataMember>) -> Result<(), ControlError> {
    Ok(durable_file::write(path, text(members)?.as_bytes())?)
}

/// Returns the command that formats the data directory of a member. `list` is the path of the member list.
pub(crate) fn format_command(
    config: &Path,
    list: &Path,
    member: &MetadataMember,
    cluster: ClusterId,
) -> Result<Command, ControlError> {
    let mut command = Command::new(program("cairn-meta")?);
    command.arg("format").arg("--config").arg(config).arg("--members").arg(list);
    command.args(["--node-id", &member.node.to_string(), "--incarnation", &member.incarnation.to_string()]);
    command.args(["--cluster", &cluster.to_string()]);
    Ok(command)
}
