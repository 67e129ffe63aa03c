//! Metadata servers that run but make no progress.

use cairn_proto::ids::{Incarnation, MetadataNodeId};
use cairn_proto::protocol::admin::{LocalStatus, MetadataMember};
use cairn_proto::protocol::progress::{MemberProgress, Progress, STALLED_MS};

use super::*;

pub(super) fn waits(report: &mut Report, node: u64, sync_wait_ms: u64, apply_wait_ms: u64) {
    let own = Progress { directory: format!("/disk{node}"), sync_wait_ms, apply_wait_ms, recent_wait_ms: 0 };
    report.add_progress(&[MemberProgress { node: MetadataNodeId(node), own: Some(own), acknowledgment_wait_ms: None }]);
}

const STALLED: &str = "metadata-server-stalled";

#[test]
fn a_stalled_server_is_named_with_its_disk() {
    assert_eq!(found(|r| waits(r, 2, STALLED_MS - 1, STALLED_MS - 1)), ("ok", vec![]));
    for node in [1, 2] {
        assert_eq!(found(|r| waits(r, node, STALLED_MS, 0)), ("degraded", vec![STALLED]));
    }
    let mut report = well();
    report.nodes[1].state = "down";
    waits(&mut report, 2, 40_000, 0);
    let text = Assessed::of(&report).to_string();
    assert!(text.contains("meta2 has stalled: a write has waited 40 s for the disk of /disk2."), "{text}");
    assert!(text.contains("metadata  stalled") && !text.contains("systemctl start"), "it runs: {text}");
}

#[test]
fn a_group_that_cannot_commit_is_affected() {
    let with_one_down = |sync, apply| {
        found(|r| {
            r.nodes[2].state = "down";
            waits(r, 2, sync, apply);
        })
    };
    assert_eq!(
        with_one_down(STALLED_MS, 0),
        ("affected", vec!["metadata-cannot-commit", STALLED, "metadata-server-down"])
    );
    assert_eq!(with_one_down(0, STALLED_MS).0, "degraded", "its log still works");
    assert_eq!(found(|r| waits(r, 1, 0, STALLED_MS)), ("affected", vec![STALLED]), "the leader applies nothing");
}

#[test]
fn a_server_without_a_report_is_judged_by_its_acknowledgments() {
    let late = |wait| found(|r| r.nodes[1].progress.acknowledgment_wait_ms = Some(wait));
    assert_eq!(
        [late(STALLED_MS - 1), late(STALLED_MS)],
        [("ok", vec![]), ("degraded", vec!["metadata-server-behind"])]
    );
}

#[test]
fn the_network_is_blamed_only_if_nothing_else_explains_a_missing_leader() {
    let advice = |leader: Option<u64>, responding: &[u64], change: &dyn Fn(&mut Report)| {
        let servers = (1..=3).map(|number| {
            let address = SocketAddr::from(([127, 0, 0, 1], number as u16));
            let (node, name) = (MetadataNodeId(number), format!("meta{number}"));
            let member = MetadataMember { node, incarnation: Incarnation(1), name, address };
            let local = LocalStatus {
                member,
                leader: leader.map(MetadataNodeId),
                term: 1,
                applied_index: 1,
                wall_nanos: 0,
                upgrade: Default::default(),
                refused_peers: Vec::new(),
            };
            (address, responding.contains(&number).then_some(local))
        });
        let mut report = Report::without_leader(servers, String::new());
        change(&mut report);
        assess(&report).to_string()
    };
    assert!(advice(None, &[1, 2, 3], &|_| ()).contains("check the network"));
    assert!(advice(Some(1), &[1], &|_| ()).contains("start the metadata servers"), "it is alone");
    let silent = advice(Some(1), &[1, 2, 3], &|_| ());
    assert!(silent.contains("still follow meta1") && !silent.contains("check the network"), "{silent}");
    assert!(advice(Some(1), &[2, 3], &|_| ()).contains("still follow server 1"));
    for leader in [None, Some(1)] {
        let stalled = advice(leader, &[1, 2, 3], &|r| waits(r, 1, 0, 9000));
        assert!(stalled.contains("in /disk1") && !stalled.contains("network"), "{stalled}");
    }
}
