//! The exemption of a restore from quotas, and the settings of removed directories.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::FsError;
use cairn_proto::protocol::metadata::NewNode;
use cairn_proto::protocol::quotas::{Quota, Usage};
use cairn_proto::protocol::snapshots::Schedule;
use cairn_proto::storage_class::StorageClass;
use cairn_proto::tunables::Tunables;

use super::golden_records::assert_golden;
use super::tree::Files;
use crate::command::{Action, Outcome, RestoreChange};
use crate::migrate::rules::Rule;
use crate::records::{self, DirectorySettings, Restore};
use crate::restores;
use crate::test_kit::builders::{ROOT, allocation, creation, move_to, remove_directory};

const REFUSED: Result<(), FsError> = Err(FsError::QuotaExceeded);
const SCHEDULE: Schedule = Schedule { every_s: 60, keep_last: 1, hourly: 2, daily: 3, weekly: 4, monthly: 5 };
const QUOTA: Quota = Quota { bytes: Some(6), inodes: Some(7) };

fn limit(files: &mut Files, directory: InodeId, quota: Quota) {
    assert_eq!(files.machine.act(Action::SetQuota { directory, quota, manager: None }), Outcome::Done);
}

fn begin(files: &mut Files, directory: InodeId, granted: InodeId, growth: Usage) -> Outcome {
    files.machine.act(Action::ChangeRestore(RestoreChange::Begin {
        session: files.session,
        directory,
        granted,
        growth,
    }))
}

#[test]
fn an_exemption_covers_one_session_in_one_directory_until_it_ends() {
    let mut files = Files::at_level(Rule::Restores.level());
    let (top, beside) = (files.directory(ROOT, "top"), files.directory(ROOT, "beside"));
    let (nested, session) = (files.directory(top, "nested"), files.session);
    files.file(top, "moved");
    for directory in [top, beside, nested] {
        limit(&mut files, directory, Quota { bytes: Some(0), inodes: Some(0) });
    }
    assert_eq!(files.attempt(move_to(top, "moved", nested)), REFUSED);
    assert_eq!(begin(&mut files, top, beside, Usage::default()), Outcome::NotApplicable, "outside the grant");
    assert_eq!(begin(&mut files, top, ROOT, Usage::default()), Outcome::Done);
    assert_eq!(files.attempt(move_to(top, "moved", nested)), Ok(()));
    assert_eq!(files.attempt(creation(top, "new", NewNode::Directory)), Ok(()));
    assert_eq!(files.attempt(creation(beside, "new", NewNode::File)), REFUSED);
    assert_eq!(files.attempt(move_to(nested, "moved", beside)), REFUSED);
    let other = files.machine.open_session();
    assert_eq!(files.machine.mutate(other, creation(top, "other", NewNode::File)).map(drop), REFUSED);
    files.machine.check();

    files.machine.act(Action::ChangeRestore(RestoreChange::End { session }));
    assert_eq!(files.attempt(creation(top, "late", NewNode::File)), REFUSED);
    begin(&mut files, top, ROOT, Usage::default());
    files.machine.act(Action::EndSession { session });
    assert_eq!(begin(&mut files, top, ROOT, Usage::default()), Outcome::NotApplicable);
    files.machine.check();
}

#[test]
fn a_quota_on_the_granted_directory_yields_only_by_the_stated_growth() {
    let mut files = Files::at_level(Rule::Restores.level());
    let granted = files.directory(ROOT, "granted");
    let top = files.directory(granted, "top");
    let (nested, file) = (files.directory(top, "nested"), files.make(top, "file", NewNode::File));
    limit(&mut files, granted, Quota { bytes: Some(1024), inodes: Some(3) });
    limit(&mut files, nested, Quota { bytes: Some(0), inodes: Some(0) });
    assert_eq!(begin(&mut files, top, granted, Usage { bytes: 4096, inodes: 2 }), Outcome::Done);
    assert_eq!(files.attempt(allocation(file, 0, 4097)), REFUSED);
    assert_eq!(files.attempt(allocation(file, 0, 4096)), Ok(()));
    assert_eq!(files.attempt(creation(top, "first", NewNode::File)), Ok(()));
    assert_eq!(files.attempt(creation(top, "second", NewNode::Directory)), Ok(()));
    for node in [NewNode::File, NewNode::Directory] {
        assert_eq!(files.attempt(creation(top, "third", node)), REFUSED);
    }
    limit(&mut files, granted, Quota { bytes: Some(0), inodes: Some(0) });
    assert_eq!(files.attempt(move_to(top, "file", nested)), Ok(()), "a move within the directory adds nothing");
    files.machine.check();
}

