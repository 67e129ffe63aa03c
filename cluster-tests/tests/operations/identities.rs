//! P8: the cluster's records decide which keys are admitted, whatever has signed their certificates.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, Shape, any_file_contains, cairnctl, program, run, wait_for, wait_until, write_config, write_synced,
};
use cairn_net::identity::{ClusterAuthority, Identity, MemberKey, Validity};
use cairn_net::transport::request;
use cairn_proto::ids::RequestId;
use cairn_proto::protocol::admin::{AdminReply, AdminRequest};
use cairn_proto::protocol::joining::{JoiningReply, JoiningRequest};
use cairn_proto::protocol::revocation::Revocation;
use cairn_proto::protocol::{Role, Service};
use cairn_runtime::config;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::authentication::transport;
use crate::machines::{BOUND, Machines, failed, succeeded};

fn join(machines: &Machines, machine: u8, token: &[&str]) {
    succeeded(&machines.try_join(machine, &[&machines.token(token)]));
}

/// Has the administrator admit the certificate of a configuration.
fn admit(machines: &Machines, config: &Path) -> Output {
    machines.administrator(&["certificate", "admit", config.with_extension("pem").to_str().expect("UTF-8")])
}

fn revoke(machines: &Machines, role: &str, name: &str) {
    machines.administer(&["certificate", "revoke", "--role", role, "--name", name]);
}

/// Issues a certificate, and returns a configuration that uses it.
fn issue(machines: &Machines, by: &ClusterAuthority, role: Role, name: &str, validity: Validity) -> PathBuf {
    let mut config = config::load(&machines.config(1, "admin")).expect("configuration");
    let directory = tempfile::tempdir_in(machines.path("")).expect("a directory").keep();
    (config.identity.certificate, config.identity.key) = (directory.join("own.pem"), directory.join("own.key"));
    let issued = by.issue_for(role, name, validity).expect("a certificate");
    issued.write(&config.identity.certificate, &config.identity.key).expect("write");
    write_config(directory.join("own.toml"), &config);
    directory.join("own.toml")
}

/// Sends one request to the first metadata server of a configuration.
fn ask<R: DeserializeOwned>(config: &Path, service: Service, message: &(impl Serialize + Sync)) -> Result<R, String> {
    let config = config::load(config).expect("configuration");
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime").block_on(async {
        let transport = transport(&config.identity);
        let asked = request(&transport, config.metadata[0], service, RequestId::random(), BOUND, message, Vec::new());
        asked.await.map(|(reply, _)| reply).map_err(|error| error.to_string())
    })
}

fn public_key(config: &Path) -> Vec<u8> {
    let identity = Identity::load(&config::load(config).expect("configuration").identity).expect("identity");
    identity.renewable().expect("a certificate").public_key().to_vec()
}

/// Renews the certificate of a configuration, which every admitted role may do.
fn renew(config: &Path) -> Result<JoiningReply, String> {
    ask(config, Service::Joining, &JoiningRequest::Renew { public_key: public_key(config) })
}

#[test]
fn the_joining_key_is_handed_out_three_times_and_makes_no_identity() {
    let machines = Machines::with_cluster(1);
    // These servers never start, so the group still has one member when the last machine joins.
    let token = machines.token(&["--for", "server", "--uses", "3"]);
    for machine in 2..=4 {
        let mut command = machines.command(machine, &["join", &token]);
        let mut joining = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("cairnctl starts");
        wait_until("the chunk server's files", BOUND, || machines.config(machine, "chunk").exists());
        joining.kill().and_then(|()| joining.wait()).expect("it ends");
    }
    let has_key = [2, 3, 4].map(|machine| machines.path(&format!("m{machine}/etc/joining.key")).exists());
    assert_eq!(has_key, [true, true, false]);
    let listed = machines.administer(&["certificate", "list"]);
    assert!(listed.contains("m2-meta") && listed.contains("m4-chunk") && !listed.contains("m4-meta"), "{listed}");

    let [certificate, key] = ["pem", "key"].map(|end| machines.path(&format!("m2/etc/joining.{end}")));
    let stolen = ClusterAuthority::load(&certificate, &key).expect("an authority");
    let names = [(Role::Admin, "boss"), (Role::Admin, "m1-admin"), (Role::Mount, "a"), (Role::Chunk, "m1-chunk")];
    std::thread::scope(|scope| {
        for (role, name) in names.into_iter().chain([(Role::Metadata, "m1-meta")]) {
            let forged = issue(&machines, &stolen, role, name, Validity::MEMBER);
            scope.spawn(move || {
                let refused = renew(&forged).expect_err("the cluster has no record of it");
                assert!(refused.contains("no record"), "{name}: {refused}");
            });
        }
    });
}

