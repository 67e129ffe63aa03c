//! Commands that name a machine, and the maintenance of a machine.

use cairn_cluster_tests::harness::{wait_for, wait_until};
use serde_json::json;

use crate::machines::{BOUND, Machines, failed};

#[test]
fn a_machine_in_maintenance_does_not_lead_and_counts_as_stopped() {
    let mut machines = Machines::with_cluster(3);
    for machine in [2, 3] {
        machines.join(machine, &machines.token(&["--for", "server"]));
    }
    let said = |arguments: &[&str]| {
        let output = machines.administrator(&[&["node"], arguments].concat());
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let once_allowed = |arguments: &[&str]| {
        let (_, text) = wait_for("the permission", BOUND, || Some(said(arguments)).filter(|it| it.0 == Some(0)));
        text
    };
    wait_until("the first table", BOUND, || {
        machines.json(&["status"])["availability"]["partitions"].as_u64() > Some(0)
    });
    let answer = once_allowed(&["may-stop", "m2"]);
    assert!(answer.contains("without m2-meta, m2-chunk. No other server can take over"), "{answer}");
    assert!(once_allowed(&["may-stop", "m2-meta"]).contains("on the same machine: m2-chunk"));
    assert!(failed(&machines.administrator(&["node", "maintenance", "m9", "--for", "2h"])).contains("m1-meta"));
    machines.administer(&["node", "weight", "m3", "100"]);

    once_allowed(&["lead", "m2"]);
    once_allowed(&["maintenance", "m2", "--for", "2h"]);
    let status =
        wait_for("a leader", BOUND, || Some(machines.json(&["status"])).filter(|it| it["maintenance"].is_array()));
    assert_ne!(status["leader"], "m2-meta");
    let findings = status["health"]["findings"].as_array().expect("a list");
    let notice = findings.iter().find(|finding| finding["id"] == "maintenance").expect("the notice");
    assert_eq!(notice["subjects"], json!(["m2-chunk", "m2-meta"]));
    for arguments in [&["may-stop", "m3"][..], &["maintenance", "m3", "--for", "1m"]] {
        let (code, text) = said(arguments);
        assert!(code == Some(3) && text.contains("count as stopped: m2-meta, m2-chunk"), "{code:?}: {text}");
    }

    machines.administer(&["node", "maintenance", "m2", "--end"]);
    once_allowed(&["may-stop", "m3"]);
    wait_until("the directory and the device of each disk", BOUND, || {
        let disks = machines.json(&["disk", "list"]);
        (0..3).all(|index| {
            let machine = disks[index]["server"].as_str().unwrap_or("?").trim_end_matches("-chunk");
            let is_its_own = |directory: &str| directory.contains(&format!("/{machine}/var"));
            disks[index]["directory"].as_str().is_some_and(is_its_own) && disks[index]["device"].is_string()
        })
    });
}
