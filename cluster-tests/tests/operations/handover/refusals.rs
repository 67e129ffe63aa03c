//! A client continues to serve its mount if a successor cannot take the mount over.

use std::fs::{self, File};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use std::thread::scope;

use cairn_cluster_tests::harness::{Locker, any_file_contains, errno, open, said, wait_until};
use cairn_runtime::mount_control::{self, Channel, Outcome, Request};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use rustix::process::Signal;
use tokio::net::UnixListener;

use super::client::{BOUND, Client, first_byte, in_progress, signal, small_cluster, start};

/// Passes one message on, and returns it. `meanwhile` runs before the message is sent.
async fn relay(from: &mut Channel, to: &mut Channel, meanwhile: impl FnOnce()) -> (Outcome, Vec<OwnedFd>) {
    let (outcome, descriptors) = from.receive::<Outcome>().await.expect("a step of the handover");
    meanwhile();
    to.send(&outcome, &Vec::from_iter(descriptors.iter().map(AsFd::as_fd))).await.expect("the other client waits");
    (outcome, descriptors)
}

/// Starts a real successor, which finds a session record that it cannot read, as if a later version had written it.
fn hand_over_an_unreadable_record(client: &Client) {
    let relayed = client.socket.with_extension("relay");
    client.runtime.block_on(async {
        let listener = UnixListener::bind(&relayed).expect("bind");
        let mut command = Command::new(&client.program);
        command.args(["--take-over", "--config"]).arg(&client.config).arg("--handover-socket").arg(&relayed);
        let successor = command.arg(&client.point).stdin(Stdio::null()).stderr(Stdio::piped()).spawn().expect("start");
        let mut new = Channel::new(listener.accept().await.expect("accept").0);
        let (request, _) = new.receive::<Request>().await.expect("a request");
        let mut old = mount_control::open(&client.socket, request).await.expect("connect");
        let (_, mut descriptors) = relay(&mut old, &mut new, || {}).await;
        // The suspension follows the socket, the lock, the FUSE connection and the description.
        let suspension = File::from(descriptors.swap_remove(4));
        assert_eq!(relay(&mut new, &mut old, || {}).await.0, Ok(()));
        let damage = || {
            let mut length = [0; 8];
            suspension.read_exact_at(&mut length, 0).expect("read");
            suspension.write_all_at(&[0xee; 8], 16 + u64::from_le_bytes(length)).expect("write");
        };
        assert_eq!(relay(&mut old, &mut new, damage).await.0, Ok(()));
        let refusal = new.receive::<Outcome>().await.expect("a response").0;
        assert!(refusal.is_err());
        // On a slow machine, the running client may have stopped waiting.
        let _ = old.send(&refusal, &[]).await;
        assert_eq!(successor.wait_with_output().expect("wait").status.code(), Some(78));
    });
}

/// Acts as a successor until the mount is paused, and returns the connection to the running client.
fn pause(client: &Client) -> Channel {
    client.runtime.block_on(async {
        let mut old = mount_control::open(&client.socket, Request::TakeOver).await.expect("connect");
        assert_eq!(old.receive::<Outcome>().await.expect("the descriptors").0, Ok(()));
        old.send(&Outcome::Ok(()), &[]).await.expect("send");
        assert_eq!(old.receive::<Outcome>().await.expect("the record").0, Ok(()));
        old
    })
}

