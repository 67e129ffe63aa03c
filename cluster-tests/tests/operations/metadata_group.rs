//! The metadata group of a cluster that works grows from three to five and shrinks again, and the leadership moves, also
//! away from a server that is removed. Its servers move to other addresses. No program notices more than a pause.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, PauseMeter, Running, Seed, Shape, cairnctl, free_address, program, run, wait_until, write_config,
};

/// Longest time until a new server has caught up, on a busy machine.
const JOIN: Duration = Duration::from_secs(90);

/// Starts a metadata server whose configuration is outside of the local cluster.
fn start(cluster: &DevCluster, name: &str) -> Running {
    let config = cluster.outside().join(format!("{name}.toml"));
    let log = fs::File::create(config.with_extension("log")).expect("log");
    let mut server = Command::new(program("cairn-meta"));
    server.arg("--config").arg(config).stdout(log.try_clone().expect("log")).stderr(log);
    Running::start(&mut server)
}

/// Kills a server and starts it at another address; done when it has led from there.
fn move_away(cluster: &DevCluster, name: &str) -> Running {
    let mut own = cluster.settings(name);
    let address = free_address(own.listen.expect("it listens").ip());
    (own.listen, own.metadata) = (Some(address), vec![address]);
    write_config(cluster.outside().join(format!("{name}.toml")), &own);
    cluster.kill9(name);
    let server = start(cluster, name);
    wait_until("the new address", JOIN, || {
        let status = cluster.output(&["status"]).stdout;
        String::from_utf8_lossy(&status).contains(&address.to_string())
    });
    let lead = || cluster.output(&["node", "lead", name]);
    wait_until("its leadership", JOIN, || lead().status.success());
    server
}

/// Adds a metadata server as an administrator does: what the command says is run for the new one.
fn add(cluster: &DevCluster, name: &str) -> Running {
    let (folder, pki) = (cluster.outside(), cluster.data().join("pki"));
    run(cairnctl(&["cluster", "issue", "--role", "metadata", "--name", name, "--dir"]).arg(&pki));
    let mut own = cluster.settings("meta1");
    let address = free_address(own.listen.expect("it listens").ip());
    (own.name, own.listen, own.metrics, own.data) = (name.to_owned(), Some(address), None, Some(folder.join(name)));
    (own.identity.certificate, own.identity.key) = (pki.join(format!("{name}.pem")), pki.join(format!("{name}.key")));
    write_config(folder.join(format!("{name}.toml")), &own);

    let new = format!("{name}={address}");
    let mut command = cluster.command(&["node", "add", "--metadata", &new]);
    let mut adding = command.current_dir(&folder).stdout(Stdio::piped()).spawn().expect("starts");
    let mut said = BufReader::new(adding.stdout.take().expect("piped")).lines().map(|line| line.expect("text"));
    let format = said.by_ref().find(|line| line.contains("cairn-meta format")).expect("it says what to run");
    let mut words = format.split_whitespace();
    run(Command::new(program(words.next().expect("the program"))).args(words).current_dir(&folder));
    let server = start(cluster, name);
    let rest: Vec<String> = said.collect();
    let log = fs::read_to_string(folder.join(format!("{name}.log"))).unwrap_or_default();
    assert!(adding.wait().expect("it ends").success(), "{rest:?}\n{log}");
    server
}

/// Names of the metadata servers that are up.
fn members(cluster: &DevCluster) -> Vec<String> {
    let status = cluster.status();
    // One that the local cluster does not know has its number behind its name.
    let name = |name: &str| name.split(' ').next().unwrap_or_default().to_owned();
    let mut members: Vec<String> =
        status.nodes.iter().filter(|node| node.role == "metadata").map(|node| name(&node.name)).collect();
    members.sort();
    members
}

#[test]
fn the_metadata_group_grows_and_shrinks_under_programs() {
    let seed = Seed::new("metadata_group");
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::by_scale() });
    let tree = cluster.copy_new_tree(150, &mut seed.rng(0));
    let meter = PauseMeter::start(&cluster.mount(1).join("pauses"));
    let joined = ["meta4", "meta5"].map(|name| add(&cluster, name));
    assert_eq!(members(&cluster), ["meta1", "meta2", "meta3", "meta4", "meta5"]);
    for leader in ["meta5", "meta1"] {
        cluster.administer(&["node", "lead", leader]);
        wait_until("the new leader", JOIN, || cluster.leader().split(' ').next() == Some(leader));
    }
    cluster.wait_until_applied(&["meta1", "meta2", "meta3"]);
    // The first one leads.
    for name in ["meta1", "meta2"] {
        cluster.administer(&["node", "remove", name]);
    }
    assert_eq!(members(&cluster), ["meta3", "meta4", "meta5"]);
    cluster.assert_refused(&["node", "remove", "meta3"], "add another one first");
    eprintln!("{}", meter.stop());

    // The group tolerates the loss of any one member.
    cluster.kill9("meta3");
    tree.assert_same("with the two that have joined");
    fs::write(cluster.mount(1).join("after"), b"after").expect("write");
    cluster.down();
    drop(joined);
}

#[test]
fn all_metadata_servers_move_to_other_addresses_under_programs() {
    let seed = Seed::new("new_addresses");
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::by_scale() });
    let tree = cluster.copy_new_tree(50, &mut seed.rng(0));
    let meter = PauseMeter::start(&cluster.mount(1).join("pauses"));
    let moved = ["meta1", "meta2", "meta3"].map(|name| move_away(&cluster, name));
    eprintln!("{}", meter.stop());
    tree.assert_same("with no server where the configurations say");

    cluster.down();
    drop(moved);
}
