//! Tokens work at every step of "Replace the CA" in docs/operations/certificates.md.

use std::fs;

use cairn_cluster_tests::harness::{cairnctl, run};

use crate::machines::{Machines, failed, succeeded};

const AUTHORITY: &str = "m1/etc/authority";

/// Runs `cairnctl cluster …` in the authority's directory.
fn cluster(machines: &Machines, arguments: &[&str]) {
    run(cairnctl(&["cluster"]).args(arguments).arg("--dir").arg(machines.path(AUTHORITY)));
}

/// Has a command create these files in the authority's directory, and moves them to the first machine.
fn replace(machines: &Machines, stem: &str, command: &[&str]) {
    let names = ["pem", "key"].map(|extension| format!("{stem}.{extension}"));
    for name in &names {
        let _ = fs::remove_file(machines.path(AUTHORITY).join(name));
    }
    cluster(machines, command);
    for name in &names {
        fs::rename(machines.path(AUTHORITY).join(name), machines.path("m1/etc").join(name)).expect("rename");
    }
}

/// Joins, and checks that the machine trusts what the cluster trusts and can use its certificate.
fn joins(machines: &Machines, machine: u8, token: &str) {
    succeeded(&machines.try_join(machine, &[token]));
    let trusted = |machine: u8| fs::read_to_string(machines.path(&format!("m{machine}/etc/ca.pem"))).expect("ca.pem");
    assert_eq!(trusted(machine), trusted(1), "machine {machine}");
    run(cairnctl(&["token", "list", "--config"]).arg(machines.config(machine, "admin")));
}

#[test]
fn tokens_work_at_every_step_of_a_change_of_authority() {
    let mut machines = Machines::with_cluster(1);
    let token = |machines: &Machines| machines.token(&["--for", "admin", "--uses", "9"]);
    let (directory, trusted) = (machines.path(AUTHORITY), machines.path("m1/etc/ca.pem"));
    let earlier = token(&machines);

    cluster(&machines, &["next-authority"]);
    fs::copy(directory.join("ca.pem"), &trusted).expect("copy");
    joins(&machines, 2, &earlier);
    joins(&machines, 3, &token(&machines));

    fs::rename(directory.join("next.key"), directory.join("ca.key")).expect("rename");
    replace(&machines, "joining", &["joining"]);
    machines.stop(&machines.path("m1/etc/m1-meta.toml"));
    machines.start_first_metadata_server();
    joins(&machines, 4, &token(&machines));
    joins(&machines, 5, &earlier);

    replace(&machines, "m1-meta", &["issue", "--role", "metadata", "--name", "m1-meta"]);
    joins(&machines, 6, &token(&machines));
    joins(&machines, 7, &earlier);

    replace(&machines, "m1-admin", &["issue", "--role", "admin", "--name", "m1-admin"]);
    fs::copy(directory.join("next.pem"), &trusted).expect("copy");
    joins(&machines, 8, &token(&machines));
    // The old key may have been stolen, so what relies on it must not work any more.
    let refused = failed(&machines.try_join(9, &[&earlier]));
    assert!(refused.contains("authority"), "{refused}");
}

#[test]
fn a_joining_authority_that_is_no_longer_trusted_issues_nothing() {
    let machines = Machines::with_cluster(1);
    let (directory, trusted) = (machines.path(AUTHORITY), machines.path("m1/etc/ca.pem"));
    let token = || machines.token(&["--for", "admin"]);
    cluster(&machines, &["next-authority"]);
    fs::copy(directory.join("ca.pem"), &trusted).expect("copy");
    fs::rename(directory.join("next.key"), directory.join("ca.key")).expect("rename");
    replace(&machines, "m1-meta", &["issue", "--role", "metadata", "--name", "m1-meta"]);
    // The server reads its files when it creates a token.
    token();
    replace(&machines, "m1-admin", &["issue", "--role", "admin", "--name", "m1-admin"]);
    fs::copy(directory.join("next.pem"), &trusted).expect("copy");
    let refused = failed(&machines.try_join(2, &[&token()]));
    assert!(refused.contains("cairnctl cluster joining"), "{refused}");
}
