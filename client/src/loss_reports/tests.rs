//! Reports of losses, with a real directory and a leader that is a closure.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use cairn_proto::clock::Timestamp;
use cairn_proto::extent::{Extent, ExtentContent, NewExtent};
use cairn_proto::ids::{InodeId, TableEpoch};
use cairn_proto::protocol::losses::{LossReceipt, LossReport, MAX_NAMED_LOSSES, MAX_PATHS_PER_RECEIPT};
use cairn_proto::protocol::metadata::{AttributeChanges, LoggedOperation, Mutation, NewNode, RenameMode};
use parking_lot::Mutex;
use rustix::process::geteuid;
use tracing::instrument::WithSubscriber;

use super::*;
use crate::samples::name;

const USER: u32 = 1234;
const PHRASE: &str = "written data could not be committed and is lost";

#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl std::io::Write for Log {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Log {
    fn subscriber(&self) -> impl tracing::Subscriber + Send + Sync + 'static {
        let log = self.clone();
        tracing_subscriber::fmt().with_ansi(false).with_writer(move || log.clone()).finish()
    }

    fn text(&self) -> String {
        String::from_utf8(self.0.lock().clone()).unwrap()
    }
}

/// Reports to a leader that calls inode N `/fileN`, and returns the log and the reports that the leader received.
async fn reported(root: Option<&Path>, losses: Vec<Loss>) -> (String, Vec<LossReport>) {
    let (log, received) = (Log::default(), Mutex::new(Vec::new()));
    let ask = |message| {
        let MetadataRequest::ReportLosses { report, .. } = message else { panic!("{message:?}") };
        let paths = report.wanted.iter().map(|inode| Some(format!("/file{inode}").into_bytes())).collect();
        received.lock().push(report);
        std::future::ready(Ok(MetadataReply::Losses(LossReceipt { paths })))
    };
    let settings = MountSettings { recovery_directory: root.map(Path::to_owned), ..MountSettings::default() };
    report_through(ask, SessionId(7), &settings, "a conflict", losses, super::SAVE_TIMEOUT)
        .with_subscriber(log.subscriber())
        .await;
    (log.text(), received.into_inner())
}

