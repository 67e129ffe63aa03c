//! `cairnctl cluster create`: a cluster whose first machine this is. Others join it with tokens.

use cairn_common::durable_file;
use cairn_common::identity::ClusterAuthority;
use cairn_common::ids::{ClusterId, Incarnation};
use cairn_common::limits::DEFAULT_REPLICAS;
use cairn_common::printable::ShellPath;
use cairn_common::protocol::Role;
use clap::Args;

use crate::error::ControlError;
use crate::identity_files::{joining_files, write_joining};
use crate::machine::Machine;
use crate::members::Member;
use crate::progress::Progress;
use crate::target::configured;
use crate::tokens::{self, Programs};
use crate::{dev, installation, output};

/// Where the key of the cluster's authority is, in the folder of configurations.
pub(crate) const AUTHORITY: &str = "authority";

/// `cairnctl cluster create`
#[derive(Args)]
pub(crate) struct CreateArguments {
    #[command(flatten)]
    machine: Machine,
    /// Copies of everything.
    #[arg(long, default_value_t = DEFAULT_REPLICAS)]
    replicas: u8,
}

/// Makes the cluster, starts a metadata and a chunk server here, and says how others join.
pub(crate) async fn run(arguments: &CreateArguments) -> Result<(), ControlError> {
    let (machine, folder) = (&arguments.machine, arguments.machine.folder());
    let authority_folder = folder.join(AUTHORITY);
    if folder.join("ca.pem").exists() || authority_folder.exists() {
        return Err(ControlError::AuthorityExists { path: folder.to_owned() });
    }
    let address = machine.own_address(None)?;
    let metadata = [Machine::metadata_address(address)];
    let configure = |role| machine.configure(role, address, &metadata);
    let mut server = configure(Role::Metadata)?;
    (server.config.replicas, server.config.joining) = (arguments.replicas, Some(joining_files("")));
    let programs = [server, configure(Role::Chunk)?, configure(Role::Admin)?];
    let [server, chunk, admin] = &programs;
    let cluster = ClusterId::random();
    dev::program("cairn-meta")?;
    installation::prepare(machine, &programs, cluster)?;

    let authority = ClusterAuthority::generate(cluster)?;
    durable_file::create_private_folder(&authority_folder)?;
    authority.write(&authority_folder.join("ca.pem"), &authority_folder.join("ca.key"))?;
    durable_file::write(&folder.join("ca.pem"), authority.certificate_pem().as_bytes())?;
    write_joining(&authority, folder)?;

    for program in &programs {
        let name = &program.config.name;
        authority.issue(program.role, name)?.write(&machine.file(name, "pem"), &machine.file(name, "key"))?;
        installation::write(machine, program)?;
    }
    let member = Member::new(1, Incarnation::random(), &server.config.name, metadata[0]);
    installation::format(machine, server, cluster, member, true)?;
    let config = machine.file(&admin.config.name, "toml");
    output::line(format!("The key of the cluster's authority is in {}: keep it elsewhere", authority_folder.display()));
    output::line(format!("Status:                cairnctl status --config {}", ShellPath(&config)));
    if !installation::start(machine, &[server, chunk], "")? {
        output::line(format!(
            "Then others can join:  cairnctl token create --config {} --for server",
            ShellPath(&config)
        ));
        return Ok(());
    }
    let mut progress = Progress::new();
    progress.step("waiting for the metadata server");
    let client = configured(&config)?;
    let [for_servers, for_mounts] =
        [Programs::Server, Programs::Mount].map(|programs| tokens::first(&client, programs));
    let (for_servers, for_mounts) = (for_servers.await?, for_mounts.await?);
    progress.finish();
    output::line(format!("On each other server:  cairnctl join {for_servers}"));
    output::line(format!("On each client:        cairnctl join --mount /mnt/cairn {for_mounts}"));
    output::line("To keep a token out of the shell's history, leave it out of the command and paste it when asked.");
    Ok(())
}