#[test]
fn level_6_has_no_exemption_and_keeps_no_settings() {
    let mut files = Files::at_level(Rule::Restores.level() - 1);
    let top = files.directory(ROOT, "top");
    let removed = files.directory(top, "removed");
    let snapshot = files.snapshot(top);
    limit(&mut files, removed, QUOTA);
    limit(&mut files, top, Quota { bytes: None, inodes: Some(0) });
    assert_eq!(begin(&mut files, top, ROOT, Usage::default()), Outcome::NotApplicable);
    assert_eq!(files.attempt(creation(top, "new", NewNode::File)), REFUSED);
    files.mutate(remove_directory(top, "removed"));
    let last = restores::last_settings(&files.machine.base, ROOT, snapshot, removed).unwrap();
    assert_eq!(last, Some(DirectorySettings::default()));
}

#[test]
fn the_last_settings_of_a_removed_directory_stay_as_long_as_a_snapshot_shows_it() {
    let mut files = Files::at_level(Rule::Restores.level());
    let (top, beside) = (files.directory(ROOT, "top"), files.directory(ROOT, "beside"));
    let original = files.directory(top, "original");
    let snapshot = files.snapshot(top);
    limit(&mut files, original, QUOTA);
    files.machine.act(Action::SetSnapshotSchedule { directory: original, schedule: Some(SCHEDULE) });
    files.machine.act(Action::SetReplicas { folder: original, replicas: Some(2) });
    let settings = DirectorySettings {
        quota: QUOTA,
        schedule: Some(SCHEDULE),
        class: Some(StorageClass::with_replicas(2)),
        is_bucket: false,
    };
    let last =
        |files: &Files, granted| restores::last_settings(&files.machine.base, granted, snapshot, original).unwrap();
    files.mutate(move_to(top, "original", beside));
    assert_eq!(last(&files, ROOT), Some(settings));
    files.mutate(remove_directory(beside, "original"));
    assert_eq!((last(&files, top), last(&files, beside)), (Some(settings), None));
    files.machine.check();

    let (copy, own) = (files.directory(top, "copy"), Quota { bytes: Some(1), inodes: None });
    limit(&mut files, copy, own);
    for (granted, outcome) in [(beside, Outcome::NotApplicable), (copy, Outcome::NotApplicable), (top, Outcome::Done)] {
        let add = RestoreChange::AddSettings { directory: copy, granted, settings };
        assert_eq!(files.machine.act(Action::ChangeRestore(add)), outcome);
    }
    assert_eq!(restores::settings_of(&files.machine.base, copy).unwrap(), DirectorySettings { quota: own, ..settings });
    files.delete(0);
    assert_eq!(files.history().records, 0);
    files.machine.check();
}

#[test]
fn a_survey_examines_one_page_of_quotas() {
    Tunables { server_page_entries: 2, ..Tunables::PRODUCTION }.install();
    let mut files = Files::at_level(Rule::Restores.level());
    let top = files.directory(ROOT, "top");
    let nested = files.directory(top, "nested");
    let has_nested = |files: &Files, of| restores::survey(&files.machine.base, of).unwrap().has_nested_quotas;
    limit(&mut files, nested, QUOTA);
    limit(&mut files, top, QUOTA);
    assert_eq!([top, nested].map(|of| has_nested(&files, of)), [true, false]);
    limit(&mut files, ROOT, QUOTA);
    assert!(has_nested(&files, nested));
}

#[test]
fn the_records_of_restores_keep_their_bytes() {
    let restore = Restore { directory: InodeId(2), granted: InodeId(3), allowance: Usage { bytes: 4, inodes: 5 } };
    let bytes = records::encode(&restore);
    assert_golden(&bytes, "01 0000000000000002 0000000000000003 0000000000000004 0000000000000005");
    assert_eq!(records::decode::<Restore>(&bytes).unwrap(), restore);
    let all = DirectorySettings {
        quota: QUOTA,
        schedule: Some(SCHEDULE),
        class: Some(StorageClass::with_replicas(2)),
        is_bucket: true,
    };
    let schedule = "000000000000003c 00000001 00000002 00000003 00000004 00000005";
    for (settings, golden) in [
        (DirectorySettings::default(), "01 00"),
        (all, &format!("01 1f 0000000000000006 0000000000000007 0102 00000000 {schedule}")),
    ] {
        let bytes = records::encode(&settings);
        assert_golden(&bytes, golden);
        assert_eq!(records::decode::<DirectorySettings>(&bytes).unwrap(), settings);
    }
}
