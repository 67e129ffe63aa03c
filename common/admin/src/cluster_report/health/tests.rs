//! Each thing that can be wrong, with what is said of it.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use cairn_proto::ids::PoolId;
use cairn_proto::pools::{Code, DiskLabel};
use cairn_proto::protocol::Role;
use cairn_proto::protocol::classes::{StoredData, StoredPool};
use cairn_proto::protocol::metadata_space::MetadataSpace;
use cairn_proto::protocol::programs::{Member, Program};
use cairn_proto::protocol::waiting_work::{WaitingWork, WorkKind};

use super::*;
use crate::cluster_report::certificates::{AccessView, CertificateView};
use crate::cluster_report::copies::CopiesView;
use crate::cluster_report::drains::DrainView;
use crate::cluster_report::nodes::{DiskView, NodeReport};
use crate::cluster_report::programs::Programs;
use crate::cluster_report::report::{AvailabilityView, MountReport, ReserveView, SessionReport};
use crate::cluster_report::slow_disks::SlowDiskView;
use crate::cluster_report::stored_data::StoredDataView;
use crate::cluster_report::text::json_text;
use crate::cluster_report::waiting_work::WaitingView;

mod layout;
mod progress;
mod refusals;
mod stopped_work;
mod upgrade;
mod wording;

const GIB: u64 = 1 << 30;

fn node(name: &str, role: &'static str, number: u64) -> NodeReport {
    let address = SocketAddr::from(([127, 0, 0, 1], 7000));
    let disk = DiskView {
        disk: number as u32,
        capacity_bytes: 100 * GIB,
        free_bytes: 50 * GIB,
        full: false,
        blocks: 9,
        damaged_blocks: 0,
        failure: None,
        drain: None,
    };
    let disks = if role == "chunk" { vec![disk] } else { Vec::new() };
    NodeReport { state: "up", disks, ..NodeReport::unknown(name.to_owned(), role, Some(number), address) }
}

#[test]
fn text_from_a_server_adds_no_lines_and_no_escape_codes() {
    let shown = |text: &str| {
        let mut report = well();
        (report.nodes[5].disks[0].failure, report.problem) = (Some(text.into()), Some(text.into()));
        format!("{}{}", Assessed::of(&report), json_text(&Assessed::of(&report)))
    };
    let forged = shown("EIO\nOK\u{1b}[2J\u{9b}");
    assert_eq!(forged.lines().count(), shown("EIO").lines().count(), "{forged}");
    assert!(forged.contains("EIO\\nOK\\u{1b}[2J") && !forged.contains(['\u{1b}', '\u{9b}']), "{forged}");
}

/// Three of everything, and all is well.
fn well() -> Report {
    let metadata = (1..=3).map(|number| node(&format!("meta{number}"), "metadata", number));
    let nodes = metadata.chain((1..=3).map(|number| node(&format!("chunk{number}"), "chunk", number))).collect();
    Report {
        leader: Some("meta1".into()),
        moving_partitions: Some(0),
        under_replicated: Some(0),
        copies: Some(copies(&[0, 0, 0])),
        availability: Some(AvailabilityView { partitions: 64, unwritable_partitions: 0, owners: vec![1, 2, 3] }),
        write_reserve: Some(ReserveView { budget_bytes: Some(GIB), granted_bytes: 0, full: false, full_mounts: 0 }),
        nodes,
        ..Report::default()
    }
}

fn copies(blocks_by_copies: &[u64]) -> CopiesView {
    CopiesView {
        fewest: 3,
        blocks_by_copies: blocks_by_copies.to_vec(),
        counted: true,
        damaged_files: vec![42],
        folder_replicas: Vec::new(),
        converting: false,
        replicas: 3,
    }
}

/// Returns the view of one healthy 2+1 pool on hard disks, after a change.
fn stored(change: impl FnOnce(&mut StoredData)) -> Option<StoredDataView> {
    let pool = StoredPool {
        pool: PoolId::with_code(Code::ALL[0]).with_label(Some(DiskLabel::Hdd)),
        has_blocks: true,
        has_class: true,
        tolerated: Some((1, 1)),
        missing_servers: 0,
        missing_labelled_servers: 0,
        confined_domains: None,
    };
    let mut data = StoredData { pools: vec![pool], have_reported: true, lost_backup_blocks: 0 };
    change(&mut data);
    Some(StoredDataView::of(&data, 3))
}

