//! What the status says during and after an upgrade.

use cairn_proto::clock::Timestamp;
use cairn_proto::ids::{Incarnation, MetadataNodeId};
use cairn_proto::protocol::admin::{Checkpoint, LocalStatus, MetadataMember, Upgrade};
use cairn_proto::protocol::refused_servers::RefusedPeer;
use cairn_proto::protocol::{PROTOCOL, Protocol};

use super::*;
use crate::cluster_report::upgrade::RefusedPeerView;

const STEP: &str = "step 4 of 6, counting (37%)";

fn local(node: u64, leader: Option<u64>, migration: Option<&str>) -> LocalStatus {
    let (name, address) = (format!("meta{node}"), SocketAddr::from(([127, 0, 0, 1], 7000)));
    LocalStatus {
        member: MetadataMember { node: MetadataNodeId(node), incarnation: Incarnation(1), name, address },
        leader: leader.map(MetadataNodeId),
        term: 1,
        applied_index: 1,
        wall_nanos: 0,
        upgrade: Upgrade { migration: migration.map(str::to_owned), checkpoint: None },
        refused_peers: Vec::new(),
    }
}

fn peer(certificate: Option<(Role, &str)>, silent_ms: u64) -> RefusedPeer {
    let certificate = certificate.map(|(role, name)| (role, name.to_owned()));
    RefusedPeer { address: [192, 0, 2, 9].into(), certificate, protocol: Protocol(6), silent_ms }
}

fn leaderless(locals: [Option<LocalStatus>; 3]) -> Report {
    Report::without_leader(locals.map(|local| (SocketAddr::from(([127, 0, 0, 1], 7000)), local)), String::new())
}

fn identifiers(report: &Report) -> Vec<&'static str> {
    assess(report).findings.iter().map(|finding| finding.id).collect()
}

/// Lets two servers report the same peer.
pub(super) fn refuse(report: &mut Report, certificate: Option<(Role, &str)>) {
    let locals =
        [9000, 3000].map(|ms| LocalStatus { refused_peers: vec![peer(certificate, ms)], ..local(1, None, None) });
    report.refused_peers = Some(RefusedPeerView::all(&locals));
}

#[test]
fn a_migration_is_shown_with_the_progress_of_the_leader() {
    let follower = Some(local(1, Some(2), Some("step 1")));
    let report = leaderless([follower.clone(), Some(local(2, Some(2), Some(STEP))), None]);
    assert_eq!(identifiers(&report), ["migrating"]);
    assert_eq!(Assessed::of(&report).to_string().matches(STEP).count(), 2, "{report}");
    assert_eq!(serde_json::to_value(&report).unwrap()["migration"], STEP);

    let finished = leaderless([follower, Some(local(2, Some(2), None)), None]);
    assert_eq!((identifiers(&finished), finished.migration), (vec!["no-leader"], None));
}

#[test]
fn one_upgraded_server_among_older_ones_waits_for_them() {
    let refused_peers = vec![peer(Some((Role::Metadata, "meta2")), 0)];
    let report = leaderless([Some(LocalStatus { refused_peers, ..local(1, None, Some(STEP)) }), None, None]);
    assert_eq!(identifiers(&report), ["no-leader", "protocol-refused"]);
    let text = Assessed::of(&report).to_string();
    assert!(text.contains("it waits for a leader") && text.contains("upgrade the other metadata servers"), "{text}");
    assert_eq!(leaderless([None, None, None]).refused_peers, None);
}

#[test]
fn a_checkpoint_is_no_problem_and_that_of_a_silent_server_is_unknown() {
    let mut keeping = local(1, Some(1), None);
    let expires = Some(Timestamp { seconds: 86_400, nanos: 0 });
    keeping.upgrade.checkpoint = Some(Checkpoint { bytes: 3 << 20, expires });
    let report = leaderless([Some(keeping), Some(local(2, Some(1), None)), None]);
    let lines =
        ["meta1: a checkpoint of 3.0 MiB, until 1970-01-02 00:00:00 UTC", "meta2: no checkpoint", "7000: unknown"];
    assert!(lines.iter().all(|line| report.to_string().contains(line)), "{report}");
    let nodes = &serde_json::to_value(&report).unwrap()["nodes"];
    assert_eq!(nodes[0]["checkpoint"], serde_json::json!({ "bytes": 3 << 20, "expires_s": 86_400 }));
    assert_eq!([&nodes[1]["checkpoint_known"], &nodes[2]["checkpoint_known"]], [true, false]);
    assert_eq!(found(|other| other.nodes[0].checkpoint = report.nodes[0].checkpoint), ("ok", vec![]));
    assert!(!well().to_string().contains("rollback"));
}

#[test]
fn a_refused_server_is_named_with_both_releases_and_its_data_is_not_given_up() {
    let mut report = Report { copies: Some(copies(&[7, 0, 0])), ..well() };
    report.nodes[3].state = "down";
    refuse(&mut report, Some((Role::Chunk, "chunk1")));
    let text = assess(&report).to_string();
    let refusal = "and refuse chunk1 at 192.0.2.9 (Cairn 0.6.0, cairn/6, last seen 3 seconds ago).";
    for part in [&format!("the protocol of Cairn {}", PROTOCOL.release()), refusal, "upgrade.md"] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert!(!text.contains("delete them") && !text.contains("systemctl start"), "{text}");
}

#[test]
fn a_peer_without_a_certificate_is_only_listed() {
    let mut report = well();
    refuse(&mut report, None);
    assert!(identifiers(&report).is_empty() && report.to_string().contains("refused   an unknown peer at 192.0.2.9"));
}
