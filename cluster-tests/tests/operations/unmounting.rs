//! An unmount loses nothing that applications were told is done: it stores that first, or fails.

use std::fs::{self, File};
use std::io::Write;
use std::process::Command;
use std::thread::{scope, sleep};
use std::time::Duration;

use cairn_cluster_tests::harness::{Stopped, signal, sync, wait_for};
use rustix::process::Signal;

use crate::machines::BOUND;
use crate::mount_command::{Client, Machine, must, refused, umount};

/// Stops the metadata server, and has each client acknowledge a new directory that the server does not know.
fn stop_with_unsent_names(machine: &Machine, clients: &[&Client]) -> (Stopped, String) {
    let mut attempts = 0;
    wait_for("the clients to hold their directories", BOUND, || {
        attempts += 1;
        let parent = format!("held{attempts}");
        for client in clients {
            (0..6).for_each(|number| fs::create_dir_all(client.point.join(format!("{parent}/{number}"))).unwrap());
            sync(&client.point);
        }
        let (name, stopped) = (format!("{parent}/unsent"), machine.cluster.freeze("meta1"));
        scope(|scope| {
            let making = scope.spawn(|| clients.iter().for_each(|it| fs::create_dir(it.point.join(&name)).unwrap()));
            sleep(Duration::from_millis(500));
            // Otherwise a client is waiting for the server, which continues when this is dropped.
            making.is_finished().then_some(stopped)
        })
        .map(|stopped| (stopped, name))
    })
}

#[test]
fn umount_stores_new_names_or_fails_and_leaves_the_mount_usable() {
    let machine = Machine::new();
    let whole = machine.cluster.mount(1);
    let killed = machine.client("killed", "rw");
    (0..20).for_each(|number| fs::create_dir_all(killed.point.join(format!("new/{number}"))).unwrap());
    // With -i no helper waits for the client. The end of a container kills it right afterwards.
    must(Command::new("umount").arg("-i").arg(&killed.point));
    signal(killed.pid, Signal::KILL);
    assert_eq!(fs::read_dir(whole.join("killed/new")).expect("readdir").count(), 20);

    // With `_netdev`, umount(8) calls the helper without a request of its own to the client.
    let (helped, alone, lazy) =
        (machine.client("helped", "_netdev"), machine.client("alone", "rw"), machine.client("lazy", "rw"));
    let (stopped, name) = stop_with_unsent_names(&machine, &[&helped, &alone, &lazy]);
    must(Command::new("umount").arg("-l").arg(&lazy.point));
    scope(|scope| {
        scope.spawn(|| {
            let text = refused(32, Command::new("umount").arg(&helped.point));
            assert!(text.contains("stays mounted") && text.contains("umount -f"), "{text}");
        });
        let text = refused(32, Command::new("umount").arg("-i").arg(&alone.point));
        assert!(text.contains("busy"), "{text}");
    });
    lazy.wait_for_exit();
    assert!(lazy.log().contains("the last changes, with 0 written bytes, could not be stored"));

    drop(stopped);
    for (client, directory) in [(&helped, "helped"), (&alone, "alone")] {
        fs::write(client.point.join(&name).join("file"), b"usable").expect("write");
        umount(&client.point);
        client.wait_for_exit();
        assert_eq!(fs::read(whole.join(directory).join(&name).join("file")).expect("read"), b"usable");
    }

    a_signal_loses_no_acknowledged_write(&machine);
    a_signal_leaves_another_file_system_mounted(&machine);
}

fn a_signal_loses_no_acknowledged_write(machine: &Machine) {
    let client = machine.client("signal", "rw");
    let mut file = File::create(client.point.join("file")).expect("create");
    file.write_all(b"x").expect("write");
    assert!(signal(client.pid, Signal::TERM));
    let mut acknowledged = 1;
    while file.write_all(b"x").is_ok() {
        acknowledged += 1;
    }
    client.wait_for_exit();
    let stored = fs::metadata(machine.cluster.mount(1).join("signal/file")).expect("stat").len();
    assert!(stored >= acknowledged, "{stored} of {acknowledged} bytes were stored");
}

fn a_signal_leaves_another_file_system_mounted(machine: &Machine) {
    let client = machine.client("covered", "rw");
    must(Command::new("mount").args(["-t", "tmpfs", "other"]).arg(&client.point));
    fs::write(client.point.join("file"), b"other").expect("write");
    assert!(signal(client.pid, Signal::TERM));
    client.wait_for_exit();
    assert_eq!(fs::read(client.point.join("file")).expect("read"), b"other");
    umount(&client.point);
}