fn waiting(kind: WorkKind) -> Option<Vec<WaitingView>> {
    Some(vec![WaitingView::of(&WaitingWork { kind, cause: "chunk1 has no room".into(), remedy: "add disks".into() })])
}

fn certificate(role: &'static str, left_days: i64) -> CertificateView {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs() as i64;
    let warning = Some("the certificate of one ends on some day: make a new one".into());
    CertificateView { role, name: "one".into(), until_s: now + left_days * 24 * 3600 + 60, warning }
}

/// What is found after a change: the state, and the identifiers.
fn found(change: impl FnOnce(&mut Report)) -> (&'static str, Vec<&'static str>) {
    let mut report = well();
    change(&mut report);
    let health = assess(&report);
    (health.state, health.findings.iter().map(|finding| finding.id).collect())
}

/// One after another, each thing that can be wrong.
fn cases() -> Vec<(&'static str, Vec<&'static str>, &'static str)> {
    let mut cases = Vec::new();
    let mut case = |expected: &'static str, id: &'static str, change: &dyn Fn(&mut Report)| {
        let (state, ids) = found(change);
        assert_eq!(state, expected, "{id}");
        cases.push((state, ids, id));
    };
    case("affected", "no-leader", &|r| r.leader = None);
    case("affected", "lost-blocks", &|r| r.copies = Some(copies(&[1, 0, 0])));
    case("affected", "one-copy", &|r| r.copies = Some(copies(&[0, 1, 0])));
    case("degraded", "few-copies", &|r| r.copies = Some(copies(&[0, 0, 1])));
    case("degraded", "few-copies", &|r| (r.copies, r.under_replicated) = (None, Some(4)));
    case("degraded", "copies-unknown", &|r| r.copies = Some(CopiesView { counted: false, ..copies(&[0, 0, 0]) }));
    case("affected", "no-chunk-servers", &|r| r.availability = Some(AvailabilityView::default()));
    case("affected", "no-chunk-servers", &|r| {
        r.availability = Some(AvailabilityView::default());
        r.write_reserve.as_mut().unwrap().full = true;
    });
    case("affected", "writes-wait", &|r| r.availability.as_mut().unwrap().unwritable_partitions = 1);
    case("affected", "disks-full", &|r| r.write_reserve.as_mut().unwrap().full = true);
    case("degraded", "disks-nearly-full", &|r| r.nodes[3].disks[0].free_bytes = 9 * GIB);
    case("degraded", "metadata-server-down", &|r| r.nodes[1].state = "down");
    case("degraded", "metadata-server-behind", &|r| r.nodes[1].state = "learner");
    case("degraded", "metadata-server-behind", &|r| r.nodes[1].lag_entries = Some(100_000));
    case("degraded", "metadata-server-stalled", &|r| progress::waits(r, 2, 5000, 0));
    let revoked = AccessView { revoked_chunk_servers: vec!["chunk1".into()], ..AccessView::default() };
    case("degraded", "server-revoked", &|r| r.access = Some(revoked.clone()));
    case("ok", "key-records-optional", &|r| {
        r.access = Some(AccessView { admits_first_use: true, ..AccessView::default() })
    });
    case("degraded", "chunk-server-down", &|r| r.nodes[4].state = "down");
    case("ok", "empty-server-down", &|r| {
        r.nodes[4].state = "down";
        (r.nodes[4].disks[0].free_bytes, r.nodes[4].disks[0].damaged_blocks) = (0, 1);
        r.availability.as_mut().unwrap().owners = vec![1, 3];
    });
    case("degraded", "disk-failed", &|r| r.nodes[5].disks[0].failure = Some("EIO".into()));
    case("degraded", "damaged-copies", &|r| r.nodes[5].disks[0].damaged_blocks = 2);
    case("degraded", "disk-opening", &|r| r.nodes[5].state = "degraded");
    case("degraded", "slow-disk", &|r| {
        let slow = SlowDiskView { server: "chunk1".into(), disk: 1, sync_micros: 90_000, usual_micros: 900 };
        r.slow_disks = Some(vec![slow]);
    });
    case("degraded", "clocks-apart", &|r| r.nodes[2].clock_skew_ms = Some(-1500));
    case("ok", "certificate-ends", &|r| r.certificates = Some(vec![certificate("chunk", 100)]));
    case("degraded", "certificate-ends", &|r| r.certificates = Some(vec![certificate("chunk", 20)]));
    case("affected", "certificate-refused", &|r| r.certificates = Some(vec![certificate("chunk", -1)]));
    case("affected", "certificate-refused", &|r| r.certificates = Some(vec![certificate("chunk", 3000)]));
    case("degraded", "certificate-refused", &|r| r.certificates = Some(vec![certificate("mount", -1)]));
    case("degraded", "mount-silent", &|r| {
        let client = "host:/mnt".into();
        r.sessions = vec![SessionReport {
            session: 1,
            client,
            silent_ms: Some(9000),
            open_files: 0,
            blocking_ms: None,
            program: None,
        }];
    });
    for (verdict, id, silent_ms) in [("affected", "mount-blocking", 5000), ("degraded", "mount-silent", 5001)] {
        case(verdict, id, &|r| {
            let (client, silent_ms, blocking_ms) = ("host:/mnt".into(), Some(silent_ms), Some(46_000));
            r.sessions =
                vec![SessionReport { session: 1, client, silent_ms, open_files: 1, blocking_ms, program: None }];
        });
    }
    case("affected", "mount-dead", &|r| {
        let path = PathBuf::from("/mnt/a");
        r.mounts = Some(vec![MountReport { name: "mount1".into(), path, state: "dead", pid: None }]);
    });
    case("ok", "converting", &|r| r.copies = Some(CopiesView { converting: true, ..copies(&[0, 0, 0]) }));
    case("degraded", "work-waits", &|r| r.waiting_work = waiting(WorkKind::Copying));
    case("ok", "work-waits", &|r| r.waiting_work = waiting(WorkKind::Defragmentation));
    case("degraded", "backup-blocks-lost", &|r| r.stored_data = stored(|data| data.lost_backup_blocks = 1));
    case("degraded", "label-lacks-servers", &|r| {
        r.stored_data = stored(|data| data.pools[0].missing_labelled_servers = 1)
    });
    for (expected, domains) in [("degraded", 0), ("ok", 1)] {
        case(expected, "few-domains", &|r| {
            r.stored_data = stored(|data| data.pools[0].confined_domains = Some((domains, 2)))
        });
    }
    case("ok", "even-metadata-servers", &|r| drop(r.nodes.remove(2)));
    case("ok", "metadata-in-one-domain", &|r| {
        (r.nodes[3].failure_domain, r.nodes[4].failure_domain) = (Some("a".into()), Some("b".into()));
        r.nodes[4].address = SocketAddr::from(([127, 0, 0, 2], 7000));
    });
    case("degraded", "chunk-server-moved", &|r| refusals::refuse(r, "chunk2", true));
    case("ok", "chunk-server-refused", &|r| refusals::refuse(r, "chunk9", false));
    case("ok", "one-replica", &|r| r.replicas = Some(1));
    case("ok", "one-replica-retained", &|r| {
        r.stored_data = stored(|data| (data.pools[0].pool, data.pools[0].has_class) = (PoolId::with_replicas(1), false))
    });
    case("ok", "moving", &|r| r.moving_partitions = Some(5));
    for (id, state, waits_for) in [
        ("draining", "draining", None),
        ("drained", "drained", None),
        ("drain-waits", "draining", Some("why".to_owned())),
    ] {
        case("ok", id, &|r| {
            r.nodes[4].drain = Some(DrainView { state, moved_percent: 7, waits_for: waits_for.clone() })
        });
    }
    case("affected", "migrating", &|r| (r.followed, r.migration) = (r.leader.take(), Some("step 1".into())));
    case("degraded", "protocol-refused", &|r| upgrade::refuse(r, Some((Role::Mount, "laptop"))));
    case("ok", "protocol-refused", &|r| upgrade::refuse(r, Some((Role::Admin, "admin"))));
    case("ok", "versions-differ", &|r| {
        let member = |program| Member { role: Role::Chunk, name: "a".into(), session: None, program, room: None };
        let programs = [Program::own(None), Program { release: "99.0.0".into(), ..Program::own(None) }];
        r.programs = Programs::of(&programs.map(|program| member(Some(program))));
    });
    for (percent, expected) in [(9, "degraded"), (2, "affected")] {
        case(expected, "metadata-disk-full", &|r| {
            (r.nodes[1].data_free_bytes, r.nodes[1].data_capacity_bytes) = (Some(percent * GIB), Some(100 * GIB));
        });
    }
    // The floor of this disk is 20 MiB.
    for (expected, id, free_mib, is_full) in [
        ("degraded", "metadata-disk-full", 39, false),
        ("degraded", "metadata-disk-full", 1, false),
        ("affected", "metadata-full", 20, true),
    ] {
        case(expected, id, &|r| {
            r.metadata_space = Some(MetadataSpace { is_full, ..MetadataSpace::default() });
            (r.nodes[1].data_free_bytes, r.nodes[1].data_capacity_bytes) = (Some(free_mib << 20), Some(160 << 20));
        });
    }
    cases
}

