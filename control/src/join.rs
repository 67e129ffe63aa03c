//! `cairnctl join`: makes this machine a part of a cluster, with a token and nothing else. Keys are made here and never
//! leave. The token is used only after every check that is possible on this machine.

use std::path::Path;
use std::time::{Duration, Instant};

use cairn_common::durable_file::{self, Access};
use cairn_common::identity::{AuthorityPin, MemberKey, TokenSecret};
use cairn_common::ids::Incarnation;
use cairn_common::printable::ShellPath;
use cairn_common::protocol::admin::{AdminReply, AdminRequest, MetadataMember};
use cairn_common::protocol::joining::{Joined, JoiningReply, JoiningRequest};
use cairn_common::protocol::{Role, ServiceError};
use clap::Args;

use crate::error::ControlError;
use crate::guest::{Guest, WHAT};
use crate::join_mount::{self, BootMount, MountOptions};
use crate::machine::{Machine, OwnProgram};
use crate::members::Member;
use crate::progress::Progress;
use crate::target::configured;
use crate::token_source::TokenSource;
use crate::{dev, installation, join_plan, output};

/// Longest wait for an answer.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A new metadata server is in the group within this, if it runs.
const ENTERED_WITHIN: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_millis(500);

/// `cairnctl join`
#[derive(Args)]
pub(crate) struct JoinArguments {
    #[command(flatten)]
    pub(crate) token: TokenSource,
    #[command(flatten)]
    mount: MountOptions,
    #[command(flatten)]
    machine: Machine,
}

/// Joins.
pub(crate) async fn run(arguments: &JoinArguments) -> Result<(), ControlError> {
    let (machine, token) = (&arguments.machine, arguments.token.read()?);
    let guest = Guest::new(&token)?;
    let address = machine.own_address(token.metadata.first().copied())?;
    let mount = arguments.mount.mount(machine, address);
    let prepare = |roles: &[Role]| {
        let programs = join_plan::programs(machine, &token, roles, address)?;
        mount.iter().try_for_each(|mount| mount.check(machine, &programs))?;
        machine.check_options(&programs, mount.is_some())?;
        if programs.iter().any(|program| program.role == Role::Metadata) {
            dev::program("cairn-meta")?;
        }
        installation::prepare(machine, &programs, token.cluster).map(|()| programs)
    };
    let ask = async |message: JoiningRequest| guest.ask(&message).await;
    let (mut programs, joined) = obtain_certificates(machine.folder(), token.secret, prepare, ask).await?;

    let mut metadata = joined.metadata.clone();
    let server = programs.iter().position(|program| program.role == Role::Metadata);
    metadata
        .extend(server.and_then(|index| programs[index].config.listen).filter(|own| !joined.metadata.contains(own)));
    for (program, certificate) in programs.iter_mut().zip(&joined.certificates) {
        program.config.metadata.clone_from(&metadata);
        install(machine, program, certificate, &joined)?;
    }
    let mut new_member = None;
    if let (Some(index), Some((node, ..))) = (server, &joined.metadata_server) {
        let (server, incarnation) = (&programs[index], Incarnation::random());
        let (name, address) = (server.config.name.clone(), server.config.listen()?);
        installation::format(machine, server, token.cluster, Member::new(node.0, incarnation, &name, address), false)?;
        new_member = Some(MetadataMember { node: *node, incarnation, name, address });
    }
    start(machine, &programs, mount.as_ref())?;
    match new_member {
        Some(new) => enter(&machine.file(&new.name, "toml"), new).await,
        None => Ok(()),
    }
}

/// Asks which roles the token yields, prepares their programs, and uses the token.
async fn obtain_certificates(
    directory: &Path,
    secret: TokenSecret,
    prepare: impl Fn(&[Role]) -> Result<Vec<OwnProgram>, ControlError>,
    ask: impl AsyncFn(JoiningRequest) -> Result<JoiningReply, ControlError>,
) -> Result<(Vec<OwnProgram>, Joined), ControlError> {
    let look = async || match ask(JoiningRequest::Look { secret }).await? {
        JoiningReply::Terms(terms) => Ok(terms.roles),
        _ => Err(ControlError::UnexpectedAnswer { what: WHAT }),
    };
    let mut roles = look().await?;
    loop {
        let programs = prepare(&roles)?;
        let answer = match programs.iter().map(|program| write_key(directory, program)).collect() {
            Ok(programs) => ask(JoiningRequest::Join { secret, programs }).await,
            Err(error) => Err(error),
        };
        let error = match answer {
            Ok(JoiningReply::Joined(joined)) => return Ok((programs, *joined)),
            Ok(_) => ControlError::UnexpectedAnswer { what: WHAT },
            Err(error) => error,
        };
        for program in &programs {
            durable_file::remove(&directory.join(&program.config.identity.key))?;
        }
        if !matches!(error, ControlError::Refused { error: ServiceError::Unavailable { .. }, .. }) {
            return Err(error);
        }
        // Another machine may have become the last metadata server in the meantime. With any other cause the token may
        // have been used, so the request is not repeated.
        match look().await {
            Ok(fewer) if fewer.len() < roles.len() => roles = fewer,
            _ => return Err(error),
        }
    }
}

/// Generates a program's key, and returns its part of the request. The key is stored before the token is used, because
/// the certificate is useless without it.
fn write_key(directory: &Path, program: &OwnProgram) -> Result<(Role, String, Vec<u8>), ControlError> {
    let key = MemberKey::generate()?;
    key.write(&directory.join(&program.config.identity.key))?;
    Ok((program.role, program.config.name.clone(), key.public()))
}

