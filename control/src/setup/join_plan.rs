//! Decides which programs `cairnctl join` sets up, taking into account the files that already exist on this machine.

use std::net::IpAddr;
use std::path::Path;

use cairn_net::identity::read_certificate;
use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::Role;
use cairn_proto::protocol::join_token::{AuthorityPin, JoinToken};
use cairn_runtime::{config, durable_file};

use super::machine::{Machine, OwnProgram};
use crate::error::ControlError;
use crate::files::identity_files::{identity_config, joining_files};
use crate::system::directories::is_unused;

/// The number of characters of the cluster ID that are used in file names, to keep the files of different clusters
/// apart.
const SHORT_ID: usize = 8;

/// Returns the programs for the roles that a token provides. Programs that have already joined the cluster are omitted.
/// Fails if all of the programs have already joined.
pub(crate) fn programs(
    machine: &Machine,
    token: &JoinToken,
    roles: &[Role],
    address: IpAddr,
) -> Result<Vec<OwnProgram>, ControlError> {
    let all = roles.iter().map(|role| program(machine, token, *role, address)).collect::<Result<Vec<_>, _>>()?;
    let (joined, missing): (Vec<_>, Vec<_>) = all.into_iter().partition(|program| has_joined(program, token));
    if !missing.is_empty() {
        return Ok(missing);
    }
    let advice = joined.iter().map(|program| format!("\n{}", how_to_join_again(program))).collect();
    Err(ControlError::AlreadyJoined { names: names(&joined), advice })
}

/// Returns the names of this machine's programs that have already joined the token's cluster, or `None` if none has.
pub(crate) fn joined_names(machine: &Machine, token: &JoinToken, address: IpAddr) -> Option<String> {
    let machine = &machine.with_gateway(false);
    let all =
        [Role::Metadata, Role::Chunk, Role::Mount, Role::Admin].map(|role| program(machine, token, role, address));
    let gateway = program(&machine.with_gateway(true), token, Role::Mount, address);
    let joined: Vec<_> =
        all.into_iter().chain([gateway]).flatten().filter(|program| has_joined(program, token)).collect();
    (!joined.is_empty()).then(|| names(&joined))
}

fn names(programs: &[OwnProgram]) -> String {
    programs.iter().map(|program| program.config.name.as_str()).collect::<Vec<_>>().join(" and ")
}

/// Returns whether a program has already joined the token's cluster. A metadata server without data must join again,
/// even if it has a certificate.
fn has_joined(program: &OwnProgram, token: &JoinToken) -> bool {
    let has_no_data = || program.config.data.as_deref().is_some_and(|data| is_unused(data).unwrap_or(false));
    program.is_kept
        && is_of_cluster(&program.config.identity.certificate, token)
        && !(program.role == Role::Metadata && has_no_data())
}

fn is_of_cluster(certificate: &Path, token: &JoinToken) -> bool {
    read_certificate(certificate).is_ok_and(|certificate| certificate.cluster == token.cluster)
}

fn how_to_join_again(program: &OwnProgram) -> String {
    let (name, identity) = (&program.config.name, &program.config.identity);
    match program.config.data.as_deref().filter(|_| program.role == Role::Metadata) {
        Some(data) => format!(
            "If {name} is no longer in the metadata group, for example after a restore: stop it, move {} elsewhere, \
             and run this command again.",
            ShellPath(data)
        ),
        None => format!(
            "Only if {name} needs a new key: revoke its certificate, delete {} and {}, and run this command again.",
            ShellPath(&identity.certificate),
            ShellPath(&identity.key)
        ),
    }
}