#[test]
fn a_metadata_disk_with_twice_its_floor_is_no_finding() {
    let found = found(|r| {
        r.metadata_space = Some(MetadataSpace::default());
        (r.nodes[1].data_free_bytes, r.nodes[1].data_capacity_bytes) = (Some(40 << 20), Some(160 << 20));
    });
    assert_eq!(found, ("ok", vec![]));
}

#[test]
fn each_thing_that_is_wrong_is_found_alone() {
    assert_eq!(found(|_| ()), ("ok", vec![]));
    for (_, ids, id) in cases() {
        assert_eq!(ids, [id]);
    }
}

/// Scripts go by the identifiers, so each is explained.
#[test]
fn the_manual_names_every_identifier() {
    let page =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operations/status.md")).unwrap();
    let named: BTreeSet<&str> = cases().into_iter().map(|(_, _, id)| id).collect();
    let missing: Vec<&&str> = named.iter().filter(|id| !page.contains(&format!("`{id}`"))).collect();
    assert!(missing.is_empty(), "not in docs/operations/status.md: {missing:?}");
}

#[test]
fn a_server_down_says_how_many_more_may_go() {
    let text = |change: &dyn Fn(&mut Report)| {
        let mut report = well();
        change(&mut report);
        assess(&report).to_string()
    };
    let one = text(&|r| r.nodes[1].state = "down");
    assert!(one.contains("the metadata server meta2 is down: if one more fails, the cluster stops"), "{one}");
    let both = text(&|r| (r.nodes[1].state, r.nodes[4].state, r.copies) = ("down", "down", Some(copies(&[0, 0, 7]))));
    assert!(
        both.starts_with("DEGRADED") && both.contains("  3. ") && both.contains("the chunk server chunk2 is down"),
        "{both}"
    );
    let lost = text(&|r| r.copies = Some(copies(&[2, 0, 0])));
    assert!(lost.starts_with("AFFECTED") && lost.contains("find MOUNT -inum 42"), "{lost}");
}

#[test]
fn json_has_the_report_and_the_findings() {
    let mut report = well();
    report.nodes[4].state = "down";
    let assessed = Assessed::of(&report);
    let json: serde_json::Value = serde_json::from_str(&json_text(&assessed)).unwrap();
    assert_eq!((&json["leader"], &json["health"]["state"]), (&"meta1".into(), &"degraded".into()));
    let finding = &json["health"]["findings"][0];
    assert_eq!(
        [&finding["id"], &finding["severity"], &finding["subjects"][0]],
        ["chunk-server-down", "degraded", "chunk2"]
    );
}
