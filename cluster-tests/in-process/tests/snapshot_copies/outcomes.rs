//! An operation that succeeds has left the live directory equal to the snapshot, and a refused one has left no trace.

use std::io::Cursor;
use std::path::Path;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use crate::memory_cluster::{caller, impatient, look_up, mount, mount_under, name};
use cairn_client::api::Client;
use cairn_proto::ids::{InodeId, SnapshotUuid};
use cairn_proto::protocol::metadata::{AttributeChanges, NewNode, RenameMode, TimeChange};
use cairn_proto::protocol::snapshots::VisibleSnapshot;
use cairn_proto::tunables::Tunables;
use cairn_transfer::{
    Directory, Error, Options, Progress, Received, SnapshotAdmin, Stage, check_file, choose, receive_file_with,
    roll_back, send, send_with,
};
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::random_changes::RandomChanges;
use super::refusals::{Disturbed, RESULT, Setup, TAMPERINGS, tamper};
use super::site::{Site, data, send_file};

/// Polls an operation until it ends, or until a condition holds while it waits.
async fn run_until<T>(mut work: Pin<&mut impl Future<Output = T>>, mut stops: impl FnMut() -> bool) -> Option<T> {
    std::future::poll_fn(|context| match work.as_mut().poll(context) {
        Poll::Ready(outcome) => Poll::Ready(Some(outcome)),
        Poll::Pending if stops() => Poll::Ready(None),
        Poll::Pending => Poll::Pending,
    })
    .await
}

/// Transfers a snapshot without the consent to overwrite, from its send file if there is one.
async fn transfer(
    (source, snapshot, file): (&Directory, &VisibleSnapshot, Option<&[u8]>),
    to: &Directory,
    admin: &dyn SnapshotAdmin,
    progress: &Progress,
) -> Result<Received, Error> {
    let options = Options::default();
    match file {
        Some(file) => receive_file_with(Cursor::new(file), check_file(file)?, to, admin, &options, progress).await,
        None => send_with(source, snapshot, to, admin, &options, progress).await,
    }
}

#[tokio::test(start_paused = true)]
async fn a_destination_that_has_the_snapshot_is_restored_once() {
    let setup = Setup::new(20_000).await;
    let (site, expected) = (&setup.site, setup.site.walk(&setup.source, setup.new.id).await);
    let (copy, file) = (site.directory("/copy").await, send_file(&setup.source, &setup.new, None).await);
    setup.assert_arrives(&copy).await;
    for kind in 0..TAMPERINGS {
        tamper(site, copy.inode(), kind).await;
        let tampered = site.walk_live(&copy).await;
        let received = match kind % 2 {
            0 => setup.assert_arrives(&copy).await,
            _ => site.receive(&file, &copy).await.expect("receive"),
        };
        site.walk_live(&copy).await.assert_same(&expected, "restored");
        let preserved = copy.snapshot(&received.preserved.expect("the change is preserved")).await.expect("listed");
        site.walk(&copy, preserved.id).await.assert_same(&tampered, "preserved");
        let again = setup.assert_arrives(&copy).await;
        assert!(received.was_present && again.was_present && again.preserved.is_none(), "change {kind}: {again:?}");
        assert_eq!(choose(&copy, None).await.expect("the newest snapshot").0.uuid, setup.new.uuid);
    }
    assert_eq!(site.names(&copy).await.len(), 1 + TAMPERINGS);
}

#[tokio::test(start_paused = true)]
async fn changes_of_others_are_refused_without_a_trace_even_after_an_interruption() {
    let setup = Setup::new(100).await;
    let (Setup { site, source, old, new }, options) = (&setup, Options::default());
    for (kind, is_interrupted) in (0..TAMPERINGS).flat_map(|kind| [(kind, true), (kind, false)]) {
        let copy = site.directory(&format!("/copy-{kind}-{is_interrupted}")).await;
        setup.send(old, &copy, site).await.expect("the base");
        let admin = Disturbed::new(site, RESULT, None, is_interrupted);
        assert_eq!(setup.send(new, &copy, &admin).await.is_err(), is_interrupted);
        tamper(site, copy.inode(), kind).await;
        let (before, mut names) = (site.walk_live(&copy).await, site.names(&copy).await);
        names.retain(|name| name != RESULT && name != "receiving-start");
        for _ in 0..2 {
            let refused = send_with(source, new, &copy, site, &options, &Progress::default()).await;
            assert!(matches!(refused, Err(Error::Changed)), "change {kind}, {is_interrupted}: {refused:?}");
        }
        site.walk_live(&copy).await.assert_same(&before, "refused");
        assert_eq!(site.names(&copy).await, names);
    }
}

