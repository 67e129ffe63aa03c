//! What the service manager of a machine sees of a metadata server: that it is ready, that it works, and
//! an error when it has ended by a fault.

use std::fs::{self, File};
use std::io::Write;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use cairn_cluster_tests::harness::{
    Running, SmallDisks, Stopped, free_address, own_loopback, program, read_log, run, show_log, wait_for, wait_until,
    write_config,
};
use cairn_runtime::config::{self, NodeConfig};

/// Longest time for a start, an end, a message.
const BOUND: Duration = Duration::from_secs(30);

/// A cluster of one metadata server that was made as an administrator does it.
struct Lone {
    folder: tempfile::TempDir,
    log: PathBuf,
}

impl Lone {
    fn new() -> Self {
        Self::at(own_loopback())
    }

    /// One that is to listen at this address of its machine.
    fn at(ip: IpAddr) -> Self {
        let folder = tempfile::Builder::new().prefix("cairn-lone-").tempdir().expect("temporary folder");
        let address = SocketAddr::new(ip, free_address(own_loopback()).port());
        let this = Self { log: folder.path().join("log"), folder };
        let made = this.cairnctl(&["cluster", "init", "--dir", "pki", "--metadata", &format!("meta1={address}")]);
        let admin = config::load(&this.path("pki/admin.toml")).expect("an administrator's configuration");
        let identity = config::IdentityFiles {
            ca: this.path("pki/ca.pem"),
            certificate: this.path("pki/meta1.pem"),
            key: this.path("pki/meta1.key"),
        };
        let data = Some(this.path("data"));
        let config = NodeConfig { name: "meta1".into(), data, listen: Some(address), identity, ..admin };
        write_config(this.path("pki/meta1.toml"), &config);
        fs::create_dir(this.path("data")).expect("data folder");
        // The command that was printed for this server.
        let printed = String::from_utf8(made.stdout).expect("text");
        let format = printed.lines().find_map(|line| line.split_once("cairn-meta ")).expect("a format command").1;
        fs::write(this.path("format"), format).expect("write");
        this
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn cairnctl(&self, arguments: &[&str]) -> Output {
        let output = Command::new(program("cairnctl")).args(arguments).current_dir(self.folder.path()).output();
        output.expect("cairnctl starts")
    }

    fn format(&self) {
        let format = fs::read_to_string(self.path("format")).expect("the command");
        run(Command::new(program("cairn-meta")).args(format.split_whitespace()).current_dir(self.path("pki")));
    }

    fn address(&self) -> SocketAddr {
        config::load(&self.path("pki/meta1.toml")).expect("configuration").listen.expect("an address")
    }

    /// The server, started by `command` with the program and its arguments behind it.
    fn start(&self, mut command: Command) -> Running {
        let log = File::options().create(true).append(true).open(&self.log).expect("log");
        command.args(["--config".as_ref(), self.path("pki/meta1.toml").as_os_str()]);
        command.stdin(Stdio::null()).stdout(log.try_clone().expect("log")).stderr(log);
        Running::start(&mut command)
    }

    /// Binds the socket at which the service manager gets the server's messages.
    fn listen(&self) -> UnixDatagram {
        let socket = UnixDatagram::bind(self.path("notify")).expect("socket");
        socket.set_read_timeout(Some(BOUND)).expect("a bound");
        socket
    }
}

fn next_message(socket: &UnixDatagram) -> String {
    let mut text = [0; 200];
    let length = socket.recv(&mut text).expect("a message in time");
    String::from_utf8_lossy(&text[..length]).into_owned()
}

impl Drop for Lone {
    fn drop(&mut self) {
        if std::thread::panicking() {
            show_log(&self.log);
        }
    }
}

#[test]
fn a_full_disk_ends_the_server_with_an_error() {
    let lone = Lone::new();
    let _disk = SmallDisks::mount(lone.folder.path(), &["data".to_owned()], 24);
    lone.format();
    // The rest is too little for a spare file, and for the space that the log allocates in advance.
    let mut filler = File::create(lone.path("data/filler")).expect("create");
    filler.write_all(&vec![7; 23 << 20]).expect("write");
    let mut server = lone.start(Command::new(program("cairn-meta")));
    let status = || lone.cairnctl(&["status", "--config", "pki/admin.toml"]).status.success().then_some(());
    wait_for("a leader", BOUND, status);
    while filler.write_all(&[7; 4096]).is_ok() {}
    // Each asks for a number, which is an entry of the log.
    let new = format!("meta9={}", lone.address());
    let ended = wait_for("the server to end", BOUND, || {
        lone.cairnctl(&["node", "replace", "--config", "pki/admin.toml", "--lost", "meta1", "--new", &new]);
        server.try_wait().expect("its own child")
    });
    assert_eq!(ended.code(), Some(1), "a service manager starts it again");
    // The server works again once there is free space.
    drop(filler);
    fs::remove_file(lone.path("data/filler")).expect("remove");
    let _server = lone.start(Command::new(program("cairn-meta")));
    wait_for("a leader", BOUND, status);
}

#[test]
fn a_server_says_that_it_works_and_a_stopped_one_does_not() {
    let lone = Lone::new();
    lone.format();
    let socket = lone.listen();
    let mut command = Command::new(program("cairn-meta"));
    command.env("NOTIFY_SOCKET", lone.path("notify")).env("WATCHDOG_USEC", "400000");
    let server = lone.start(command);
    assert_eq!(next_message(&socket), "READY=1\n");
    for _ in 0..5 {
        assert_eq!(next_message(&socket), "WATCHDOG=1\n");
    }
    let stopped = Stopped::new(server.pid());
    socket.set_read_timeout(Some(Duration::from_millis(600))).expect("a bound");
    // What was under way.
    while socket.recv(&mut [0; 200]).is_ok() {}
    drop(stopped);
    socket.set_read_timeout(Some(BOUND)).expect("a bound");
    assert_eq!(next_message(&socket), "WATCHDOG=1\n");
}

/// The network of a machine that boots: a namespace that has its loopback interface, and not yet the address.
#[test]
fn an_address_that_comes_late_is_waited_for() {
    let ip = Ipv4Addr::new(192, 0, 2, 7);
    let lone = Lone::at(ip.into());
    lone.format();
    let socket = lone.listen();
    let mut command = Command::new("unshare");
    // (Linux lets a program bind to any address as long as there is no interface at all.)
    command.args(["--net", "sh", "-c", "ip link set dev lo up && exec \"$0\" \"$@\""]).arg(program("cairn-meta"));
    command.env("NOTIFY_SOCKET", lone.path("notify"));
    let server = lone.start(command);
    wait_until("the server to miss its address", BOUND, || {
        read_log(&lone.log).contains("yet; waiting for the address of `listen`")
    });
    let pid = server.id().to_string();
    let address = format!("{ip}/32");
    let add = ["--net", "-t", &pid, "ip", "address", "add", &address, "dev", "lo"];
    assert!(Command::new("nsenter").args(add).status().expect("nsenter starts").success());
    assert_eq!(next_message(&socket), "READY=1\n");
}

#[test]
fn what_somebody_must_mend_is_not_tried_again() {
    let lone = Lone::new();
    let mut server = lone.start(Command::new(program("cairn-meta")));
    assert_eq!(server.exit(BOUND).code(), Some(78));
    let said = read_log(&lone.log);
    assert!(said.contains("cairnctl cluster init") && said.contains("node replace"), "{said}");
}
