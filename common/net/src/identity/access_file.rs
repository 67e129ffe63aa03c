//! The copy of the access list that each server keeps in its data directory. The copy lets a restarted server continue
//! to reject the same certificates. The copies also tell a restored or recovered group what was withdrawn in the lost
//! period.

use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{AccessList, IdentityError};
use cairn_proto::ids::ClusterId;
use cairn_proto::protocol::access_list::{AccessEntry, RecordPolicy};
use cairn_runtime::durable_file::{self, Access};

/// The name of the file in a server's data directory.
pub const ACCESS_FILE: &str = "access-list.json";

#[derive(Serialize, Deserialize)]
struct Stored {
    cluster: ClusterId,
    #[serde(default)]
    lineage: u64,
    changes: u64,
    policy: RecordPolicy,
    entries: Vec<AccessEntry>,
    /// A digest that detects corruption even if the file is still valid JSON.
    digest: u64,
}

/// Writes the list durably.
pub fn write_access_list(list: &AccessList, cluster: ClusterId, file: &Path) -> Result<(), IdentityError> {
    let (version, policy, entries) = (list.version(), list.policy(), list.entries().to_vec());
    let stored =
        Stored { cluster, lineage: version.lineage, changes: version.changes, policy, entries, digest: version.digest };
    let json = serde_json::to_vec(&stored).map_err(|error| unusable(file, error.to_string()))?;
    durable_file::write_with(file, &json, Access::Owner).map_err(|error| unusable(file, error.to_string()))
}

/// Reads a list from a file, and checks that it is intact and belongs to `cluster`.
pub fn read_access_list(cluster: ClusterId, file: &Path) -> Result<AccessList, IdentityError> {
    let json = durable_file::read(file).map_err(|error| unusable(file, error.to_string()))?;
    let stored: Stored = serde_json::from_slice(&json).map_err(|error| unusable(file, error.to_string()))?;
    if stored.cluster != cluster {
        return Err(unusable(file, format!("it belongs to cluster {}, not to {cluster}", stored.cluster)));
    }
    let list = AccessList::new(stored.changes, stored.policy, stored.entries).with_lineage(stored.lineage);
    match list.version().digest == stored.digest {
        true => Ok(list),
        false => Err(unusable(file, "its checksum is wrong".to_owned())),
    }
}

fn unusable(file: &Path, reason: String) -> IdentityError {
    IdentityError::AccessFile { path: file.to_owned(), reason }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_proto::clock::Timestamp;
    use cairn_proto::ids::KeyId;
    use cairn_proto::protocol::Role;
    use cairn_proto::protocol::access::Grant;
    use cairn_proto::protocol::access_list::{KeyRecord, NamedKey};

    #[test]
    fn a_list_is_read_back_unless_it_is_damaged_or_of_another_cluster() {
        let directory = tempfile::tempdir().unwrap();
        let (cluster, file) = (ClusterId::random(), directory.path().join(ACCESS_FILE));
        let key = NamedKey { role: Role::Mount, name: "laptop".into(), key: KeyId(u128::MAX) };
        let record = KeyRecord { key, is_revoked: true, since: Timestamp::default() };
        let entries = vec![AccessEntry::Key(record), AccessEntry::Grant("laptop".into(), Some(Grant::ALL))];
        let list = AccessList::new(3, RecordPolicy::Required, entries).with_lineage(2);
        write_access_list(&list, cluster, &file).unwrap();
        let read = read_access_list(cluster, &file).unwrap();
        assert_eq!((read.version(), read.entries()), (list.version(), list.entries()));

        let error = |cluster| read_access_list(cluster, &file).unwrap_err().to_string();
        assert!(error(ClusterId::random()).contains("belongs to cluster"));
        let json = std::fs::read_to_string(&file).unwrap();
        std::fs::write(&file, json.replace("true", "false")).unwrap();
        assert!(error(cluster).contains("checksum"));
        std::fs::write(&file, &json[..json.len() / 2]).unwrap();
        assert!(error(cluster).contains(ACCESS_FILE));
    }
}