#[test]
fn a_revoked_key_stays_revoked_whatever_the_clocks_say() {
    let machines = Machines::with_cluster(1);
    let (root, administrator) = (machines.authority(), machines.config(1, "admin"));
    // The issuer's clock is almost a day ahead, and that of the administrator is far behind.
    let ahead = issue(&machines, &root, Role::Mount, "laptop", Validity { from_s: -600, ..Validity::MEMBER });
    let other_key = JoiningRequest::Renew { public_key: MemberKey::generate().expect("a key").public() };
    let refused = ask::<JoiningReply>(&ahead, Service::Joining, &other_key).expect_err("it is another key");
    assert!(refused.contains("only the certificate of this connection"), "{refused}");
    let revocation = Revocation { role: Role::Mount, name: "laptop".into(), valid_from_s: 0 };
    assert_eq!(ask(&administrator, Service::Admin, &AdminRequest::Revoke(revocation)), Ok(AdminReply::Done));
    assert!(renew(&ahead).expect_err("it is revoked").contains("revoked"));
    assert!(failed(&admit(&machines, &ahead)).contains("permanently revoked"));

    // A new certificate from an issuer whose clock is behind looks revoked, until the administrator admits it.
    let behind = issue(&machines, &root, Role::Mount, "laptop", Validity { from_s: -200_000, ..Validity::MEMBER });
    assert!(renew(&behind).expect_err("it seems to be older").contains("revoked"));
    succeeded(&admit(&machines, &behind));
    renew(&behind).expect("it is admitted");
}

#[test]
fn a_name_has_one_holder_and_a_restriction_needs_a_known_name() {
    let machines = Machines::with_cluster(1);
    join(&machines, 2, &["--for", "mount"]);
    for command in [
        &["grant", "add", "m2"][..],
        &["grant", "remove", "m2"],
        &["certificate", "revoke", "--role", "mount", "--name", "m2"],
    ] {
        let refused = failed(&machines.administrator(command));
        assert!(refused.contains("Did you mean m2-mount?"), "{refused}");
    }
    assert_eq!(machines.json(&["grant", "list"]).as_array().map(Vec::len), Some(1), "nothing was changed");
    machines.administer(&["grant", "add", "not-used-yet", "--read-only", "--unused"]);
    let by_hand = ["cluster", "issue", "--role", "mount", "--name", "by-hand", "--dir"];
    run(cairnctl(&by_hand).arg(machines.path("m1/etc/authority")));
    machines.administer(&["grant", "add", "by-hand", "--read-only"]);

    // A mount that was issued by hand and has no session, an administrator, and a mount that has joined.
    let root = machines.authority();
    renew(&issue(&machines, &root, Role::Mount, "m3-mount", Validity::MEMBER)).expect("it is admitted");
    let take = |name: &str, role: &str| {
        let token = machines.token(&Vec::from_iter(["--for"].into_iter().chain(role.split(' '))));
        let mut command = cairnctl(&["join", &token, "--no-start", "--address", "127.0.0.1", "--name", name]);
        let directory = tempfile::tempdir_in(machines.path("")).expect("a directory").keep();
        command.arg("--config-dir").arg(directory.join("etc")).arg("--data-dir").arg(directory.join("var"));
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    };
    for (name, role) in [("m3", "mount"), ("m1", "admin"), ("m2", "mount")] {
        let refused = failed(&take(name, role).output().expect("cairnctl starts"));
        assert!(refused.contains(&format!("{name}-{role} is taken")), "{refused}");
    }
    let racing = [(); 4].map(|()| take("race", "mount")).map(|mut command| command.spawn().expect("cairnctl starts"));
    let winners = racing.map(|child| child.wait_with_output().expect("it ends").status.success());
    assert_eq!(winners.iter().filter(|has_won| **has_won).count(), 1);

    revoke(&machines, "mount", "m2-mount");
    machines.administer(&["grant", "add", "m2-mount", "--read-only", "--users", "5-6"]);
    let refused = failed(&take("m2", "mount").output().expect("cairnctl starts"));
    assert!(refused.contains("this token lacks (--read-only, --squash-root or --users)"), "{refused}");
    succeeded(&take("m2", "mount --read-only --users 5-6").output().expect("cairnctl starts"));
    revoke(&machines, "mount", "m2-mount");
    machines.administer(&["grant", "remove", "m2-mount"]);
    succeeded(&take("m2", "mount").output().expect("cairnctl starts"));
    assert!(renew(&machines.config(2, "mount")).expect_err("the old key").contains("revoked"));
}

#[test]
fn a_change_of_a_grant_keeps_what_it_does_not_name() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let add = |options: &'static str| Vec::from_iter("grant add guest --unused".split(' ').chain(options.split(' ')));
    let check = |options, expected: &str| {
        cluster.administer(&add(options));
        assert_eq!(cluster.administer(&["grant", "list"]), format!("guest  {expected}\n"), "{options}");
    };
    let [team, renamed] = ["team", "renamed"].map(|name| cluster.mount(1).join(name));
    fs::create_dir(&team).expect("mkdir");
    check("--folder /team --users 5-6 --gateway", "/team  S3 gateway  users 5-6");
    check("--read-only", "/team  read-only  S3 gateway  users 5-6");
    cluster.assert_refused(&add("--manage"), "--read-write");
    check("--folder // --no-gateway", "/  read-only  users 5-6");
    check("--read-write --users all --manage", "/  manages quotas and snapshots");
    check("--folder /team", "/team  manages quotas and snapshots");

    fs::rename(&team, &renamed).and_then(|()| fs::create_dir(&team)).expect("another directory takes the name");
    run(Command::new("sync").arg(cluster.mount(1)));
    check("--squash-root", "/renamed  root is mapped to nobody");
    fs::remove_dir(&renamed).expect("rmdir");
    run(Command::new("sync").arg(cluster.mount(1)));
    cluster.assert_refused(&add("--read-only"), "give --folder");
    check("--folder /team", "/team  root is mapped to nobody");
    cluster.administer(&["grant", "remove", "guest"]);
    cluster.assert_refused(&add("--read-only"), "give --folder");
}