/// Writes the files of a program. An existing file of authorities is never changed.
fn install(machine: &Machine, program: &OwnProgram, certificate: &str, joined: &Joined) -> Result<(), ControlError> {
    let (directory, config) = (machine.folder(), &program.config);
    let (file, authorities) = (directory.join(&config.identity.ca), joined.authorities.as_bytes());
    if !file.exists() {
        durable_file::write(&file, authorities)?;
    }
    let trusted = AuthorityPin::all_in(&durable_file::read(&file)?);
    if AuthorityPin::all_in(authorities).iter().any(|authority| !trusted.contains(authority)) {
        output::line(format!("{} lacks one of the cluster's authorities: update it from a server", file.display()));
    }
    durable_file::write(&directory.join(&config.identity.certificate), certificate.as_bytes())?;
    if let (Some(files), Some((_, certificate, key))) = (&config.joining, &joined.metadata_server) {
        durable_file::write_with(&directory.join(&files.key), key.as_bytes(), Access::Owner)?;
        durable_file::write(&directory.join(&files.certificate), certificate.as_bytes())?;
    }
    if program.is_kept {
        output::line(format!("{} has a new certificate, and keeps its configuration", config.name));
    }
    installation::write(machine, program)
}

fn start(machine: &Machine, programs: &[OwnProgram], mount: Option<&BootMount<'_>>) -> Result<(), ControlError> {
    let mut started = Vec::new();
    for program in programs {
        let name = program.config.name.as_str();
        match (program.role, mount) {
            (Role::Admin, _) => {
                output::line(format!("Status:  cairnctl status --config {}", ShellPath(&machine.file(name, "toml"))));
                continue;
            }
            (Role::Mount, None) => {
                join_mount::print_advice(machine, name);
                continue;
            }
            (Role::Mount, Some(mount)) => mount.write(machine, name)?,
            _ => {}
        }
        started.push(program);
    }
    let mount_arguments = mount.map(BootMount::arguments).unwrap_or_default();
    if !started.is_empty() && installation::start(machine, &started, &mount_arguments)? {
        let names: Vec<_> = started.iter().map(|program| program.config.name.as_str()).collect();
        output::line(format!("{}: started, now and at every start of this machine", names.join(", ")));
    }
    Ok(())
}

/// Takes the new metadata server of this machine into the group, with its own certificate.
async fn enter(config: &Path, new: MetadataMember) -> Result<(), ControlError> {
    let (client, begun, what) = (configured(config)?, Instant::now(), "take the metadata server into the group");
    let mut progress = Progress::new();
    progress.step(format!("{} catches up, and gets a vote", new.name));
    let message = AdminRequest::AddMetadata { new };
    loop {
        match client.ask(what, &message, TIMEOUT).await {
            Ok(AdminReply::Done) => break,
            Ok(_) => return Err(ControlError::UnexpectedAnswer { what }),
            // Waiting helps only against what passes.
            Err(error @ ControlError::Refused { .. }) => return Err(error),
            Err(error) if begun.elapsed() > ENTERED_WITHIN => return Err(error),
            // It has not come up, or is still behind.
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
    progress.finish();
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use cairn_common::clock::Timestamp;
    use cairn_common::protocol::access::Grant;
    use cairn_common::protocol::joining::TokenTerms;

    use super::*;
    use crate::machine::tests::machine;
    use crate::token_source::tests::token;

    /// Joins a leader that answers the first `Join` with `Unavailable`, and afterwards offers `later_roles`. Returns
    /// whether that succeeded, the roles of each `Join`, and the files that are left.
    async fn join_after_refusal(later_roles: &[Role]) -> (bool, Vec<Vec<Role>>, Vec<String>) {
        let (directory, token, joins) = (tempfile::tempdir().unwrap(), token(), RefCell::new(Vec::new()));
        let machine = machine(&["--name=a", "--config-dir", directory.path().to_str().unwrap()]);
        let prepare = |roles: &[Role]| join_plan::programs(&machine, &token, roles, [127, 0, 0, 1].into());
        let leader = async |message: JoiningRequest| {
            let is_first = joins.borrow().is_empty();
            let JoiningRequest::Join { programs, .. } = message else {
                let roles = if is_first { vec![Role::Metadata, Role::Chunk] } else { later_roles.to_vec() };
                let until = Timestamp::default();
                return Ok(JoiningReply::Terms(TokenTerms { roles, uses: 1, until, grant: Grant::ALL }));
            };
            joins.borrow_mut().push(programs.iter().map(|(role, ..)| *role).collect::<Vec<_>>());
            if is_first {
                let error = ServiceError::Unavailable { reason: String::new() };
                return Err(ControlError::Refused { address: token.metadata[0], what: WHAT, error });
            }
            let (authorities, certificates, metadata) = Default::default();
            Ok(JoiningReply::Joined(Box::new(Joined { authorities, certificates, metadata, metadata_server: None })))
        };
        let has_joined = obtain_certificates(directory.path(), token.secret, prepare, leader).await.is_ok();
        let files = std::fs::read_dir(directory.path()).unwrap();
        (has_joined, joins.take(), files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect())
    }

    #[tokio::test]
    async fn a_machine_that_is_too_late_for_a_metadata_server_joins_as_a_chunk_server() {
        let both = vec![Role::Metadata, Role::Chunk];
        let expected = (true, vec![both.clone(), vec![Role::Chunk]], vec!["a-chunk.key".to_owned()]);
        assert_eq!(join_after_refusal(&[Role::Chunk]).await, expected);
        assert_eq!(join_after_refusal(&both).await, (false, vec![both], vec![]), "other refusals are not repeated");
    }
}
