//! `cairnctl join`: adds this machine to a cluster, using only a token. Private keys are generated on this machine and
//! never leave it. The token is used only after all local checks have passed.

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use cairn_admin::cluster_report::health::even_voters;
use cairn_net::identity::MemberKey;
use cairn_proto::ids::Incarnation;
use cairn_proto::printable::ShellPath;
use cairn_proto::protocol::admin::{AdminRequest, MetadataMember, NodeState};
use cairn_proto::protocol::join_token::{AuthorityPin, JoinToken, TokenSecret};
use cairn_proto::protocol::joining::{Joined, JoiningRequest};
use cairn_proto::protocol::{Role, ServiceError};
use cairn_proto::typed;
use cairn_runtime::config::NodeConfig;
use cairn_runtime::durable_file;
use clap::Args;

use super::installation::{self, PlannedProgram, Setup};
use super::join_mount::{self, BootMount, MountOptions};
use super::machine::{Machine, OwnProgram};
use super::token_source::TokenSource;
use super::{chunk_probe, join_plan, preflight};
use crate::admin::connect::connect;
use crate::admin::guest::Guest;
use crate::admin::{RETRY_DELAY, repeat};
use crate::error::ControlError;
use crate::files::identity_files::config_file;
use crate::files::pending::{NewFile, Pending};
use crate::output;
use crate::output::progress::Progress;

/// The timeout of one request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a new metadata server to become a member of the group.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(600);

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

/// Joins the cluster, or finishes an interrupted attempt.
pub(crate) async fn run(arguments: &JoinArguments) -> Result<(), ControlError> {
    let (machine, token) = (&arguments.machine, arguments.token.read()?);
    let record = format!("join-{}-{}", machine.host()?, token.cluster);
    let options = machine.options() + &arguments.mount.options();
    let earlier = Pending::<Setup>::find(machine.config_directory(), &record, &options)?;
    let is_repeated = earlier.is_some();
    if let Some(earlier) = earlier {
        let is_same_token = earlier.plan().token == Some(token.secret.id());
        output::line("Continuing an earlier `cairnctl join` that was not finished.");
        finish(machine, earlier).await?;
        if is_same_token {
            return Ok(());
        }
    }
    let (files, setup) = match decide(arguments, &token).await {
        // The interrupted run has already installed all programs that this token allows.
        Err(ControlError::AlreadyJoined { .. }) if is_repeated => return Ok(()),
        decided => decided?,
    };
    finish(machine, Pending::begin(machine.config_directory(), &record, &options, files, setup)?).await
}

/// Checks the machine, uses the token, and returns the files and programs to install. The function changes nothing on
/// this machine.
async fn decide(arguments: &JoinArguments, token: &JoinToken) -> Result<(Vec<NewFile>, Setup), ControlError> {
    let (machine, guest) = (&arguments.machine, Guest::new(token)?);
    let address = machine.own_address(token.metadata.first().copied())?;
    let explain = |error: ControlError| match error {
        // The leader rejects a token that has no uses left, without revealing the token's roles. This machine may have
        // used up the token in an earlier `join`, so the error lists any programs that have already joined.
        ControlError::Refused { error: ServiceError::Forbidden { .. }, .. } => {
            match join_plan::joined_names(machine, token, address) {
                Some(names) => ControlError::RefusedMember { cause: Box::new(error), names },
                None => error,
            }
        }
        _ => error,
    };
    let secret = token.secret;
    let is_gateway = guest.request(&typed!(JoiningRequest::IsForGateways { secret })).await.map_err(explain)?;
    let machine = &machine.with_gateway(is_gateway);
    let is_for_mount = Cell::new(false);
    let prepare = |machine: &Machine, roles: &[Role]| {
        is_for_mount.set(roles == [Role::Mount] && !is_gateway);
        arguments.mount.check_roles(machine, roles)?;
        let programs = join_plan::programs(machine, token, roles, address)?;
        let mount = arguments.mount.plan(machine, &programs, address)?;
        machine.check_options(&programs, mount.is_some())?;
        preflight::check(machine, &programs, token.cluster, mount.is_some()).map(|()| (programs, mount))
    };
    let mut certified = obtain_certificates(&guest, secret, |roles| prepare(machine, roles)).await;
    // The machine's own client may already have the default name. That rejection does not use up the token.
    if matches!(certified, Err(ControlError::Refused { error: ServiceError::Invalid { .. }, .. }))
        && let Some(own) = machine.of_ordinary_user().filter(|_| is_for_mount.get())
    {
        certified = obtain_certificates(&guest, secret, |roles| prepare(&own, roles)).await;
    }
    let Certified { mut programs, mount, keys, joined } = certified.map_err(explain)?;
    for option in machine.unused_options(&programs) {
        output::line(format!("Note: {option} applies only to servers, and this command adds no server."));
    }

    let server = programs.iter().find(|program| program.role == Role::Metadata);
    let member = server.zip(joined.metadata_server.as_ref()).and_then(|(server, (node, ..))| {
        let (name, address) = (server.config.name.clone(), server.config.listen?);
        Some(MetadataMember { node: *node, incarnation: Incarnation::random(), name, address })
    });
    let own = member.as_ref().map(|member| member.address).filter(|own| !joined.metadata.contains(own));
    let mut files = Vec::new();
    for ((program, key), certificate) in programs.iter_mut().zip(&keys).zip(&joined.certificates) {
        program.config.metadata = joined.metadata.iter().copied().chain(own).collect();
        files.extend(files_of(machine.config_directory(), program, key, certificate, &joined)?);
    }
    files.extend(mount.as_ref().and_then(BootMount::file));
    let setup = Setup {
        cluster: token.cluster,
        programs: programs.iter().map(PlannedProgram::of).collect(),
        metadata: joined.metadata,
        member,
        token: Some(token.secret.id()),
        mount_arguments: mount.map(|mount| mount.arguments()),
        is_gateway,
    };
    Ok((files, setup))
}