#[tokio::test(start_paused = true)]
async fn an_interruption_does_not_explain_the_same_name_in_another_directory() {
    let Setup { site, source, .. } = Setup::new(100).await;
    let (copy, progress) = (site.directory("/copy").await, Progress::default());
    let base = site.snapshot(&source, "base").await;
    send(&source, &base, &copy, &site, &progress).await.expect("the base");
    site.write(source.inode(), "changed", 0, data(5, 1)).await;
    site.write(site.directory("/source/quiet").await.inode(), "kept", 0, data(5, 1)).await;
    let next = site.snapshot(&source, "next").await;
    send(&source, &next, &copy, &Disturbed::new(&site, RESULT, None, true), &progress).await.expect_err("a crash");
    site.write(copy.inode(), "kept", 0, data(6, 1)).await;
    let refused = send_with(&source, &next, &copy, &site, &Options::default(), &progress).await;
    assert!(matches!(refused, Err(Error::Changed)), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn an_interruption_explains_only_the_linked_files_that_the_transfer_had_to_change() {
    let Setup { site, source, .. } = Setup::new(100).await;
    let (user, progress) = (Client::of(site.user.clone()), Progress::default());
    for text in ["sent", "resting"] {
        let file = site.write(source.inode(), text, 0, data(1, 1)).await;
        user.link(file, source.inode(), name(&format!("link to {text}"))).await.expect("link");
    }
    let base = site.snapshot(&source, "base").await;
    site.write(source.inode(), "sent", 0, data(2, 2)).await;
    let next = site.snapshot(&source, "next").await;
    for is_written in [false, true] {
        let copy = site.directory(&format!("/copy-{is_written}")).await;
        send(&source, &base, &copy, &site, &progress).await.expect("the base");
        send(&source, &next, &copy, &Disturbed::new(&site, RESULT, None, true), &progress).await.expect_err("a crash");
        if is_written {
            site.write(copy.inode(), "resting", 0, data(3, 3)).await;
        }
        match send_with(&source, &next, &copy, &site, &Options::default(), &progress).await {
            Ok(_) => assert!(!is_written, "another program's write was rolled back"),
            Err(error) => assert!(is_written && matches!(error, Error::Changed), "{error}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_interruption_explains_only_the_states_that_the_transfer_could_have_left() {
    let Setup { site, source, old, new } = Setup::new(20_000).await;
    let (user, progress) = (Client::of(site.user.clone()), Progress::default());
    let (file, none) = (send_file(&source, &new, Some(&old)).await, AttributeChanges::default());
    let (resize, chmod) = (AttributeChanges { size: Some(50), ..none }, AttributeChanges { mode: Some(0o640), ..none });
    // With pages of one range, the data before and after the last write of a send file are compared separately.
    let ways = [(None, 512), (Some(&file[..]), 512), (Some(&file[..]), 1)];
    for (number, (kind, (file, copy_page_ranges))) in (0..12).flat_map(|kind| ways.map(|way| (kind, way))).enumerate() {
        Tunables { copy_page_ranges, ..Tunables::PRODUCTION }.install();
        let (copy, sent) = (site.directory(&format!("/copy-{number}")).await, (&source, &new, file));
        send(&source, &old, &copy, &site, &progress).await.expect("the base");
        transfer(sent, &copy, &Disturbed::new(&site, RESULT, None, true), &progress).await.expect_err("a crash");
        let top = copy.inode();
        let changed = look_up(&site.user, top, "changed").await.expect("the old file");
        let added = look_up(&site.user, top, "added").await.expect("the new file");
        match kind {
            // The first two states are those of writes that have arrived in part.
            0 => drop(site.write(top, "changed", 15, data(2, 20_000).slice(15..20)).await),
            1 => drop(user.set_attributes(added, resize).await.expect("truncate")),
            2 => drop(site.write(top, "changed", 12, data(9, 4)).await),
            3 => drop(site.write(top, "changed", 2, vec![0; 4].into()).await),
            4 => drop(site.write(top, "changed", 19_000, data(9, 4)).await),
            5 => drop(site.write(top, "added", 50, data(9, 4)).await),
            6 => drop(site.write(top, "added", 20_000, vec![0].into()).await),
            7 => drop(user.set_attributes(changed, resize).await.expect("truncate")),
            8 => drop(user.set_attributes(added, chmod).await.expect("chmod")),
            9 => user.set_xattr(added, b"user.a", Some(data(9, 1))).await.expect("setxattr"),
            10 => site.user.names.unlink(caller(), top, name("changed")).await.expect("unlink"),
            _ => {
                site.user.names.unlink(caller(), top, name("added")).await.expect("unlink");
                user.make_node(top, name("added"), NewNode::Symlink("twin".into()), 0o777).await.expect("symlink");
            }
        }
        match transfer(sent, &copy, &site, &progress).await {
            Ok(_) => assert!(kind < 2, "change {kind} was rolled back"),
            Err(error) => assert!(kind >= 2 && matches!(error, Error::Changed), "change {kind}: {error}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_data_of_a_snapshot_that_is_gone_needs_consent() {
    let Setup { site, source, old, new } = Setup::new(100).await;
    let (copy, progress) = (site.directory("/copy").await, Progress::default());
    send(&source, &old, &copy, &site, &progress).await.expect("the base");
    send(&source, &new, &copy, &Disturbed::new(&site, RESULT, None, true), &progress).await.expect_err("a crash");
    site.write(source.inode(), "added", 0, data(5, 100)).await;
    let next = site.snapshot(&source, "next").await;
    site.cluster.delete_snapshot(new.id).await;
    let refused = transfer((&source, &next, None), &copy, &site, &progress).await;
    assert!(matches!(refused, Err(Error::Changed)), "{refused:?}");
}

#[tokio::test(start_paused = true)]
async fn a_transfer_that_is_interrupted_again_and_again_needs_no_consent() {
    // With small pages, a send file has each file in several parts.
    for (seed, uses_file, copy_page_ranges) in [(5, false, 512), (6, true, 512), (7, true, 1)] {
        Tunables { copy_page_ranges, ..Tunables::PRODUCTION }.install();
        let site = Site::start().await;
        let (home, vault) = (site.directory("/home").await, site.directory("/vault").await);
        let mut changes = RandomChanges { rng: StdRng::seed_from_u64(seed), directories: vec![home.inode()] };
        changes.make(&site.user, 40).await;
        let base = site.snapshot(&home, "base").await;
        send(&home, &base, &vault, &site, &Progress::default()).await.expect("the base");
        changes.make(&site.user, 40).await;
        let next = site.snapshot(&home, "next").await;
        let file = send_file(&home, &next, Some(&base)).await;
        let sent = (&home, &next, uses_file.then_some(&file[..]));
        let (mut cut, mut has_resumed) = (1, false);
        let outcome = loop {
            let (progress, mut polls) = (Progress::default(), 0);
            let stops = || {
                polls += u32::from(matches!(progress.status().stage, Stage::RollingBack | Stage::Copying));
                has_resumed |= progress.status().stage == Stage::RollingBack;
                polls > cut
            };
            if let Some(outcome) = run_until(pin!(transfer(sent, &vault, &site, &progress)), stops).await {
                break outcome;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
            cut += 1 + cut / 2;
        };
        assert!(outcome.is_ok(), "seed {seed}, cut {cut}: {outcome:?}");
        assert!(has_resumed, "no interruption has left a change");
        site.walk_live(&vault).await.assert_same(&site.walk(&home, next.id).await, "sent");
    }
}

#[tokio::test(start_paused = true)]
async fn transfers_need_no_consent_after_their_own_interruptions() {
    let (site, options) = (Site::start().await, Options::default());
    let (home, vault) = (site.directory("/home").await, site.directory("/vault").await);
    let mut changes = RandomChanges { rng: StdRng::seed_from_u64(4), directories: vec![home.inode()] };
    let mut resumed = 0;
    // Each night has a new snapshot, and most transfers end early.
    for night in 0..24 {
        changes.make(&site.user, 15).await;
        let (snapshot, progress) = (site.snapshot(&home, &format!("night {night}")).await, Progress::default());
        let mut polls = 0;
        let stops = || {
            polls += u32::from(matches!(progress.status().stage, Stage::RollingBack | Stage::Copying));
            night % 3 != 2 && polls > 2 + night
        };
        let outcome = run_until(pin!(send_with(&home, &snapshot, &vault, &site, &options, &progress)), stops).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        if let Some(outcome) = outcome {
            resumed += u32::from(outcome.unwrap_or_else(|error| panic!("night {night}: {error}")).preserved.is_some());
            site.walk_live(&vault).await.assert_same(&site.walk(&home, snapshot.id).await, "sent");
            assert!(site.names(&vault).await.iter().all(|name| !name.starts_with("receiving-")));
        }
    }
    assert!(resumed > 0, "no interruption has left a change");
}

#[tokio::test(start_paused = true)]
async fn files_that_have_returned_with_new_inodes_are_no_change() {
    for seed in [2, 3] {
        let limits = if seed % 2 == 1 { Tunables::small(seed) } else { Tunables::PRODUCTION };
        Tunables { snapshots_per_directory: Tunables::PRODUCTION.snapshots_per_directory, ..limits }.install();
        let (site, progress) = (Site::start().await, Progress::default());
        let (home, vault) = (site.directory("/home").await, site.directory("/vault").await);
        let mut changes = RandomChanges { rng: StdRng::seed_from_u64(seed), directories: vec![home.inode()] };
        changes.make(&site.user, 60).await;
        let snapshot = site.snapshot(&home, "night").await;
        let expected = site.walk(&home, snapshot.id).await;
        send(&home, &snapshot, &vault, &site, &progress).await.expect("send");
        let copy = vault.snapshot("night").await.expect("listed");
        for _ in 0..3 {
            changes.make(&site.user, 30).await;
            for is_first in [true, false] {
                let received = send(&vault, &copy, &home, &site, &progress).await.expect("the recovery");
                assert_eq!(received.preserved.is_some(), is_first, "seed {seed}");
                site.walk_live(&home).await.assert_same(&expected, "recovered");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_hard_link_that_became_an_identical_file_is_a_change() {
    let (site, progress) = (Site::start().await, Progress::default());
    let (source, copy) = (site.directory("/source").await, site.directory("/copy").await);
    let file = site.write(source.inode(), "a", 0, data(1, 10)).await;
    site.user.names.link(caller(), file, source.inode(), name("b")).await.expect("link");
    let snapshot = site.snapshot(&source, "one").await;
    let expected = site.walk(&source, snapshot.id).await;
    send(&source, &snapshot, &copy, &site, &progress).await.expect("send");
    for replaced in [&["b"][..], &["a", "b"]] {
        let mut inodes = vec![(copy.inode(), &b"."[..])];
        for text in replaced {
            site.user.names.unlink(caller(), copy.inode(), name(text)).await.expect("unlink");
            inodes.push((site.write(copy.inode(), text, 0, data(1, 10)).await, &b"a"[..]));
        }
        for (inode, path) in inodes {
            let mtime = Some(TimeChange::At(expected.0[path].attributes.mtime));
            let changes = AttributeChanges { mtime, ..AttributeChanges::default() };
            site.user.updates.set_attributes(caller(), inode, changes).await.expect("touch");
        }
        send(&source, &snapshot, &copy, &site, &progress).await.expect("send");
        site.walk_live(&copy).await.assert_same(&expected, "linked again");
    }
}

#[tokio::test(start_paused = true)]
async fn a_writer_makes_a_rollback_a_clone_and_a_verified_transfer_fail() {
    let setup = Setup::new(20_000).await;
    let Setup { site, source, new, .. } = &setup;
    for (kind, moment) in (0..TAMPERINGS).zip([RESULT, "receiving-end"].into_iter().cycle()) {
        let progress = Progress::default();
        let outcome = roll_back(source, new.id, &Disturbed::new(site, moment, Some(kind), false), &progress).await;
        assert!(matches!(outcome, Err(Error::Differs { .. })), "change {kind}: {outcome:?}");
        assert!(progress.warnings()[0].contains("is in snapshot before-rollback-"));
        roll_back(source, new.id, site, &progress).await.expect("rollback");
    }
    assert!(site.names(source).await.iter().all(|name| !name.starts_with("receiving-")));

    let copy = site.directory("/copy").await;
    for _ in 0..2 {
        let outcome = setup.send(new, &copy, &Disturbed::new(site, "receiving-end", Some(0), false)).await;
        assert!(matches!(outcome, Err(Error::Differs { .. })), "{outcome:?}");
        setup.assert_arrives(&copy).await;
    }

    // The top directory may already have been listed, so these changes leave its entries alone.
    for kind in [0, 1, 4, 6, 7] {
        let (clone, tree) = (site.directory(&format!("/clone{kind}")).await, source.at(new.id));
        let progress = Progress::default();
        let mut work = pin!(cairn_transfer::clone(&tree, &clone, &progress));
        assert!(run_until(work.as_mut(), || progress.status().stage == Stage::Verifying).await.is_none());
        tamper(site, clone.inode(), kind).await;
        let outcome = work.await;
        assert!(matches!(outcome, Err(Error::BadClone { .. })), "change {kind}: {outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_rollback_is_completed_by_the_next_one() {
    let Setup { site, source, new, .. } = Setup::new(100).await;
    let (top, expected, progress) = (source.inode(), site.walk(&source, new.id).await, Progress::default());
    let mut stranded = 0;
    for cut in 1.. {
        let [quiet, added] = ["quiet", "added"].map(|text| (top, name(text)));
        site.user.names.rename(caller(), quiet, added, RenameMode::Exchange).await.expect("exchange");
        let mut polls = 0;
        let stops = || {
            polls += 1;
            polls == cut
        };
        let outcome = run_until(pin!(roll_back(&source, new.id, &site, &progress)), stops).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        stranded += site.walk_live(&source).await.0.keys().filter(|path| path.starts_with(b".cairn-moving-")).count();
        roll_back(&source, new.id, &site, &progress).await.expect("the next rollback");
        site.walk_live(&source).await.assert_same(&expected, "completed");
        assert!(site.names(&source).await.iter().all(|name| !name.starts_with("receiving-")));
        if outcome.is_some() {
            break;
        }
    }
    assert!(stranded > 0, "no interruption has left a staging directory");
}

#[tokio::test(start_paused = true)]
async fn a_second_transfer_makes_the_first_one_fail() {
    let setup = Setup::new(100).await;
    let Setup { site, source, old, new } = &setup;
    let other = Client::of(mount(&site.cluster).await.filesystem);
    for stage in [Stage::Copying, Stage::Verifying] {
        let path = format!("/{stage:?}");
        let (copy, progress) = (site.directory(&path).await, Progress::default());
        let same = Directory::open(&other, Path::new(&path)).await.expect("the directory");
        let mut first = pin!(send(source, old, &same, site, &progress));
        assert!(run_until(first.as_mut(), || progress.status().stage == stage).await.is_none());
        setup.assert_arrives(&copy).await;
        let outcome = first.await;
        assert!(matches!(outcome, Err(Error::Superseded)), "{outcome:?}");
        assert!(copy.snapshot("old").await.is_err());
        setup.assert_arrives(&copy).await;
        site.walk_live(&copy).await.assert_same(&site.walk(source, new.id).await, "repaired");
    }
}

#[tokio::test(start_paused = true)]
async fn an_operation_needs_its_snapshot_slots_before_it_begins() {
    Tunables { snapshots_per_directory: 7, ..Tunables::PRODUCTION }.install();
    let setup = Setup::new(100).await;
    let (site, copy) = (&setup.site, setup.site.directory("/copy").await);
    let base = setup.send(&setup.old, &copy, site).await.expect("the base").snapshot;
    site.write(copy.inode(), "own", 0, data(0, 1)).await;
    let before = site.walk_live(&copy).await;
    let mut fillers = Vec::new();
    for text in ["a", "b", "c", "d"] {
        fillers.push(site.snapshot(&copy, text).await.id);
    }
    let refused = roll_back(&copy, base, site, &Progress::default()).await;
    assert!(matches!(refused, Err(Error::TooManySnapshots { excess: 1, .. })), "{refused:?}");
    site.cluster.delete_snapshot(fillers[3]).await;
    site.cluster.delete_snapshot(fillers[2]).await;
    let refused = setup.send(&setup.new, &copy, site).await;
    assert!(matches!(refused, Err(Error::TooManySnapshots { excess: 1, .. })), "{refused:?}");
    assert_eq!(site.names(&copy).await, ["old", "a", "b"]);
    site.walk_live(&copy).await.assert_same(&before, "refused");
    site.cluster.delete_snapshot(fillers[1]).await;
    setup.assert_arrives(&copy).await;
    roll_back(&copy, base, site, &Progress::default()).await.expect("three slots are enough");
}

#[tokio::test(start_paused = true)]
async fn missing_rights_and_overlapping_directories_are_refused_without_a_trace() {
    let Setup { site, source, old, new } = Setup::new(100).await;
    let (progress, top) = (Progress::default(), source.inode());
    let changed = look_up(&site.user, top, "changed").await.expect("the file");
    let chown = async |uid| {
        let (root, changes) = (site.copier.pinned(), AttributeChanges { uid: Some(uid), ..Default::default() });
        root.set_attributes(changed, changes).await.expect("chown");
    };
    chown(70_000).await;
    let foreign = site.snapshot(&source, "foreign").await;
    chown(0).await;
    site.cluster.grant("reader", "/", true, (0, u32::MAX)).await;
    site.cluster.grant("narrow", "/", false, (0, 60_000)).await;
    let root = site.directory("/").await;
    let before = site.walk_live(&root).await;

    let reader = Client::of(mount_under(&site.cluster, "reader", impatient(true)).await.filesystem);
    assert!(matches!(Directory::open_or_create(&reader, Path::new("/new")).await, Err(Error::ReadOnly)));
    let readable = Directory::open(&reader, Path::new("/source")).await.expect("the source");
    assert!(matches!(roll_back(&readable, old.id, &site, &progress).await, Err(Error::ReadOnly)));

    let narrow = Client::of(mount_under(&site.cluster, "narrow", impatient(true)).await.filesystem);
    let writable = Directory::open(&narrow, Path::new("/source")).await.expect("the source");
    let to = Directory::open_or_create(&narrow, Path::new("/new")).await.expect("mkdir");
    let file = send_file(&source, &foreign, None).await;
    for refused in [
        roll_back(&writable, foreign.id, &site, &progress).await.map(drop),
        cairn_transfer::clone(&writable.at(foreign.id), &to, &progress).await.map(drop),
        send(&source, &foreign, &to, &site, &progress).await.map(drop),
        site.receive(&file, &to).await.map(drop),
    ] {
        assert!(matches!(refused, Err(Error::ForeignOwner { id: 70_000 })), "{refused:?}");
    }
    to.undo_creation().await.expect("rmdir");

    let (options, inside) =
        (Options { is_same_cluster: true, ..Options::default() }, site.directory("/source/in").await);
    for to in [&inside, &source, &root] {
        let refused = send_with(&source, &new, to, &site, &options, &progress).await;
        assert!(matches!(refused, Err(Error::Overlap)), "{refused:?}");
    }
    inside.undo_creation().await.expect("rmdir");
    site.walk_live(&root).await.assert_same(&before, "refused");
    assert_eq!(site.names(&source).await, ["old", "new", "foreign"]);
    roll_back(&writable, old.id, &site, &progress).await.expect("the grant covers these owners");
    assert_eq!(look_up(&site.user, InodeId::ROOT, "new").await, None);
}

#[tokio::test(start_paused = true)]
async fn a_name_alone_does_not_make_a_snapshot_temporary() {
    let setup = Setup::new(100).await;
    let (site, progress, copy) = (&setup.site, Progress::default(), setup.site.directory("/copy").await);
    let dock = site.snapshot(&setup.source, "receiving-dock").await;
    assert_eq!(choose(&setup.source, None).await.expect("the newest snapshot").0.id, dock.id);
    site.receive(&send_file(&setup.source, &dock, None).await, &copy).await.expect("receive");
    let manual = site.snapshot(&copy, "before-receive-hall").await;
    assert_eq!(choose(&copy, None).await.expect("the newest snapshot").0.id, manual.id);

    // Of two snapshots with the names that release 0.3.0 used, only the second has contents of its own.
    for text in ["receiving-start", "receiving-result"] {
        let id = site.snapshot(&copy, "planted").await.id;
        site.rename(id, text, SnapshotUuid::random()).await.expect("rename");
        site.write(copy.inode(), text, 0, data(0, 1)).await;
    }
    let received = send(&setup.source, &dock, &copy, site, &progress).await.expect("send");
    let preserved = received.preserved.expect("the new files");
    assert_eq!(site.names(&copy).await, ["receiving-dock", "before-receive-hall", "receiving-result", &preserved]);
    assert!(matches!(&progress.warnings()[..], [only] if only.contains("deleted the snapshot receiving-start")));
    send(&setup.source, &setup.old, &copy, site, &progress).await.expect("another temporary name is used");
}
