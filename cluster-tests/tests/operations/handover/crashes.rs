//! A mount survives `kill -9` of its client if another process holds its descriptors and starts a successor.

use std::fs::{self, File, Permissions};
use std::io::Write;
use std::num::NonZero;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::scope;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{
    Locker, Raise, SharedMapping, Stopped, any_file_contains, errno, names, open, read_log, said, size, wait_until,
    write_synced,
};
use cairn_runtime::held_mount::SUCCESSOR_TIMEOUT;
use cairn_runtime::mount_control::Ending;
use rustix::fs::{Advice, fadvise, statfs};
use rustix::process::Signal;
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};

use super::client::{BOUND, Client, first_byte, in_progress, signal, small_cluster, start};
use super::planned::{read, sees_changes};

fn is_dead(path: &Path) -> bool {
    matches!(errno(fs::read_dir(path)), Some(libc::ENOTCONN | libc::ECONNABORTED))
}

#[test]
fn buffered_data_locks_and_deleted_files_survive_a_crash() {
    let (cluster, mut client) = start(&["--supervise"]);
    let (here, there) = (client.point.clone(), cluster.mount(1));
    let mut holder = Locker::with("f", "w", &here.join("locked"));
    holder.expect("posix f wr 0 10 try", "ok");
    let mut remote = Locker::with("f", "w", &there.join("locked"));
    remote.expect("posix f wr 20 10 try", "ok");
    let mut waiter = Locker::with("f", "w", &here.join("awaited"));
    remote.open("g", "w", &there.join("awaited"));
    remote.expect("flock g ex try", "ok");
    waiter.waits("flock f ex wait");
    let [synced, unlinked, unsynced] = ["synced", "unlinked", "unsynced"].map(|name| open(&here.join(name)));
    fs::remove_file(here.join("unlinked")).expect("unlink");
    for file in [&synced, &unlinked] {
        file.write_all_at(b"s", 0).and_then(|()| file.sync_all()).expect("write");
    }
    let listing = fs::read_dir(&here).expect("opendir");

    // The client may store the data before it is killed, so one round might not test the journal.
    for round in 1..=3 {
        client.replace_by(|_, old| {
            unsynced.write_all_at(&[round], 0).expect("write");
            signal(old, Signal::KILL);
        });
        unsynced.sync_all().expect("nothing is lost");
        assert_eq!(first_byte(&unsynced).expect("read"), round);
        assert_eq!(fs::read(there.join("unsynced")).expect("read"), [round]);
    }

    assert_eq!(first_byte(&synced).expect("read"), b's');
    synced.write_all_at(b"t", 0).and_then(|()| synced.sync_all()).expect("nothing of this file was lost");
    assert_eq!(fs::read(there.join("synced")).expect("read"), b"t");
    assert_eq!(listing.collect::<Result<Vec<_>, _>>().expect("readdir").len(), 4);
    assert_eq!(first_byte(&unlinked).expect("read"), b's');
    remote.refused("posix f wr 0 10 try", libc::EAGAIN);
    holder.refused("posix f wr 20 10 try", libc::EAGAIN);
    holder.expect("posix f un 0 10 try", "ok");
    remote.expect("posix f wr 0 10 wait", "ok");
    remote.expect("close g", "ok");
    assert_eq!(waiter.answer(BOUND).expect("the wait ends"), "ok");
    // The successor can hand the mount over in turn.
    client.reload();
    assert_eq!(first_byte(&synced).expect("read"), b't');
}