/// The result of exchanging a token for certificates: the programs that were certified, each with its key, and the
/// leader's response.
struct Certified {
    programs: Vec<OwnProgram>,
    mount: Option<BootMount>,
    keys: Vec<MemberKey>,
    joined: Joined,
}

/// Fetches the token's roles, checks that the programs for these roles can be installed, and exchanges the token for
/// certificates.
async fn obtain_certificates(
    guest: &Guest,
    secret: TokenSecret,
    prepare: impl Fn(&[Role]) -> Result<(Vec<OwnProgram>, Option<BootMount>), ControlError>,
) -> Result<Certified, ControlError> {
    let look = typed!(JoiningRequest::Look { secret });
    let mut roles = guest.request(&look).await?.roles;
    loop {
        let (programs, mount) = prepare(&roles)?;
        let keys = programs.iter().map(|_| MemberKey::generate()).collect::<Result<Vec<_>, _>>()?;
        let wanted = programs.iter().zip(&keys).map(|(own, key)| (own.role, own.config.name.clone(), key.public()));
        let error = match guest.request(&typed!(JoiningRequest::Join { secret, programs: wanted.collect() })).await {
            Err(error) if error.is_unavailable() => error,
            joined => return Ok(Certified { programs, mount, keys, joined: joined? }),
        };
        // The token may have stopped offering the metadata role, because another machine has joined as a metadata
        // server in the meantime. In that case, the request is repeated with the remaining roles. After any other
        // error, the request may have consumed a use of the token, so it is not repeated.
        match guest.request(&look).await {
            Ok(terms) if terms.roles.len() < roles.len() => roles = terms.roles,
            _ => return Err(error),
        }
    }
}

/// Returns the files to write for a program. An existing configuration or CA file is never changed.
fn files_of(
    directory: &Path,
    program: &OwnProgram,
    key: &MemberKey,
    certificate: &str,
    joined: &Joined,
) -> Result<Vec<NewFile>, ControlError> {
    let (config, mut files) = (&program.config, Vec::new());
    let authorities = directory.join(&config.identity.ca);
    if authorities.exists() {
        let trusted = AuthorityPin::all_in(&durable_file::read(&authorities).unwrap_or_default());
        if AuthorityPin::all_in(joined.authorities.as_bytes()).iter().any(|authority| !trusted.contains(authority)) {
            let file = authorities.display();
            output::line(format!(
                "{file} is missing one of the cluster's CA certificates: copy the current file from a server"
            ));
        }
    } else {
        files.push(NewFile::public(&config.identity.ca, &joined.authorities));
    }
    files.push(NewFile::secret(&config.identity.key, key.pem()));
    files.push(NewFile::public(&config.identity.certificate, certificate));
    if let (Some(joining), Some((_, certificate, key))) = (&config.joining, &joined.metadata_server) {
        files.extend([NewFile::secret(&joining.key, key), NewFile::public(&joining.certificate, certificate)]);
    }
    if program.is_kept {
        output::line(format!("{} receives a new certificate and keeps its configuration", config.name));
    } else {
        files.push(config_file(&program.instance, config)?);
    }
    Ok(files)
}

async fn finish(machine: &Machine, mut pending: Pending<Setup>) -> Result<(), ControlError> {
    let machine = machine.with_gateway(pending.plan().is_gateway);
    let outcome = execute(&machine, &mut pending).await;
    pending.finish(outcome)
}

