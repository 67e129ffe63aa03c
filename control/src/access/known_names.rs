//! The certificate names that a cluster knows. Before a command restricts a certificate, it checks that the given name
//! is known. Without the check, restricting a mistyped name would succeed but have no effect.

use std::collections::BTreeSet;
use std::path::Path;

use cairn_net::identity::read_certificate;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::access_list::AccessEntry;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::typed;
use clap::Args;

use crate::admin::{AdminClient, BUSY_TIMEOUT};
use crate::error::ControlError;
use crate::files::locations::AUTHORITY;

/// A known name is suggested if it differs from the given name in at most this many characters.
const MAX_TYPOS: usize = 2;
/// The maximum number of names to suggest.
const MAX_SUGGESTIONS: usize = 5;

/// The cluster's access list, and all names that are on the list or in use.
pub(crate) struct Known {
    pub(crate) entries: Vec<AccessEntry>,
    pub(crate) names: BTreeSet<(Role, String)>,
}

impl Known {
    /// Fetches the access list from the leader.
    pub(crate) async fn fetch(client: &AdminClient) -> Result<Self, ControlError> {
        let what = "list the certificates";
        let (mut entries, mut names, mut version) = (Vec::new(), BTreeSet::new(), None);
        let (leader, _) = client.status(BUSY_TIMEOUT).await?;
        loop {
            let message = typed!(AdminRequest::Identities { from: entries.len() as u64 });
            let reply = client.request_at(leader, what, &message).await?;
            if *version.get_or_insert(reply.page.version) != reply.page.version {
                (entries, version) = (Vec::new(), None);
                continue;
            }
            entries.extend(reply.page.entries);
            names.extend(reply.other_names);
            if !reply.page.more {
                names
                    .extend(entries.iter().filter_map(AccessEntry::holder).map(|(role, name)| (role, name.to_owned())));
                return Ok(Self { entries, names });
            }
        }
    }
}

/// The option that permits a name that the cluster has never seen.
#[derive(Args)]
pub(crate) struct NameCheck {
    /// Accept a certificate name that the cluster does not know. Use this option for a certificate that was issued with
    /// `cairnctl cluster issue` and has not been used yet.
    #[arg(long)]
    unused: bool,
}

impl NameCheck {
    /// Checks that a certificate with this role and name exists, either in the cluster's records or on this machine.
    /// The local search covers the directory of the administrator's own certificate and its `authority` subdirectory.
    pub(crate) async fn check(&self, client: &AdminClient, role: Role, name: &str) -> Result<(), ControlError> {
        if self.unused || client.certificate_directory().is_some_and(|directory| is_issued_in(directory, role, name)) {
            return Ok(());
        }
        let Known { names, .. } = Known::fetch(client).await?;
        if names.contains(&(role, name.to_owned())) {
            return Ok(());
        }
        Err(ControlError::UnknownCertificate {
            role: role.as_str(),
            name: name.to_owned(),
            hint: hint(&names, role, name),
        })
    }
}

fn is_issued_in(directory: &Path, role: Role, name: &str) -> bool {
    [directory, &directory.join(AUTHORITY)].iter().any(|directory| {
        let issued = read_certificate(&directory.join(format!("{name}.pem")));
        issued.is_ok_and(|issued| (issued.key.role, &*issued.key.name) == (role, name))
    })
}

/// Suggests the names that were probably meant.
fn hint(names: &BTreeSet<(Role, String)>, role: Role, name: &str) -> String {
    let name = name.to_ascii_lowercase();
    let mut similar: Vec<(usize, String)> = Vec::new();
    for (known_role, known) in names {
        let lower = known.to_ascii_lowercase();
        // `cairnctl join` appends the role to the name of the machine.
        let machine = lower.rsplit_once('-').map_or(&*lower, |(machine, _)| machine);
        let typos = strsim::damerau_levenshtein(&name, &lower).min(strsim::damerau_levenshtein(&name, machine));
        if *known_role == role && typos <= MAX_TYPOS {
            similar.push((typos, known.clone()));
        } else if lower == name {
            similar.push((0, format!("{known} with the role {}", known_role.as_str())));
        }
    }
    let fewest = similar.iter().map(|(typos, _)| *typos).min();
    let closest = similar.into_iter().filter(|(typos, _)| Some(*typos) == fewest).map(|(_, name)| name);
    match closest.take(MAX_SUGGESTIONS).collect::<Vec<_>>().join(" or ") {
        none if none.is_empty() => String::new(),
        names => format!(" Did you mean {names}?"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mounts(names: impl IntoIterator<Item = impl Into<String>>) -> BTreeSet<(Role, String)> {
        names.into_iter().map(|name| (Role::Mount, name.into())).collect()
    }

    #[test]
    fn the_closest_names_are_suggested() {
        let names = mounts(["laptop-mount", "laptop2-mount", "build"]);
        assert_eq!(hint(&names, Role::Mount, "laptop"), " Did you mean laptop-mount?");
        assert_eq!(hint(&names, Role::Mount, "Latpop-mount"), " Did you mean laptop-mount?");
        assert_eq!(hint(&names, Role::Admin, "build"), " Did you mean build with the role mount?");
        assert_eq!(hint(&names, Role::Mount, "buildxx"), " Did you mean build?");
        assert_eq!(hint(&names, Role::Mount, "buildxxx"), "");
    }

    #[test]
    fn a_suggestion_has_a_limited_length() {
        for count in [MAX_SUGGESTIONS, MAX_SUGGESTIONS + 1] {
            let names = mounts((0..count).map(|number| format!("node{number}")));
            assert_eq!(hint(&names, Role::Mount, "node").matches("node").count(), MAX_SUGGESTIONS);
        }
    }
}