#[test]
fn logged_names_appends_and_local_locks_survive_crashes() {
    let (cluster, mut client) = start(&["--supervise"]);
    let (here, there) = (client.point.clone(), cluster.mount(1));
    let mut holder = Locker::with("f", "w", &here.join("locked"));
    holder.expect("posix f wr 0 10 try", "ok");
    holder.expect("flock f ex try", "ok");
    let [written, unlinked] = ["written", "unlinked"].map(|name| open(&here.join(name)));
    let mut log = File::options().append(true).create(true).open(here.join("log")).expect("open");
    fs::remove_file(here.join("unlinked")).expect("unlink");

    // A client may store its changes before it is killed, so one round might not test the journal.
    for round in 0..3_usize {
        let (text, large) = (round.to_string(), round.to_string().repeat(300_000));
        let directory = here.join(&text);
        client.wait_until_supervised();
        client.replace_by(|_, pid| {
            // The client changes a directory that it has created without asking the leader.
            fs::create_dir(&directory).expect("mkdir");
            for (name, contents) in [("draft", &text), ("obsolete", &text), ("large", &large)] {
                fs::write(directory.join(name), contents).expect("write");
            }
            fs::rename(directory.join("draft"), directory.join("small")).expect("rename");
            fs::remove_file(directory.join("obsolete")).expect("unlink");
            for file in [&written, &unlinked] {
                file.write_all_at(text.as_bytes(), round as u64).expect("write");
            }
            log.write_all(text.as_bytes()).expect("append");
            signal(pid, Signal::KILL);
        });
        for file in [&written, &unlinked, &log, &File::open(&directory).expect("open")] {
            file.sync_all().expect("nothing is lost");
        }
        let stored = |name: &str| fs::read_to_string(there.join(&text).join(name)).expect("read");
        assert_eq!(names(&there.join(&text)), ["large", "small"]);
        assert!(stored("small") == text && stored("large") == large, "round {round} has stored other bytes");
    }

    let stored = |name: &str| fs::read_to_string(there.join(name)).expect("read");
    assert_eq!([stored("written"), stored("log"), read(&unlinked)], ["012"; 3]);
    let mut remote = Locker::with("f", "w", &there.join("locked"));
    remote.refused("posix f wr 0 10 try", libc::EAGAIN);
    remote.refused("flock f sh try", libc::EAGAIN);
    holder.expect("close f", "ok");
    remote.expect("posix f wr 0 10 wait", "ok");
    remote.expect("flock f ex wait", "ok");
}

#[test]
fn a_read_in_progress_is_repeated_and_a_change_in_progress_fails() {
    let cluster = small_cluster();
    let there = cluster.mount(1);
    for name in ["read", "changed"] {
        fs::write(there.join(name), vec![b'x'; 1 << 20]).expect("write");
    }
    let mut client = Client::start(&cluster, &["--supervise", "--local-files=false"]);
    let [read, changed] = ["read", "changed"].map(|name| File::open(client.point.join(name)).expect("open"));
    let (held, _) = client.hold_mount();
    scope(|scope| {
        let mut calls = None;
        client.replace_by(|_, old| {
            let _stopped = ["meta1", "chunk1"].map(|name| cluster.freeze(name));
            let changing = in_progress(scope, &held, || changed.set_permissions(Permissions::from_mode(0o600)));
            calls = Some((changing, in_progress(scope, &held, || first_byte(&read))));
            signal(old, Signal::KILL);
        });
        let (changing, reading) = calls.expect("both calls have started");
        assert_eq!(errno(changing.join().expect("the thread")), Some(libc::EIO));
        assert_eq!(reading.join().expect("the thread").expect("read"), b'x');
    });
}

/// A killed thread takes a request from the kernel's queue if the request arrives before the thread runs again. The
/// client shares one processor with this thread and cannot preempt it, which makes that order likely.
#[test]
fn a_call_that_a_dying_client_takes_as_its_first_request_is_repeated() {
    let (_cluster, mut client) = start(&["--supervise"]);
    let (mut one, processor) = (CpuSet::new(), sched_getcpu());
    one.set(processor);
    for is_write in [false, true, false, true, false] {
        client.replace_by(|client, old| {
            let (pid, data) = (old.to_string(), vec![1; 1 << 14]);
            // These programs fail if a thread exits meanwhile.
            wait_until("a change of the scheduling", BOUND, || {
                let pinned = said(Command::new("taskset").args(["-acp", &processor.to_string(), &pid]));
                let batched = said(Command::new("chrt").args(["--batch", "-ap", "0", &pid]));
                pinned.0 == 0 && batched.0 == 0
            });
            let file = is_write.then(|| File::create(client.point.join(&pid)).expect("create"));
            // A file's first write begins with another request.
            file.iter().try_for_each(|mut file| file.write_all(b"1")).expect("write");
            let kill_and_call = || {
                sched_setaffinity(None, &one).expect("a usable processor");
                signal(old, Signal::KILL);
                match file.as_ref() {
                    Some(mut file) => file.write_all(&data).expect("the successor serves the write"),
                    None => statfs(&client.point).map(drop).expect("the successor serves the call"),
                }
            };
            scope(|scope| drop(scope.spawn(kill_and_call)));
        });
    }
}