#[test]
fn a_client_continues_after_every_kind_of_refusal() {
    let (cluster, mut client) = start(&[]);
    let (pid, here, there) = (client.pid(), client.point.clone(), cluster.mount(1));
    let mut remote = Locker::with("f", "w", &there.join("locked"));
    remote.expect("posix f wr 20 10 try", "ok");
    let mut waiter = Locker::with("f", "w", &here.join("locked"));
    waiter.expect("posix f wr 0 10 try", "ok");
    waiter.waits("posix f wr 20 10 wait");
    let file = open(&here.join("file"));
    let mut still_serves = |client: &Client, text: &str| {
        file.set_len(0).and_then(|()| file.write_all_at(text.as_bytes(), 0)).expect(text);
        assert_eq!(fs::read_to_string(there.join("file")).expect(text), text);
        remote.refused("posix f wr 0 10 try", libc::EAGAIN);
        assert_eq!(client.pid(), pid, "{text}");
    };

    hand_over_an_unreadable_record(&client);
    still_serves(&client, "an unreadable record");
    drop(pause(&client));
    still_serves(&client, "a successor that dies");
    let mut silent = pause(&client);
    still_serves(&client, "a successor that hangs");
    let last_word = client.runtime.block_on(silent.receive::<Outcome>()).expect("a message").0;
    assert!(last_word.is_err_and(|reason| reason.contains("did not respond")));

    let (status, text) = said(&mut client.command(&["--take-over", "--folder", "/other"]));
    assert!(status == 78 && text.contains("the mount has `--folder /`"), "{text}");
    let elsewhere = cluster.outside().join("elsewhere");
    fs::create_dir(&elsewhere).expect("mkdir");
    let point = std::mem::replace(&mut client.point, elsewhere);
    let (status, text) = said(&mut client.command(&[]));
    client.point = point;
    assert!(status == 1 && text.contains("another client listens"), "{text}");
    let mut second = client.command(&["--take-over"]);
    client.hold_mount().0.pass_to(&mut second).expect("a socket pair");
    let output = second.output().expect("the client starts");
    assert!(String::from_utf8_lossy(&output.stderr).contains("another client still serves the mount"), "{output:?}");
    still_serves(&client, "wrong command lines");

    let config = fs::read(&client.config).expect("read");
    fs::write(&client.config, "no_such_key = 1").expect("write");
    let (status, text) = client.try_reload();
    assert!(status == 1 && text.contains("no_such_key"), "{text}");
    fs::write(&client.config, config).expect("write");
    mount("cover", &here, "tmpfs", MountFlags::empty(), c"").expect("mount");
    let (status, text) = client.try_reload();
    unmount(&here, UnmountFlags::empty()).expect("umount");
    assert!(status == 1 && text.contains("another mount hides it"), "{text}");
    still_serves(&client, "failed reloads");

    client.reload();
    remote.expect("posix f un 20 10 try", "ok");
    waiter.wakes("ok");
    assert_eq!(client.sessions(), 1);
}

#[test]
fn a_client_of_another_protocol_keeps_its_mount_and_its_buffered_data_is_saved_if_it_dies() {
    let cluster = small_cluster();
    let recovery = cluster.outside().join("recovery");
    let mut client = Client::start(&cluster, &["--supervise", "--recovery-dir", &recovery.to_string_lossy()]);
    let (file, pid) = (open(&client.point.join("file")), client.pid());
    // The description of the mount now begins like that of release 0.6.0, whose journal has today's format.
    let description = File::from(client.hold_mount().0.into_descriptors().swap_remove(1));
    description.write_all_at(b"cairn-mount/1\n", 0).expect("write");

    let remedy = "only within one protocol; unmount the file system, and mount it again";
    let (status, text) = client.try_reload();
    assert!(status == 3 && text.contains(remedy), "{text}");
    let refusal = client.runtime.block_on(mount_control::reload(&client.socket)).expect_err("the successor refuses");
    assert!(refusal.to_string().contains(remedy), "{refusal}");
    file.write_all_at(b"stored", 0).and_then(|()| file.sync_all()).expect("the client continues");
    assert_eq!(client.pid(), pid);

    let _stopped = cluster.freeze("chunk1");
    file.write_all_at("buffered".repeat(20_000).as_bytes(), 6).expect("a buffered write");
    signal(pid, Signal::KILL);
    assert_eq!(client.exit_status(), Some(1));
    assert!(matches!(errno(file.sync_all()), Some(libc::ENOTCONN | libc::ECONNABORTED)));
    assert!(any_file_contains(&recovery, "bufferedbuffered"));
    let log = client.log();
    assert!(log.contains("written data could not be committed and is lost"), "{log}");
}

#[test]
fn a_handover_waits_for_a_slow_call_but_not_forever() {
    let cluster = small_cluster();
    fs::write(cluster.mount(1).join("file"), vec![7; 1 << 20]).expect("write");
    open(&cluster.mount(1).join("file")).sync_all().expect("fsync");
    let mut client = Client::start(&cluster, &["--local-files=false", "--call-timeout-s", "120"]);
    let file = File::open(client.point.join("file")).expect("open");
    let attempts = |client: &Client| client.log().matches("calls are still in progress").count();
    scope(|scope| {
        let stopped = cluster.freeze("chunk1");
        let reader = in_progress(scope, &client.hold_mount().0, || first_byte(&file));
        let (status, text) = client.try_reload();
        assert!(status == 1 && text.contains("the calls in progress do not finish"), "{text}");
        let before = attempts(&client);
        client.replace_by(|client, old| {
            signal(old, Signal::HUP);
            wait_until("a failed attempt to pause", BOUND, || attempts(client) > before);
            drop(stopped);
        });
        assert_eq!(reader.join().expect("the thread").expect("read"), 7);
    });
}