async fn execute(machine: &Machine, pending: &mut Pending<Setup>) -> Result<(), ControlError> {
    let programs = installation::install(machine, pending)?;
    let setup = pending.plan();
    for program in programs.iter().filter(|program| !setup.starts(program.role)) {
        let config = machine.file(&program.instance, "toml");
        match program.role {
            Role::Mount => join_mount::print_advice(machine, &program.instance),
            _ => output::line(format!("Status:  cairnctl status --config {}", ShellPath(&config))),
        }
    }
    if let Some(client) = programs.iter().find(|program| program.role == Role::Mount) {
        chunk_probe::warn_of_unreachable(&client.config, &setup.metadata).await;
    }
    if installation::start(machine, setup, &programs)? {
        let started = programs.iter().filter(|program| setup.starts(program.role));
        let names: Vec<_> = started.map(|program| program.instance.as_str()).collect();
        output::line(format!("{}: started, and enabled to start at boot", names.join(", ")));
    }
    for address in programs.iter().filter(|program| machine.is_gateway(program.role)).flat_map(|own| own.config.listen)
    {
        output::line(format!(
            "S3 endpoint:  http://{address} (not encrypted; `cairn-s3 --help` shows the options for TLS)"
        ));
        output::line("To create an access key, run this as an administrator:  cairnctl s3 key create NAME --user UID");
    }
    match (programs.iter().find(|program| program.role == Role::Metadata), &setup.member) {
        (Some(server), Some(new)) => join_group(&server.config, &setup.metadata, new.clone()).await,
        _ => Ok(()),
    }
}

/// Adds this machine's new metadata server to the group, using the server's own certificate. The addresses in an
/// existing configuration may all be outdated. The function therefore also contacts the metadata servers that are
/// listed in the leader's response.
async fn join_group(config: &NodeConfig, metadata: &[SocketAddr], new: MetadataMember) -> Result<(), ControlError> {
    let others = metadata.iter().filter(|server| !config.metadata.contains(server));
    let client = connect(&config.identity, config.metadata.iter().chain(others).copied().collect())?;
    let what = "add the metadata server to the group";
    let mut progress = Progress::new();
    progress.step(format!("waiting for {} to catch up and become a voting member", new.name));
    let joined = format!("{} is now a voting member of the metadata group", new.name);
    let message = typed!(AdminRequest::AddMetadata { new });
    // A rejection is permanent. Without a response, the new server has not started yet, or is still catching up.
    let attempt = || client.query(what, &message, TIMEOUT);
    repeat(MEMBERSHIP_TIMEOUT, RETRY_DELAY, attempt, |done| matches!(done, Err(ControlError::NoResponse { .. })))
        .await?;
    progress.finish();
    output::line(joined);
    // The server has joined, so a failure of this request does not fail the command.
    let members = client.status(TIMEOUT).await.map(|(_, status)| status.metadata).unwrap_or_default();
    if let Some((problem, remedy)) = even_voters(members.iter().filter(|it| it.state != NodeState::Learner).count()) {
        output::line(format!("Warning: {problem} To change that, {remedy}."));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use cairn_net::transport::fake::FakeTransport;
    use cairn_proto::clock::Timestamp;
    use cairn_proto::protocol::access::Grant;
    use cairn_proto::protocol::joining::{JoiningReply, TokenTerms};

    use super::*;
    use crate::setup::machine::tests::machine;
    use crate::setup::token_source::tests::token;

    /// Joins through a mock leader that responds to the first `Join` with `Unavailable`, and afterwards offers
    /// `later_roles`. Returns whether joining succeeded, and the roles in each `Join` request.
    async fn join_after_refusal(later_roles: &[Role]) -> (bool, Vec<Vec<Role>>) {
        let (directory, token) = (tempfile::tempdir().unwrap(), token());
        let machine = machine(&["--name=a", "--config-dir", directory.path().to_str().unwrap()]);
        let prepare =
            |roles: &[Role]| join_plan::programs(&machine, &token, roles, [127, 0, 0, 1].into()).map(|all| (all, None));
        let (later_roles, is_first) = (later_roles.to_vec(), AtomicBool::new(true));
        let leader = FakeTransport::answering(move |_, message: JoiningRequest| {
            if !matches!(message, JoiningRequest::Join { .. }) {
                let both = vec![Role::Metadata, Role::Chunk];
                let roles = if is_first.load(Ordering::Relaxed) { both } else { later_roles.clone() };
                let until = Timestamp::default();
                return Ok(JoiningReply::Terms(TokenTerms { roles, uses: 1, until, grant: Grant::ALL }));
            }
            if is_first.swap(false, Ordering::Relaxed) {
                return Err(ServiceError::Unavailable { reason: String::new() });
            }
            let (authorities, certificates, metadata) = Default::default();
            Ok(JoiningReply::Joined(Box::new(Joined { authorities, certificates, metadata, metadata_server: None })))
        });
        let guest = Guest { transport: leader.clone(), metadata: token.metadata.clone() };
        let has_joined = obtain_certificates(&guest, token.secret, prepare).await.is_ok();
        let joins = leader.requests().into_iter().filter_map(|message| match message {
            JoiningRequest::Join { programs, .. } => Some(programs.iter().map(|(role, ..)| *role).collect()),
            _ => None,
        });
        (has_joined, joins.collect())
    }

    #[tokio::test]
    async fn a_machine_that_is_too_late_for_a_metadata_server_joins_as_a_chunk_server() {
        let both = vec![Role::Metadata, Role::Chunk];
        let expected = (true, vec![both.clone(), vec![Role::Chunk]]);
        assert_eq!(join_after_refusal(&[Role::Chunk]).await, expected);
        assert_eq!(join_after_refusal(&both).await, (false, vec![both]), "other refusals are not repeated");
    }
}
