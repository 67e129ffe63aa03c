//! A cluster of three machines, made as an administrator does it: one command on the first, one on each other, one more for
//! a mount. Machines are loopback addresses here, and without systemd the programs are started as `cairnctl` says.

use std::fs;
use std::path::Path;

use cairn_cluster_tests::harness::{cairnctl, run, wait_for, wait_until};
use cairn_proto::protocol::Role;

use crate::machines::{BOUND, Machines, failed};

impl Machines {
    /// The configuration of the first server must not override the administrator's choice.
    fn switch_the_trash_off_and_restart(&mut self) {
        wait_until("the trash", BOUND, || self.json(&["status"])["trash"]["keep_s"] == 86_400);
        self.administer(&["trash", "set", "--keep", "off", "--yes"]);
        self.stop(&self.config(1, "meta"));
        self.start_first_metadata_server();
    }

    /// An administrator has the next certificate after some commands.
    fn renews_the_administrators(&self) {
        let config = self.path("m1/etc/m1-admin.toml");
        self.shorten(Role::Admin, "m1-admin", &config);
        let read = || fs::read(config.with_extension("pem")).expect("a certificate");
        let short = read();
        wait_until("the administrator's next certificate", BOUND, || {
            self.administer(&["status"]);
            read() != short
        });
        // The new certificate fits the key.
        self.administer(&["status"]);
    }

    /// A chunk server renews its certificate automatically, and uses the new one after its next start at the latest.
    fn renews_its_certificate(&mut self, machine: u8) {
        let name = format!("m{machine}-chunk");
        let config = self.path(&format!("m{machine}/etc/{name}.toml"));
        self.shorten(Role::Chunk, &name, &config);
        let renewed = self.path(&format!("m{machine}/var/{name}/certificate.pem"));
        // The status has no certificates while the leader does not answer.
        let ends_soon = |machines: &Self| {
            let status = machines.json(&["status"]);
            let own = status["certificates"].as_array()?.iter().find(|one| one["name"] == *name);
            Some(own.is_some_and(|own| !own["warning"].is_null()))
        };
        self.restart(&config);
        wait_until("a new certificate", BOUND, || ends_soon(self) == Some(true) && renewed.exists());
        self.restart(&config);
        wait_until("its use", BOUND, || ends_soon(self) == Some(false));
    }

    /// Gives a chunk server another disk, and the cluster has it.
    fn adds_a_disk(&mut self, machine: u8) {
        let config = self.config(machine, "chunk");
        run(cairnctl(&["disk", "add", "--same-disk", "--server"]).arg(&config).arg(self.path("new-disk")));
        self.restart(&config);
        let disks = |machines: &Self| {
            let status = machines.json(&["status"]);
            let nodes = status["nodes"].as_array()?.iter();
            let disks = nodes.filter_map(|node| node["disks"].as_array().map(Vec::len));
            Some(disks.sum::<usize>())
        };
        wait_until("the fourth disk", BOUND, || disks(self) == Some(4));
    }

    /// Takes its first disk from a chunk server, by what the refusal says.
    fn removes_a_disk(&mut self, machine: u8) {
        let config = self.config(machine, "chunk");
        let remove = |disk: &Path| {
            let output = cairnctl(&["disk", "remove", "--server"]).arg(&config).arg(disk).output();
            let output = output.expect("cairnctl starts");
            if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
        };
        let disk = self.path(&format!("m{machine}/var/m{machine}-chunk/disk1"));
        let refusal = remove(&disk).expect_err("it has data");
        let drain: Vec<&str> = refusal.split('`').nth(1).expect(&refusal).split(' ').skip(1).collect();
        self.administer(&drain);
        wait_for("the removal", BOUND, || remove(&disk).ok());
        assert!(remove(&self.path("new-disk")).expect_err("no other is left").contains("the last disk"));
        self.stop(&config);
        fs::remove_dir_all(&disk).expect("remove");
        self.restart(&config);
        self.wait_healthy();
    }

    /// The configurations of the first machine name no metadata server but its own.
    fn does_without_the_first_metadata_server(&mut self) {
        self.stop(&self.path("m1/etc/m1-meta.toml"));
        let config = self.path("m1/etc/m1-chunk.toml");
        self.restart(&config);
        let log = || fs::read_to_string(config.with_extension("log")).expect("log");
        wait_until("the chunk server to find the others", BOUND, || log().contains("registered"));
        wait_until("the administrator to find the others", BOUND, || {
            let listed = self.administrator(&["token", "list"]);
            eprint!("{}", String::from_utf8_lossy(&listed.stderr));
            listed.status.success()
        });
    }
}

#[test]
fn machines_join_with_a_token_and_nothing_else() {
    let mut machines = Machines::new();
    let said = run(&mut machines.command(1, &["cluster", "create"]));
    assert!(said.contains("keeps removed files for 24 hours"), "{said}");
    machines.start(&said);

    let has_leader = || machines.administrator(&["token", "list"]).status.success().then_some(());
    wait_for("a leader", BOUND, has_leader);
    let token = machines.token(&["--for", "server", "--uses", "2"]);
    machines.switch_the_trash_off_and_restart();
    assert!(failed(&machines.try_join(2, &[&token[..token.len() - 1]])).contains("copy the whole line again"));
    machines.join(2, &token);
    machines.join(3, &token);
    let why = failed(&machines.try_join(4, &[&token]));
    assert!(why.contains("used up"), "{why}");
    assert!(!machines.path("m4/etc/m4-chunk.key").exists(), "nothing is left of a refused machine");

    // `join` waits only for its metadata server, so a chunk server may register later.
    for server in ["m1-meta", "m2-meta", "m3-meta", "m1-chunk", "m2-chunk", "m3-chunk"] {
        wait_until(&format!("{server} in the status"), BOUND, || {
            let status = machines.administrator(&["status"]);
            status.status.success() && String::from_utf8_lossy(&status.stdout).contains(server)
        });
    }

    // Moving all partitions keeps the leader of a busy machine from responding for seconds.
    wait_until("the end of the initial partition moves", BOUND, || {
        let status = machines.json(&["status"]);
        !status["availability"]["owners"][2].is_null() && status["moving_partitions"] == 0
    });

    assert_eq!(wait_for("the trash", BOUND, || machines.json(&["status"])["trash"]["keep_s"].as_u64()), 0);
    machines.renews_its_certificate(3);
    machines.renews_the_administrators();
    machines.adds_a_disk(2);

    let token = machines.token(&["--for", "mount"]);
    let writer = machines.mount(5, &token);
    fs::create_dir(writer.join("shared")).expect("mkdir");
    fs::write(writer.join("shared/file"), vec![7; 300_000]).expect("write");
    fs::write(writer.join("other"), "not for everybody").expect("write");
    let token = machines.token(&["--for", "mount", "--folder", "/shared", "--read-only"]);
    let listed = machines.administer(&["token", "list"]);
    assert!(listed.contains("/shared  read-only"), "{listed}");
    // A name that is in use is rejected, because it would give access to the other client's files.
    let taken = machines.command(6, &["join", &token, "--mount", "/x"]).args(["--name", "m5"]).output();
    assert!(!taken.expect("cairnctl starts").status.success());
    let reader = machines.mount(6, &token);
    assert_eq!(fs::read(reader.join("file")).expect("read"), vec![7; 300_000]);
    assert!(!reader.join("other").exists());
    fs::write(reader.join("file"), "x").expect_err("it may only read");
    machines.removes_a_disk(2);
    machines.does_without_the_first_metadata_server();
}
