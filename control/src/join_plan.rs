//! Decides which programs `cairnctl join` sets up, and how they fit in with the files that this machine has already.

use std::net::IpAddr;
use std::path::Path;

use cairn_common::identity::{AuthorityPin, JoinToken, ShownCertificate};
use cairn_common::protocol::Role;
use cairn_common::{config, durable_file};

use crate::error::ControlError;
use crate::identity_files::joining_files;
use crate::machine::{Machine, OwnProgram};

/// Returns the programs for the roles that a token yields. It leaves out those that this machine has in the cluster
/// already, unless none would remain.
pub(crate) fn programs(
    machine: &Machine,
    token: &JoinToken,
    roles: &[Role],
    address: IpAddr,
) -> Result<Vec<OwnProgram>, ControlError> {
    let is_member = |role: &Role| {
        let certificate = machine.name(*role).map(|name| ShownCertificate::read(&machine.file(&name, "pem")));
        matches!(certificate, Ok(Ok(certificate)) if certificate.cluster == token.cluster)
    };
    let missing: Vec<Role> = roles.iter().copied().filter(|role| !is_member(role)).collect();
    let roles = if missing.is_empty() { roles } else { &missing };
    roles.iter().map(|role| program(machine, token, *role, address)).collect()
}

fn program(machine: &Machine, token: &JoinToken, role: Role, address: IpAddr) -> Result<OwnProgram, ControlError> {
    let name = machine.name(role)?;
    let file = machine.file(&name, "toml");
    if file.exists() {
        let config = config::load(&file)?;
        if config.name != name || has_authority(&config.identity.ca, token)? != Some(true) {
            let reason = format!(
                "it does not configure {name} for the token's cluster, or {} is missing or outdated. To add another \
                 cluster, give --name. To replace this configuration, move it away",
                config.identity.ca.display()
            );
            return Err(ControlError::unusable(file, reason));
        }
        if role == Role::Metadata {
            config.data().and(config.listen())?;
        }
        return Ok(OwnProgram { role, config, is_kept: true });
    }
    let mut program = machine.configure(role, address, &token.metadata)?;
    let suffix = suffix(machine.folder(), token)?;
    program.config.identity.ca = format!("ca{suffix}.pem").into();
    program.config.joining = (role == Role::Metadata).then(|| joining_files(&suffix));
    Ok(program)
}

/// Returns what is appended to the names of the authorities' files. The first cluster of a machine has `ca.pem`, and each
/// further one has files with its identifier.
fn suffix(directory: &Path, token: &JoinToken) -> Result<String, ControlError> {
    let file = |suffix: &str| directory.join(format!("ca{suffix}.pem"));
    let own = format!("-{}", token.cluster);
    match (has_authority(&file(""), token)?, has_authority(&file(&own), token)?) {
        (_, Some(true)) | (Some(false), None) => Ok(own),
        (None | Some(true), _) => Ok(String::new()),
        (Some(false), Some(false)) => Err(ControlError::unusable(
            file(&own),
            "it does not contain the token's authority: update it from a server of that cluster, or give --config-dir",
        )),
    }
}

/// Returns whether a file contains the authority of the token, or `None` if it does not exist. The cluster's identifier
/// would not do, because another cluster can claim any.
fn has_authority(file: &Path, token: &JoinToken) -> Result<Option<bool>, ControlError> {
    match durable_file::read(file) {
        Err(error) if error.is_not_found() => Ok(None),
        pem => Ok(Some(AuthorityPin::all_in(&pem?).contains(&token.authority))),
    }
}

#[cfg(test)]
mod tests {
    use cairn_common::identity::ClusterAuthority;

    use super::*;
    use crate::identity_files::write_config;
    use crate::machine::tests::machine;
    use crate::token_source::tests::token;

    #[test]
    fn only_the_authority_shows_that_files_belong_to_the_cluster_of_a_token() {
        let directory = tempfile::tempdir().unwrap();
        let machine = machine(&["--name=a", "--config-dir", directory.path().to_str().unwrap()]);
        let base = token();
        // All three claim the same identifier.
        let [first, second, third] = [(); 3].map(|()| {
            let pem = ClusterAuthority::generate(base.cluster).unwrap().certificate_pem().to_owned();
            (JoinToken { authority: AuthorityPin::all_in(pem.as_bytes())[0], ..base.clone() }, pem)
        });
        let plan = |(token, _): &(JoinToken, String)| program(&machine, token, Role::Metadata, [127, 0, 0, 1].into());
        let own = plan(&first).unwrap().config;
        std::fs::write(directory.path().join(&own.identity.ca), &first.1).unwrap();
        assert_eq!((plan(&first).unwrap().config, &*own.identity.ca), (own.clone(), Path::new("ca.pem")));

        let other = plan(&second).unwrap().config;
        assert_ne!(other.identity.ca, own.identity.ca);
        assert_ne!(other.joining.unwrap().key, own.joining.clone().unwrap().key);
        std::fs::write(directory.path().join(&other.identity.ca), &second.1).unwrap();
        assert!(matches!(plan(&third), Err(ControlError::Unusable { .. })));

        write_config(directory.path(), &own).unwrap();
        assert!(plan(&first).unwrap().is_kept);
        assert!(matches!(plan(&second), Err(ControlError::Unusable { .. })));
    }
}