#[test]
fn changes_of_another_mount_while_there_is_no_client_are_seen() {
    let (cluster, mut client) = start(&[]);
    sees_changes(&cluster, &mut client, |client, fill_caches, change| {
        client.replace_by(|client, old| {
            let (held, watch) = client.hold_mount();
            let successor = client.prepare(&held);
            fill_caches();
            signal(old, Signal::KILL);
            assert_eq!(client.runtime.block_on(watch.ended()), Ending::Died);
            change();
            successor.go();
        });
    });
}

/// Appends numbered lines to a file until `stop` is set. Returns the lines that an fsync has confirmed.
fn append(path: &Path, name: &str, done: &AtomicUsize, stop: &AtomicBool) -> Vec<String> {
    let mut file = File::options().append(true).open(path).expect("open");
    let lines = (0..).take_while(|_| !stop.load(Ordering::Relaxed)).map(|number| format!("{name} {number}"));
    let confirmed = lines.filter(|line| file.write_all(format!("{line}\n").as_bytes()).and(file.sync_all()).is_ok());
    confirmed.inspect(|_| _ = done.fetch_add(1, Ordering::Relaxed)).collect()
}

/// Both mounts use the same files, so the client is often killed while it invalidates pages that the kernel has locked.
#[test]
fn kills_under_contention_lose_no_synced_append_and_repeat_none() {
    let (cluster, mut client) = start(&["--supervise"]);
    let (here, there) = (client.point.clone(), cluster.mount(1));
    fs::write(here.join("log"), "").expect("write");
    fs::write(here.join("pages"), vec![0; 1 << 18]).expect("write");
    let pages = [&here, &there].map(|mount| open(&mount.join("pages")));
    let (done, stop) = ([AtomicUsize::new(0), AtomicUsize::new(0)], AtomicBool::new(false));
    let confirmed = scope(|scope| {
        let raise = Raise(&stop);
        let (done, stop) = (&done, &stop);
        let appenders = [(0, &here), (1, &there)].map(|(number, mount)| {
            scope.spawn(move || append(&mount.join("log"), &number.to_string(), &done[number], stop))
        });
        for file in &pages {
            scope.spawn(move || {
                while !stop.load(Ordering::Relaxed) {
                    // A kill may make these calls fail, but not hang.
                    let _ = (file.write_all_at(&[1; 5000], 70_000), file.read_at(&mut vec![0; 1 << 18], 0));
                }
            });
        }
        for _ in 0..size(3, 30, 300) {
            client.kill();
            let before = done[0].load(Ordering::Relaxed);
            wait_until("more appends", BOUND, || done[0].load(Ordering::Relaxed) > before + 5);
        }
        drop(raise);
        appenders.map(|appender| appender.join().expect("the appender")).concat()
    });
    let log = fs::read_to_string(there.join("log")).expect("read");
    assert_eq!(fs::read_to_string(here.join("log")).expect("read"), log);
    let lines = std::collections::HashSet::<&str>::from_iter(log.lines());
    assert_eq!(lines.len(), log.lines().count(), "a line was appended twice");
    assert_eq!(confirmed.iter().find(|line| !lines.contains(line.as_str())), None, "a synced line was lost");
}

#[test]
fn calls_continue_within_five_seconds_of_a_kill_in_time() {
    let (_cluster, client) = start(&["--supervise"]);
    let file = open(&client.point.join("file"));
    for round in 0..5 {
        let pid = client.pid();
        file.write_all_at(&[round], 0).and_then(|()| file.sync_all()).expect("write");
        let stopped = Stopped::new(pid);
        let begun = Instant::now();
        signal(pid, Signal::KILL);
        drop(stopped);
        file.write_all_at(&[round], 1).and_then(|()| file.sync_all()).expect("write");
        eprintln!("the calls have waited for {:?}", begun.elapsed());
        assert!(begun.elapsed() < Duration::from_secs(5));
        assert_eq!(first_byte(&file).expect("read"), round);
    }
}

#[test]
fn calls_fail_if_a_successor_can_never_start() {
    let (_cluster, mut client) = start(&["--supervise"]);
    fs::write(&client.config, "no_such_key = 1").expect("write");
    signal(client.pid(), Signal::KILL);
    assert_eq!(client.exit_status(), Some(1));
    assert!(is_dead(&client.point));
}