#[test]
fn a_restored_backup_widens_nothing() {
    let mut machines = Machines::with_cluster(1);
    join(&machines, 2, &["--for", "admin"]);
    let (token, backup) = (machines.token(&["--for", "mount", "--read-only"]), machines.path("backup"));
    machines.administer(&["meta", "backup", backup.to_str().expect("UTF-8")]);
    succeeded(&machines.try_join(3, &[&token]));
    revoke(&machines, "admin", "m2-admin");
    let kept = machines.path("m1/var/m1-chunk/access-list.json");
    wait_for("the chunk server's list", BOUND, || fs::read_to_string(&kept).ok()?.contains("Revocation").then_some(()));

    let (server, guest) = (machines.config(1, "meta"), machines.config(3, "mount"));
    let meta = |command: &str| {
        let mut meta = Command::new(program("cairn-meta"));
        meta.args([command, "--config"]).arg(&server);
        meta
    };
    let restore = |machines: &mut Machines| {
        machines.stop(&server);
        fs::remove_dir_all(machines.path("m1/var/m1-meta")).expect("its disk is lost");
        run(meta("restore").arg(&backup));
    };
    restore(&mut machines);
    machines.start_first_metadata_server();
    assert_eq!(machines.json(&["token", "list"]), serde_json::json!([]));
    renew(&guest).expect("the list has its key");
    assert_eq!(machines.administer(&["grant", "list"]).trim(), "m3-mount  /  read-only");
    assert!(renew(&machines.config(2, "admin")).expect_err("it was revoked after the backup").contains("revoked"));

    // Without any list, the revoked administrator can neither act nor end the suspension.
    let (chunk_server, stolen) = (machines.config(1, "chunk"), machines.config(2, "admin"));
    machines.stop(&chunk_server);
    restore(&mut machines);
    machines.start(&format!("cairn-meta --config {}", server.display()));
    wait_until("the suspension", BOUND, || renew(&stolen).is_err_and(|error| error.contains("suspended")));
    for message in [AdminRequest::BeginBackup { keep_s: 60 }, AdminRequest::EndSuspension] {
        let refused: Result<AdminReply, String> = ask(&stolen, Service::Admin, &message);
        assert!(refused.is_err_and(|error| error.contains("cairn-meta confirm")), "{message:?}");
    }
    run(&mut meta("confirm"));
    assert_eq!(machines.json(&["token", "list"]), serde_json::json!([]));
    assert!(renew(&guest).expect_err("it joined after the backup").contains("no record"));
    succeeded(&admit(&machines, &guest));
    assert_eq!(machines.administer(&["grant", "list"]).trim(), "m3-mount  no access");
}

#[test]
fn revoked_servers_get_no_more_data() {
    let mut machines = Machines::with_cluster(3);
    let token = machines.token(&["--for", "server", "--uses", "2"]);
    machines.join(2, &token);
    machines.join(3, &token);
    machines.wait_healthy();
    let write = |mount: &Path, marker: &str| {
        for (name, repeats) in [("small", 1), ("large", 50_000)] {
            write_synced(mount.join(name), format!("{marker}-{name}").repeat(repeats));
        }
    };
    let (data, token) = (machines.path("m3/var"), machines.token(&["--for", "mount", "--uses", "2"]));
    let earlier = machines.mount(4, &token);
    write(&earlier, "BEFORE");
    wait_until("the copies", BOUND, || {
        any_file_contains(&data, "BEFORE-small") && any_file_contains(&data, "BEFORE-large")
    });

    revoke(&machines, "chunk", "m3-chunk");
    revoke(&machines, "metadata", "m3-meta");
    let findings = wait_for("both servers to be down", BOUND, || {
        let findings = machines.json(&["status", "--check"])["findings"].to_string();
        (findings.contains("chunk-server-down") && findings.contains("metadata-server-down")).then_some(findings)
    });
    assert!(findings.contains("server-revoked") && !findings.contains("systemctl start"), "{findings}");
    write(&earlier, "AFTER");
    write(&machines.mount(5, &token), "AFTER");
    // A write does not wait for its last copy. A slower machine could only miss a copy that should not exist.
    std::thread::sleep(Duration::from_secs(1));
    assert!(any_file_contains(&machines.path("m2/var"), "AFTER-large") && !any_file_contains(&data, "AFTER-"));
}