fn program(machine: &Machine, token: &JoinToken, role: Role, address: IpAddr) -> Result<OwnProgram, ControlError> {
    let name = machine.name(role)?;
    let instance = instance(machine, token, role, &name);
    let file = machine.file(&instance, "toml");
    if file.exists() {
        let config = config::load(&file)?;
        if config.name != name || has_authority(&config.identity.ca, token)? != Some(true) {
            let reason = format!(
                "it does not configure {name} for the token's cluster, or {} is missing or outdated. To add a server \
                 of another cluster, specify --name and --address. To replace this configuration, move the file \
                 elsewhere",
                config.identity.ca.display()
            );
            return Err(ControlError::unusable(file, reason));
        }
        if role == Role::Metadata {
            config.data().and(config.listen())?;
        }
        return Ok(OwnProgram { role, instance, config, is_kept: true });
    }
    let mut program = machine.configure(role, address, &token.metadata)?;
    let suffix = suffix(machine.config_directory(), token)?;
    program.config.identity = identity_config(&instance, &[]).identity;
    program.config.identity.ca = format!("ca{suffix}.pem").into();
    program.config.joining = (role == Role::Metadata).then(|| joining_files(&suffix));
    Ok(OwnProgram { instance, ..program })
}

/// Returns the base name of a program's files. For a client or an administrator, part of the cluster ID is appended if
/// files with the usual name already belong to another cluster. A server's name gets no such suffix, because a second
/// server would also need its own ports and data directory.
fn instance(machine: &Machine, token: &JoinToken, role: Role, name: &str) -> String {
    let further = format!("{name}-{}", &token.cluster.to_string()[..SHORT_ID]);
    let exists = |instance: &str| ["toml", "pem"].iter().any(|ending| machine.file(instance, ending).exists());
    let is_own = || {
        is_of_cluster(&machine.file(name, "pem"), token)
            || config::load(&machine.file(name, "toml"))
                .is_ok_and(|config| matches!(has_authority(&config.identity.ca, token), Ok(Some(true))))
    };
    let is_further = matches!(role, Role::Mount | Role::Admin) && (exists(&further) || (exists(name) && !is_own()));
    if is_further { further } else { name.to_owned() }
}

/// Returns the suffix for the names of the CA files. The first cluster that a machine joins uses `ca.pem`, and each
/// additional cluster uses file names that contain its ID.
fn suffix(directory: &Path, token: &JoinToken) -> Result<String, ControlError> {
    let file = |suffix: &str| directory.join(format!("ca{suffix}.pem"));
    let own = format!("-{}", token.cluster);
    match (has_authority(&file(""), token)?, has_authority(&file(&own), token)?) {
        (_, Some(true)) | (Some(false), None) => Ok(own),
        (None | Some(true), _) => Ok(String::new()),
        (Some(false), Some(false)) => Err(ControlError::unusable(
            file(&own),
            "it does not contain the token's CA certificate: copy the current file from a server of that cluster, or \
             specify --config-dir",
        )),
    }
}

/// Returns whether a file contains the token's CA, or `None` if the file does not exist. Comparing cluster IDs would
/// not be enough, because another cluster can claim any ID.
fn has_authority(file: &Path, token: &JoinToken) -> Result<Option<bool>, ControlError> {
    match durable_file::read(file) {
        Err(error) if error.is_not_found() => Ok(None),
        pem => Ok(Some(AuthorityPin::all_in(&pem?).contains(&token.authority))),
    }
}

#[cfg(test)]
mod tests {
    use cairn_net::identity::ClusterAuthority;

    use super::*;
    use crate::setup::machine::tests::machine;
    use crate::setup::token_source::tests::token;

    #[test]
    fn only_the_authority_shows_that_files_belong_to_the_cluster_of_a_token() {
        let directory = tempfile::tempdir().unwrap();
        let machine = machine(&["--name=a", "--config-dir", directory.path().to_str().unwrap()]);
        let base = token();
        // All three CAs claim the same cluster ID.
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

        std::fs::write(directory.path().join("a-meta.toml"), own.to_toml().unwrap()).unwrap();
        assert!(plan(&first).unwrap().is_kept);
        assert!(matches!(plan(&second), Err(ControlError::Unusable { .. })));
    }
}