#[test]
fn calls_fail_after_a_crash_if_the_kernel_cannot_resend_requests() {
    let cluster = small_cluster();
    let mut client = Client::as_linux(&cluster, Some("6.6"), &["--supervise"]);
    let (held, watch) = client.hold_mount();
    let mut successor = Command::new(&client.program);
    successor.args(["--take-over", "--config"]).arg(&client.config).arg(&client.point);
    held.pass_to(&mut successor).expect("a socket pair");
    signal(watch.pid() as i32, Signal::KILL);
    assert_eq!(client.runtime.block_on(watch.ended()), Ending::Broken);
    assert_eq!(client.exit_status(), Some(1));
    assert!(client.log().contains("Linux 6.9"));
    assert_eq!(successor.output().expect("the client starts").status.code(), Some(78));
    drop((held, successor));
    assert!(is_dead(&client.point));
}

/// The thread that invalidates the pages outlives the kill, and keeps the connection open unless it is aborted.
#[test]
fn calls_fail_after_such_a_crash_during_an_invalidation() {
    const LENGTH: usize = 16 << 20;
    let cluster = small_cluster();
    let mut client = Client::as_linux(&cluster, Some("6.6"), &["--supervise"]);
    client.wait_until_supervised();
    write_synced(cluster.mount(1).join("file"), Vec::from_iter((0..LENGTH).map(|at| (at % 251) as u8)));
    let (file, pid) = (open(&client.point.join("file")), client.pid());
    let mut mapping = SharedMapping::of(&file, LENGTH).expect("mmap");
    mapping.bytes_mut()[LENGTH - 1] = 255;
    // The first page stays locked while its READ waits for the chunk server. After the kill, the invalidation reaches
    // the modified page, and waits for its WRITE.
    let _stopped = cluster.freeze("chunk1");
    fadvise(&file, 0, NonZero::new(4096), Advice::WillNeed).expect("fadvise");
    open(&cluster.mount(1).join("file")).set_len(LENGTH as u64 + 1).expect("truncate");
    wait_until("a blocked invalidation", BOUND, || {
        let mut threads = fs::read_dir(format!("/proc/{pid}/task")).expect("the client's threads").flatten();
        threads
            .any(|it| read_log(&it.path().join("stat")).split_once("(notify-").is_some_and(|it| it.1.contains(") D")))
    });
    signal(pid, Signal::KILL);
    assert_eq!(client.exit_status(), Some(1));
    wait_until("the end of all threads", BOUND, || {
        fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count) <= 1
    });
    assert!(is_dead(&client.point));
}

#[test]
fn buffered_data_is_saved_if_no_successor_can_start() {
    let cluster = small_cluster();
    let recovery = cluster.outside().join("recovery");
    let mut client = Client::start(&cluster, &["--supervise", "--recovery-dir", &recovery.to_string_lossy()]);
    client.wait_until_supervised();
    let (mut file, pid) = (open(&client.point.join("file")), client.pid());
    file.write_all(b"stored").and_then(|()| file.sync_all()).expect("a first write");
    let _stopped = cluster.freeze("chunk1");
    file.write_all("buffered".repeat(20_000).as_bytes()).expect("a buffered write");
    drop(file);
    fs::write(&client.config, "no_such_key = 1").expect("write");
    signal(pid, Signal::KILL);
    assert_eq!(client.exit_status(), Some(1));
    assert!(any_file_contains(&recovery, "bufferedbuffered"));
    assert!(client.log().contains("written data could not be committed and is lost"), "{}", client.log());
}

#[test]
fn calls_wait_a_minute_for_a_successor_and_then_fail_in_time() {
    let (_cluster, mut client) = start(&["--supervise"]);
    let (point, hidden) = (client.point.clone(), client.program.with_extension("hidden"));
    let kill_without_program = |client: &Client| {
        fs::rename(&client.program, &hidden).expect("rename");
        let pid = client.pid();
        let _stopped = Stopped::new(pid);
        signal(pid, Signal::KILL);
        Instant::now()
    };
    kill_without_program(&client);
    scope(|scope| {
        let listing = scope.spawn(|| fs::read_dir(&point).map(Iterator::count));
        std::thread::sleep(SUCCESSOR_TIMEOUT - Duration::from_secs(10));
        fs::rename(&hidden, &client.program).expect("rename");
        assert_eq!(listing.join().expect("the thread").expect("a late successor serves the call"), 0);
    });
    client.wait_until_supervised();
    let begun = kill_without_program(&client);
    assert!(is_dead(&point));
    assert!(begun.elapsed().abs_diff(SUCCESSOR_TIMEOUT) < Duration::from_secs(2), "{:?}", begun.elapsed());
    assert_eq!(client.exit_status(), Some(1));
}
