//! The status for readers who are not authenticated. It has no path or file name of a user, no mount point, and no error
//! text that could quote one.
//!
//! The patterns in this module name every field, so that a new field does not compile without a decision. The findings
//! are derived afterwards, and thus cannot repeat what was removed.

use cairn_proto::protocol::status_report::MissingPart;
use cairn_proto::protocol::workers::FailingWorker;

use super::cut_off::CutOffView;
use super::health::Assessed;
use super::losses::{LossView, LostPath, MappingView};
use super::quotas::UsageView;
use super::report::{Report, SessionReport};
use super::snapshot_health::{OverdueScheduleView, ReceivedView};
use super::stops::{StopView, StoppedView};
use super::text::json_text;
use super::trash::RiskView;

/// Replaces a text that cannot be null.
const WITHHELD: &str = "(see `cairnctl status`)";

/// Returns a report and its assessment as JSON that anybody may read.
pub fn public_json(mut report: Report) -> String {
    withhold(&mut report);
    json_text(&Assessed::of(&report))
}

fn withhold(report: &mut Report) {
    let Report {
        sessions,
        programs,
        cut_off,
        quotas,
        trash_risk,
        snapshot_health,
        failing_workers,
        losses,
        shared_mappings,
        stopped,
        mounts,
        unknown,
        // The other fields hold only numbers, and what concerns servers and certificates.
        cluster: _,
        leader: _,
        followed: _,
        term: _,
        applied_index: _,
        feature_level: _,
        migration: _,
        refused_peers: _,
        table_epoch: _,
        moving_partitions: _,
        replicas: _,
        fallback_replicas: _,
        under_replicated: _,
        copies: _,
        stored_data: _,
        waiting_work: _,
        refused: _,
        repair: _,
        availability: _,
        certificates: _,
        access: _,
        write_reserve: _,
        account: _,
        space: _,
        metadata_space: _,
        snapshots: _,
        trash: _,
        s3: _,
        slow_disks: _,
        maintenance: _,
        nodes: _,
        gateway: _,
        target: _,
        problem: _,
    } = report;
    *mounts = None;
    for MissingPart { reason, name: _ } in unknown {
        *reason = WITHHELD.to_owned();
    }
    for SessionReport { client, session: _, silent_ms: _, open_files: _, blocking_ms: _, program: _ } in sessions {
        keep_host(client);
    }
    programs.names_mut().for_each(keep_host);
    for CutOffView { client, session: _, servers: _ } in cut_off.iter_mut().flatten() {
        keep_host(client);
    }
    for UsageView { path, inode: _, used_bytes: _, used_inodes: _, limit_bytes: _, limit_inodes: _, used_percent: _ } in
        quotas.iter_mut().flat_map(|quotas| &mut quotas.fullest)
    {
        *path = None;
    }
    if let Some(RiskView { most_blocks, most_entries, disks: _, entry_limit: _ }) = trash_risk {
        (*most_blocks, *most_entries) = (None, None);
    }
    if let Some(health) = snapshot_health {
        for OverdueScheduleView { path, cause, inode: _, overdue_s: _ } in &mut health.schedules {
            (*path, *cause) = (None, WITHHELD.to_owned());
        }
        health.received.iter_mut().for_each(withhold_received);
    }
    for FailingWorker { error, name: _, task: _, failing_s: _ } in failing_workers.iter_mut().flatten() {
        *error = WITHHELD.to_owned();
    }
    losses.iter_mut().flatten().for_each(withhold_loss);
    for MappingView { client, path, time_s: _ } in shared_mappings.iter_mut().flatten() {
        keep_host(client);
        *path = WITHHELD.to_owned();
    }
    for StoppedView { client, stops, session: _, count: _ } in stopped.iter_mut().flatten() {
        keep_host(client);
        for StopView { path, processes, user: _, kind: _, effect: _, remedy: _ } in stops {
            (*path, *processes) = (WITHHELD.to_owned(), Vec::new());
        }
    }
}

fn withhold_received(received: &mut ReceivedView) {
    let ReceivedView {
        path,
        snapshot,
        inode: _,
        snapshot_age_s: _,
        transfer_age_s: _,
        transfers: _,
        expected_within_s: _,
        overdue: _,
    } = received;
    (*path, *snapshot) = (None, None);
}

