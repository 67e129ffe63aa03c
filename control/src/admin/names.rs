//! Turns the names that `node` commands get, which may be those of machines, into the names of servers.

use cairn_admin::machines::Machines;
use cairn_admin::may_stop::server_names;
use cairn_proto::protocol::admin::ClusterStatus;

use crate::error::ControlError;

/// Returns all servers that the names stand for.
pub(crate) fn servers(status: &ClusterStatus, names: &[String]) -> Result<Vec<String>, ControlError> {
    let unknown = |name: &String| ControlError::NoServer { name: name.clone(), known: server_names(status).join(", ") };
    Machines::of(status).resolve(names).map_err(unknown)
}

/// Replaces each machine with its chunk servers. Any other name stays, so that the leader can say what is wrong with it.
pub(crate) fn chunk_servers(status: &ClusterStatus, names: &[String]) -> Vec<String> {
    let (machines, mut all) = (Machines::of(status), Vec::new());
    for name in names {
        let mut servers = machines.servers(name);
        servers.retain(|name| status.chunk.iter().any(|server| server.name == *name));
        if servers.is_empty() {
            servers.push(name.clone());
        }
        servers.retain(|server| !all.contains(server));
        all.extend(servers);
    }
    all
}

/// Returns the metadata server of a machine if it has exactly one, and otherwise the name itself.
pub(crate) fn metadata_server(status: &ClusterStatus, name: &str) -> String {
    let mut servers = Machines::of(status).servers(name);
    servers.retain(|name| status.metadata.iter().any(|server| server.member.name == *name));
    <[String; 1]>::try_from(servers).map_or_else(|_| name.to_owned(), |[only]| only)
}

/// Returns the servers that `node remove` removes. A removal is final, so a machine stands only for the servers that bear
/// its name. The chunk server comes first, because the leader refuses it unless it is drained.
pub(crate) fn to_remove(status: &ClusterStatus, name: &str) -> Vec<String> {
    let (found, mut own) = (Machines::of(status).servers(name), vec![format!("{name}-chunk"), format!("{name}-meta")]);
    own.retain(|server| found.contains(server));
    if own.is_empty() { vec![name.to_owned()] } else { own }
}
