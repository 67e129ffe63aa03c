//! What `cairnctl join` accepts and refuses: tokens from each source, options without effect, unusable directories, a
//! second cluster, and a machine that joins again.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use cairn_cluster_tests::harness::{cairnctl, wait_for, wait_until, write_synced};
use rustix::fs::Mode;

use crate::machines::{BOUND, Machines, failed, succeeded};

/// Creates a cluster, and waits until it is healthy.
fn cluster() -> Machines {
    let machines = Machines::with_cluster(1);
    machines.wait_healthy();
    machines
}

fn run(command: &mut Command) -> Output {
    command.output().expect("cairnctl starts")
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

fn with_umask(command: &mut Command, mask: u32) -> &mut Command {
    let set = move || {
        rustix::process::umask(Mode::from_raw_mode(mask));
        Ok(())
    };
    // SAFETY: the closure makes one system call and allocates nothing.
    unsafe { command.pre_exec(set) }
}

#[test]
fn tokens_are_accepted_from_every_source_and_never_shown() {
    let machines = cluster();
    let token = machines.token(&["--for", "mount", "--uses", "100"]);
    let (head, tail) = token.split_at(40);
    let file = machines.path("token");
    fs::write(&file, format!("\u{feff}“{head}\r\n{tail}”.\r\n")).expect("write");
    let input = || File::open(&file).expect("open");
    for command in [
        machines.command(2, &["join", "--token-file", text(&file)]).env("CAIRN_TOKEN", "not used"),
        machines.command(3, &["join", "-"]).stdin(input()).env("CAIRN_TOKEN", "not used"),
        machines.command(4, &["join"]).stdin(input()),
        machines.command(5, &["join"]).env("CAIRN_TOKEN", &token),
        &mut machines.command(6, &["join", head, tail]),
    ] {
        assert!(succeeded(&run(command)).contains("mkdir -p /mnt/cairn && mount -t cairn /"));
    }

    let (cut, cut_tail, option) = (&token[..token.len() - 1], &tail[..tail.len() - 1], format!("--token={token}"));
    for (arguments, cause) in [
        (&["join"][..], "standard input cannot be used: it is empty"),
        (&["join", cut], "copy the whole line again"),
        (&["join", &token[1..]], "begins with cairn1-"),
        (&["join", head, cut_tail], "unexpected argument"),
        (&["join", &option], "unexpected argument"),
        (&["join", "--mount", &token], "in place of a name or a path"),
        (&["join", "--token-file", &token], "in place of a name or a path"),
        (&["join", "--token-file", cut], "cannot read"),
        (&[&token], "unrecognized subcommand"),
    ] {
        let error = failed(&run(&mut machines.command(7, arguments)));
        assert!(error.contains(cause) && !error.contains(&token[52..72]), "{cause}: {error}");
    }
    let error = failed(&machines.administrator(&["token", "remove", cut]));
    assert!(error.contains("copy the whole line again") && !error.contains(&token[52..72]), "{error}");
    machines.administer(&["token", "remove", &token]);
    assert!(failed(&run(&mut machines.command(7, &["join", &token]))).contains("used up"));

    // This command waits for its metadata server, which nobody starts.
    let token = machines.token(&["--for", "metadata"]);
    let mut joining = machines.command(8, &["join", &token]).stdout(Stdio::null()).spawn().expect("cairnctl starts");
    wait_until("the certificate", BOUND, || machines.path("m8/var/m8-meta/identity.toml").exists());
    wait_until("the end of formatting", BOUND, || !machines.path("m8/etc/m8-meta.members").exists());
    let arguments = fs::read_to_string(format!("/proc/{}/cmdline", joining.id())).expect("it runs");
    joining.kill().and_then(|()| joining.wait()).expect("it ends");
    assert!(arguments.contains("m8") && !arguments.contains(&token[52..72]), "{arguments}");
}

#[test]
fn what_would_be_ignored_or_cannot_work_is_refused_before_the_token_is_used() {
    let machines = cluster();
    for options in [&["admin", "--read-only"][..], &["server", "--squash-root"]] {
        let error = failed(&machines.administrator(&[&["token", "create", "--for"], options].concat()));
        assert!(error.contains("restrict mounts only"), "{error}");
    }
    let [server, chunk, mount] = ["server", "chunk", "mount"].map(|role| machines.token(&["--for", role]));
    let [disk, full, letter, below_file] = ["disk", "full", "full/letter", "full/letter/x"].map(|at| machines.path(at));
    fs::create_dir(&full).and_then(|()| fs::write(&letter, "dear")).expect("write");
    fs::create_dir_all(machines.path("m2/var/m2-meta/old")).expect("mkdir");
    let (disk, domain) = (text(&disk), "x".repeat(256));
    for (token, options, cause) in [
        (&server, &["--mount", disk][..], "--mount would have no effect"),
        (&server, &[], "a new metadata server needs an empty data directory"),
        (&mount, &["--disk", disk], "--disk would have no effect"),
        (&mount, &["--failure-domain", "a"], "--failure-domain would have no effect"),
        (&mount, &["--metrics"], "--metrics would have no effect"),
        (&mount, &["--allow-suid"], "--mount <DIR>"),
        (&mount, &["--mount", &format!("{disk}\nOPTIONS=--read-only")], "without line breaks"),
        (&mount, &["--mount", text(&letter)], "must be a directory"),
        (&chunk, &["--disk", &format!("{disk}\nUser=root")], "without line breaks"),
        (&chunk, &["--disk", text(&full)], "not empty"),
        (&chunk, &["--disk", text(&below_file)], "Not a directory"),
        (&chunk, &["--disk", disk, "--disk", disk], "twice"),
        (&chunk, &["--failure-domain", &domain], "longer than"),
    ] {
        let error = failed(&run(machines.command(2, &["join", token]).args(options)));
        assert!(error.contains(cause), "{cause}: {error}");
    }
    assert!(!machines.path("m2/etc").exists() && !Path::new(disk).exists(), "a refusal creates nothing");
    assert_eq!(machines.administer(&["token", "list"]).matches("1 left").count(), 3);

    let directory = machines.path("m2").canonicalize().expect("it exists");
    succeeded(&run(machines.command(2, &["join", &chunk, "--disk", "x/../my disk"]).current_dir(&directory)));
    let config = cairn_runtime::config::load(&directory.join("etc/m2-chunk.toml")).expect("a configuration");
    assert_eq!(config.disks, [directory.join("my disk")]);
    let mut command = machines.command(2, &["join", &mount, "--mount", "my files", "--allow-devices"]);
    let said = succeeded(&run(command.current_dir(&directory)));
    assert!(said.contains(&format!("m2-mount.toml --nosuid --dev '{}/my files'\n", text(&directory))), "{said}");
}

#[test]
fn a_machine_joins_again_and_joins_a_second_cluster() {
    let mut machines = cluster();
    let point = machines.mount(2, &machines.token(&["--for", "mount"]));
    write_synced(point.join("file"), vec![7; 300_000]);

    let config = machines.path("m1/etc/m1-chunk.toml");
    let edited = format!("# A comment\n{}", fs::read_to_string(&config).expect("read"));
    fs::write(&config, &edited).expect("write");
    let token = machines.token(&["--for", "server"]);
    let refused = failed(&machines.try_join(1, &[&token]));
    assert!(refused.contains("has already joined the cluster as m1-meta and m1-chunk"), "{refused}");
    machines.stop(&config);
    for ending in ["pem", "key"] {
        fs::remove_file(config.with_extension(ending)).expect("remove");
    }
    assert!(failed(&machines.try_join(1, &[&token])).contains("certificate revoke --role chunk --name m1-chunk"));
    machines.administer(&["certificate", "revoke", "--role", "chunk", "--name", "m1-chunk"]);
    let said = succeeded(&machines.try_join(1, &[&token]));
    assert!(!said.contains("cairn-meta"), "the machine keeps its metadata server: {said}");
    assert_eq!(fs::read_to_string(&config).expect("read"), edited);

    let authority = fs::read(machines.path("m1/etc/ca.pem")).expect("read");
    let second = cluster();
    let refused = failed(&machines.try_join(1, &[&second.token(&["--for", "chunk"])]));
    assert!(refused.contains("does not configure m1-chunk for the token's cluster"), "{refused}");
    let mut command = cairnctl(&["join", "--name", "other", "--config-dir", text(&machines.path("m1/etc"))]);
    succeeded(&run(command.env("CAIRN_TOKEN", second.token(&["--for", "admin"]))));
    assert_eq!(fs::read(machines.path("m1/etc/ca.pem")).expect("read"), authority);
    let config = machines.path("m1/etc/other-admin.toml");
    let listed = succeeded(&run(cairnctl(&["token", "list", "--config"]).arg(config)));
    assert!(listed.contains("chunk  1 left"), "it administers the second cluster: {listed}");

    // The only copy of the file is on the chunk server that has joined again.
    machines.start(&said);
    let point = machines.mount(3, &machines.token(&["--for", "mount"]));
    assert_eq!(wait_for("the file", BOUND, || fs::read(point.join("file")).ok()), vec![7; 300_000]);
}

#[test]
fn modes_do_not_depend_on_the_umask() {
    let machines = Machines::new();
    for (machine, mask) in [(1, 0o000), (2, 0o077)] {
        let root = machines.path(&format!("m{machine}"));
        let mut command = machines.command(machine, &["cluster", "create", "--disk", text(&root.join("disks/a"))]);
        succeeded(&run(with_umask(&mut command, mask)));
        let mode = |path: &Path| path.metadata().expect("stat").permissions().mode() & 0o777;
        let private = ["etc/authority", "disks/a", &format!("var/m{machine}-meta")].map(|path| mode(&root.join(path)));
        assert_eq!(private, [0o700; 3], "umask {mask:o}");
        assert_eq!(["", "etc", "var", "disks"].map(|path| mode(&root.join(path))), [0o755; 4], "umask {mask:o}");
        let entries = fs::read_dir(root.join("etc")).expect("readdir").map(|entry| entry.expect("an entry").path());
        for file in entries.filter(|path| path.is_file()) {
            let expected = if text(&file).ends_with(".key") { 0o600 } else { 0o644 };
            assert_eq!(mode(&file), expected, "umask {mask:o}: {}", file.display());
        }
    }
}