fn withhold_loss(loss: &mut LossView) {
    let LossView { client, reason, recovery, paths, time_s: _, session: _, certificate: _, count: _, lost_bytes: _ } =
        loss;
    client.iter_mut().for_each(keep_host);
    let paths = paths.iter_mut().map(|LostPath { path, lost: _ }| path);
    paths.chain([reason]).chain(recovery).for_each(|text| *text = WITHHELD.to_owned());
}

/// Shortens the name of a client, which is `HOST:MOUNT_POINT (CERTIFICATE)`.
fn keep_host(client: &mut String) {
    client.truncate(client.find([':', '/']).unwrap_or(client.len()));
}

#[cfg(test)]
mod tests {
    use cairn_proto::protocol::Role;
    use cairn_proto::protocol::programs::{Member, Program};

    use super::super::programs::Programs;
    use super::super::quotas::QuotasView;
    use super::super::snapshot_health::SnapshotHealthView;
    use super::super::stops::ProcessView;
    use super::super::trash::SourceView;
    use super::*;

    #[test]
    fn every_finding_remains_but_none_of_the_names() {
        let (secret, client) = (|| "/secret".to_owned(), || "host7:/home/secret (a-mount)".to_owned());
        let source = Some(SourceView { path: secret(), count: 1, sampled: 1 });
        let full = UsageView {
            inode: 7,
            path: Some(secret()),
            used_bytes: 1,
            used_inodes: 1,
            limit_bytes: Some(1),
            limit_inodes: None,
            used_percent: Some(100),
        };
        let received = ReceivedView {
            inode: 8,
            path: Some(secret()),
            snapshot: Some(secret()),
            snapshot_age_s: Some(1),
            transfer_age_s: None,
            transfers: 1,
            expected_within_s: Some(1),
            overdue: true,
        };
        let loss = LossView {
            time_s: 1,
            session: 1,
            certificate: "a-mount".to_owned(),
            client: Some(client()),
            reason: secret(),
            recovery: Some(secret()),
            count: 1,
            lost_bytes: 1,
            paths: vec![LostPath { path: secret(), lost: "data" }],
        };
        let processes = vec![ProcessView { pid: 1, command: secret() }];
        let stop = StopView { user: None, kind: "file", path: secret(), processes, effect: "", remedy: "" };
        let member = |release: &str| {
            let program = Some(Program { release: release.to_owned(), wire: release.to_owned(), feature_level: None });
            Member { role: Role::Mount, name: client(), session: None, program, room: None }
        };
        let report = Report {
            leader: Some("meta1".to_owned()),
            sessions: vec![SessionReport {
                session: 1,
                client: client(),
                silent_ms: Some(60_000),
                open_files: 0,
                blocking_ms: None,
                program: None,
            }],
            programs: Programs::of(&["0.1.0", "0.2.0"].map(member)),
            cut_off: Some(vec![CutOffView { session: 1, client: client(), servers: Vec::new() }]),
            quotas: Some(QuotasView { count: 1, nearly_full: 1, full: 1, fullest: vec![full], counting: false }),
            trash_risk: Some(RiskView {
                disks: Vec::new(),
                most_blocks: source.clone(),
                entry_limit: Some(1),
                most_entries: source,
            }),
            snapshot_health: Some(SnapshotHealthView {
                overdue_schedules: 1,
                receiving_directories: 1,
                overdue_transfers: 1,
                schedules: vec![OverdueScheduleView { inode: 9, path: Some(secret()), overdue_s: 1, cause: secret() }],
                received: vec![received],
            }),
            failing_workers: Some(vec![FailingWorker {
                name: "a".into(),
                task: "b".into(),
                failing_s: 1,
                error: secret(),
            }]),
            losses: Some(vec![loss]),
            unknown: vec![MissingPart { name: "trash".to_owned(), reason: secret() }],
            shared_mappings: Some(vec![MappingView { time_s: 1, client: client(), path: secret() }]),
            stopped: Some(vec![StoppedView { session: 1, client: client(), count: 1, stops: vec![stop] }]),
            ..Report::default()
        };
        let (whole, public) = (json_text(&Assessed::of(&report)), public_json(report));
        assert!(whole.contains("secret") && !public.contains("secret"), "{public}");
        assert!(public.contains("\"host7\"") && public.contains("directory 7"), "{public}");
        let findings =
            |json: &str| Vec::from_iter(json.lines().filter(|line| line.contains("\"id\"")).map(str::to_owned));
        assert!(findings(&public).len() >= 9, "{public}");
        assert_eq!(findings(&public), findings(&whole));
    }
}