fn file(inode: u64, data: &[(u64, &'static str)]) -> Loss {
    let data = data.iter().map(|(offset, text)| (*offset, Bytes::from(*text))).collect();
    Loss::File { inode: InodeId(inode), owner: Some(USER), data }
}

fn files(count: usize) -> Vec<Loss> {
    (0..count).map(|number| file(number as u64 + 2, &[(0, "abc")])).collect()
}

fn logged(inode: Option<u64>, mutation: Mutation) -> LoggedOperation {
    LoggedOperation { time: Timestamp::default(), inode: inode.map(InodeId), user: None, mutation }
}

fn create(inode: u64, parent: u64, text: &'static str, node: NewNode) -> LoggedOperation {
    let (parent, name) = (InodeId(parent), name(text));
    let (mode, umask, uid, gid, exclusive, open, exclusive_lease) = (0o644, 0, USER, 0, true, None, false);
    logged(
        Some(inode),
        Mutation::Create { parent, name, node, mode, umask, uid, gid, exclusive, open, exclusive_lease },
    )
}

fn commit(inode: u64, text: &'static str) -> LoggedOperation {
    let extent = Extent { offset: 0, length: text.len() as u64, content: ExtentContent::Inline(text.into()) };
    let (inode, extents) = (InodeId(inode), vec![NewExtent { extent, missed: Vec::new(), table: TableEpoch(0) }]);
    logged(
        None,
        Mutation::Commit { inode, extents, append: false, minimum_size: 0, mtime: None, clear_suid_sgid: false },
    )
}

/// Returns the only report of a user.
fn report_of(root: &Path, user: u32) -> PathBuf {
    let found: Vec<_> = fs::read_dir(root.join(user.to_string())).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(found.len(), 1, "{found:?}");
    found[0].clone()
}

fn manifest_of(root: &Path, user: u32) -> String {
    fs::read_to_string(report_of(root, user).join("manifest.txt")).unwrap()
}

#[tokio::test]
async fn data_is_saved_at_its_offsets_and_only_for_its_owner() {
    let scratch = tempfile::tempdir().unwrap();
    let root = scratch.path().join("new/recovery");
    let other = Loss::File { inode: InodeId(6), owner: Some(USER + 1), data: vec![(0, "secret".into())] };
    let losses = vec![file(5, &[(2, "ab"), (4, "c"), (8 << 20, "end")]), other, file(8, &[])];
    let (log, received) = reported(Some(&root), losses).await;
    let directory = report_of(&root, USER);
    let data = fs::read(directory.join("5.data")).unwrap();
    assert_eq!((&data[..6], &data[8 << 20..]), (&b"\0\0abc\0"[..], &b"end"[..]));
    assert!(fs::metadata(directory.join("5.data")).unwrap().blocks() * 512 < 1 << 20);
    let manifest = manifest_of(&root, USER);
    let entry = "path: /file5\ninode: 5\nlost: data\nranges: 2-5 8388608-8388611\ndata file: 5.data\n";
    assert!(manifest.contains(entry) && manifest.contains("reason: a conflict\n"), "{manifest}");
    assert!(manifest.contains("path: /file8\ninode: 8\nlost: attributes\n") && !manifest.contains("file6"));
    assert_eq!(fs::read(report_of(&root, USER + 1).join("6.data")).unwrap(), b"secret");
    let owner = if geteuid().is_root() { USER } else { geteuid().as_raw() };
    let (top, manifest, data) = (root.join("1234"), directory.join("manifest.txt"), directory.join("5.data"));
    for (path, mode) in [(&top, 0o700), (&directory, 0o700), (&manifest, 0o600), (&data, 0o600)] {
        let found = fs::metadata(path).unwrap();
        assert_eq!((found.uid(), found.permissions().mode() & 0o7777), (owner, mode), "{path:?}");
    }
    let line = log.lines().find(|line| line.contains("path=/file5")).unwrap();
    for part in [PHRASE, "ERROR", "lost_bytes=6", "a conflict", "`sync FILE`", data.to_str().unwrap()] {
        assert!(line.contains(part), "{part}: {line}");
    }
    let manifest = manifest_of(&root, USER);
    for warning in ["overwrites what others have written", "did not change", "must be appended again"] {
        assert!(line.contains(warning) && manifest.contains(warning), "{warning}: {line}\n{manifest}");
    }
    let pattern = format!("{}/*/{}", root.display(), directory.file_name().unwrap().display());
    assert_eq!((received[0].count, received[0].lost_bytes, &received[0].recovery), (3, 12, &Some(pattern)));
}

#[tokio::test]
async fn a_file_that_was_never_created_gets_its_name_and_data_from_the_operations() {
    let root = tempfile::tempdir().unwrap();
    let (parent, new_parent, mode) = (InodeId(20), InodeId(20), RenameMode::Replace);
    let changes = AttributeChanges { size: Some(4), ..AttributeChanges::default() };
    let rename = Mutation::Rename { parent, name: name("draft"), new_parent, new_name: name("final"), mode };
    let operations = vec![
        create(20, 9, "new", NewNode::Directory),
        create(21, 20, "draft", NewNode::File),
        commit(21, "old text"),
        logged(None, Mutation::SetAttributes { inode: InodeId(21), changes }),
        LoggedOperation { user: Some(USER), ..logged(None, rename) },
        logged(None, Mutation::Unlink { parent: InodeId(9), name: name("stored") }),
        logged(None, Mutation::GiveUpExclusive { inodes: vec![InodeId(9)] }),
    ];
    let buffer = Loss::File { inode: InodeId(21), owner: Some(USER), data: vec![(0, "n".into())] };
    let losses = vec![buffer, Loss::Operations(operations), Loss::Locks { inode: InodeId(3), owner: None }];
    let (log, received) = reported(Some(root.path()), losses).await;
    assert_eq!(fs::read(report_of(root.path(), USER).join("21.data")).unwrap(), b"nld ");
    let manifest = manifest_of(root.path(), USER);
    assert!(manifest.contains("path: /file9/new/final\ninode: 21\nlost: data\nranges: 0-4\n"), "{manifest}");
    assert!(manifest.contains("/file9/new/draft\ninode: 21\nlost: operation\noperation: rename to /file9/new/final\n"));
    let own = manifest_of(root.path(), geteuid().as_raw());
    assert!(own.contains("path: /file9/stored\nlost: operation\noperation: remove\n"), "{own}");
    assert!(own.contains("path: /file3\ninode: 3\nlost: locks\n"), "{own}");
    assert_eq!((received[0].count, &received[0].wanted), (7, &vec![InodeId(9), InodeId(3)]));
    assert_eq!(log.matches("ERROR").count(), 7, "{log}");
}

#[tokio::test]
async fn a_name_stays_text() {
    let root = tempfile::tempdir().unwrap();
    let forged = create(20, 1, "a\npath: b\u{1b}[2J", NewNode::Symlink("c\nlost: d".into()));
    let (log, _) = reported(Some(root.path()), vec![Loss::Operations(vec![forged])]).await;
    let manifest = manifest_of(root.path(), USER);
    assert_eq!((manifest.matches("\npath: ").count(), manifest.matches("\nlost: ").count()), (1, 1), "{manifest}");
    assert!(manifest.contains("path: $'/a\\npath: b\\x1b[2J'") && !manifest.contains('\u{1b}'), "{manifest}");
    assert!(log.lines().count() == 1 && !log.contains('\u{1b}'), "{log}");
}

#[tokio::test]
async fn data_is_saved_before_the_leader_is_asked_and_even_if_it_refuses() {
    let root = tempfile::tempdir().unwrap();
    let settings = MountSettings { recovery_directory: Some(root.path().to_owned()), ..MountSettings::default() };
    let ask = |_| {
        assert_eq!(fs::read(report_of(root.path(), USER).join("2.data")).unwrap(), b"abc");
        std::future::ready(Err(ClientError::Refused { reason: "the certificate is revoked".to_owned() }))
    };
    let log = Log::default();
    report_through(ask, SessionId(7), &settings, "evicted", files(1), super::SAVE_TIMEOUT)
        .with_subscriber(log.subscriber())
        .await;
    assert!(manifest_of(root.path(), USER).contains("path: <inode 2>\n"));
    assert!(log.text().contains("the certificate is revoked") && log.text().contains(PHRASE), "{}", log.text());
}

#[tokio::test(start_paused = true)]
async fn a_silent_leader_delays_the_report_only_briefly() {
    let (log, begun, settings) = (Log::default(), tokio::time::Instant::now(), MountSettings::default());
    let reporting =
        report_through(|_| std::future::pending(), SessionId(7), &settings, "evicted", files(1), super::SAVE_TIMEOUT);
    reporting.with_subscriber(log.subscriber()).await;
    assert_eq!(begun.elapsed(), PATHS_TIMEOUT);
    assert!(log.text().contains(PHRASE) && log.text().contains("recovery=none"), "{}", log.text());
}

#[tokio::test]
async fn the_log_and_the_messages_are_bounded() {
    for (count, summaries, requests) in
        [(MAX_LOGGED, 0, 1), (MAX_LOGGED + 1, 1, 1), (MAX_PATHS_PER_RECEIPT, 1, 1), (MAX_PATHS_PER_RECEIPT + 1, 1, 2)]
    {
        let (log, received) = reported(None, files(count)).await;
        assert_eq!((log.matches(PHRASE).count(), log.matches("further changes").count()), (MAX_LOGGED, summaries));
        assert_eq!((received.len(), received[0].named.len()), (requests, MAX_NAMED_LOSSES));
        assert_eq!(received.iter().map(|report| report.wanted.len()).sum::<usize>(), count);
        assert!(received.iter().all(|report| report.id == received[0].id && report.count == count as u64));
    }
    assert_eq!(reported(None, Vec::new()).await, (String::new(), Vec::new()));
}

#[test]
fn every_file_is_saved_with_either_kind_of_sync() {
    for count in [recovery::MAX_SEPARATE_SYNCS, recovery::MAX_SEPARATE_SYNCS + 1] {
        let root = tempfile::tempdir().unwrap();
        assert_eq!(saved(root.path(), files(count)).failures.len(), 0);
        assert_eq!(fs::read_dir(report_of(root.path(), USER)).unwrap().count(), count + 1);
    }
}

fn recovery_in(root: &Path, losses: Vec<Loss>) -> Recovery {
    let manifest = Manifest { time: Timestamp::default(), session: SessionId(7), reason: "evicted".to_owned() };
    Recovery::new(root.to_owned(), manifest, Arc::new(inventory::list(losses)))
}

fn saved(root: &Path, losses: Vec<Loss>) -> Outcome {
    recovery_in(root, losses).save()
}

#[test]
fn no_symlink_is_followed_and_no_directory_of_another_user_is_used() {
    let scratch = tempfile::tempdir().unwrap();
    let (root, elsewhere) = (scratch.path().join("recovery"), scratch.path().join("elsewhere"));
    fs::create_dir(&elsewhere).unwrap();
    symlink(&elsewhere, &root).unwrap();
    assert!(saved(&root, files(1)).failures[&0].contains("is a symlink"));
    fs::remove_file(&root).unwrap();
    fs::create_dir(&root).unwrap();
    symlink(&elsewhere, root.join("1234")).unwrap();
    assert!(saved(&root, files(1)).failures[&0].contains("is a symlink"));
    fs::remove_file(root.join("1234")).unwrap();

    // The user replaces entries while the client waits for the leader.
    let recovery = recovery_in(&root, files(1));
    let outcome = recovery.save();
    let directory = report_of(&root, USER);
    symlink(elsewhere.join("file"), directory.join("manifest.tmp")).unwrap();
    recovery.add_paths(&KnownPaths::new(), &outcome);
    fs::remove_dir_all(&directory).unwrap();
    symlink(&elsewhere, &directory).unwrap();
    recovery.add_paths(&KnownPaths::new(), &outcome);
    assert_eq!(fs::read_dir(&elsewhere).unwrap().count(), 0);
    assert_eq!(fs::metadata(&elsewhere).unwrap().uid(), geteuid().as_raw());

    if geteuid().is_root() {
        chown(root.join("1234"), Some(USER + 1), None).unwrap();
        assert!(saved(&root, files(1)).failures[&0].contains("belongs to another user"));
    }
}

#[tokio::test]
async fn what_cannot_be_saved_is_logged_and_not_announced_as_saved() {
    let scratch = tempfile::tempdir().unwrap();
    let unusable = scratch.path().join("file");
    fs::write(&unusable, "").unwrap();
    let (log, received) = reported(Some(&unusable), files(1)).await;
    assert!(log.contains("recovery=none") && received[0].recovery.is_none(), "{log}");
    let log = Log::default();
    tracing::subscriber::with_default(log.subscriber(), || saved(&unusable, files(1)));
    assert!(log.text().contains("cannot save lost changes") && log.text().contains("--recovery-dir"));

    // No file system accepts this offset, but the other file is still saved.
    let losses = vec![file(2, &[(0, "a"), (i64::MAX as u64, "b")]), file(3, &[(0, "c")])];
    reported(Some(scratch.path()), losses).await;
    let (directory, manifest) = (report_of(scratch.path(), USER), manifest_of(scratch.path(), USER));
    assert!(!directory.join("2.data").exists() && directory.join("3.data").exists());
    assert!(manifest.contains("not saved: ") && !manifest.contains("2.data"), "{manifest}");
}
