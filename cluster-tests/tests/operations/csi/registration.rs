//! The registration of the node with the kubelet.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::Path;

use cairn_cluster_tests::csi_messages::{PluginInfo, RegistrationStatus};
use cairn_cluster_tests::harness::csi_client::CsiClient;
use cairn_cluster_tests::harness::{names, wait_for};
use prost::Message;
use rustix::process::Signal;

use super::driver::{BOUND, Driver, end_with};

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [&(payload.len() as u32).to_be_bytes()[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Calls `GetInfo` twice on one connection, with the authority that the kubelet sends. The gRPC library cannot do that.
fn get_info_like_the_kubelet(socket: &Path) -> [PluginInfo; 2] {
    let field = |index: u8, value: &str| [&[0x40 | index, value.len() as u8][..], value.as_bytes()].concat();
    let (path, authority) =
        ("/pluginregistration.Registration/GetInfo", "%2Fvar%2Flib%2Fkubelet%2Fplugins_registry%2Fx.sock");
    let first = [vec![0x83, 0x86], field(4, path), field(1, authority), field(31, "application/grpc")].concat();
    // The second request refers to the fields that the first one has added to the table.
    let second = vec![0x83, 0x86, 0xc0, 0xbf, 0xbe];
    let mut connection = UnixStream::connect(socket).expect("connect");
    connection.set_read_timeout(Some(BOUND)).expect("a timeout");
    let preface = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, &[])].concat();
    connection.write_all(&preface).expect("write");
    [(1, first), (3, second)].map(|(stream, fields)| {
        let request = [frame(HEADERS, 4, stream, &fields), frame(DATA, 1, stream, &[0; 5])].concat();
        connection.write_all(&request).expect("write");
        loop {
            let mut header = [0; 9];
            connection.read_exact(&mut header).expect("a frame");
            let mut payload = vec![0; usize::from(u16::from_be_bytes([header[1], header[2]]))];
            connection.read_exact(&mut payload).expect("a payload");
            assert_ne!(header[3], RESET, "the request was refused");
            if header[3] == DATA && !payload.is_empty() {
                break PluginInfo::decode(&payload[5..]).expect("a message");
            }
        }
    })
}

#[test]
fn the_node_registers_and_offers_itself_again_after_a_refusal() {
    let driver = Driver::without_roles();
    let (directory, name) = (driver.home.join("registry"), "x.example");
    let registration = format!("--registration-dir={}", directory.display());
    let flags = [&*registration, "--kubelet-endpoint=/k/csi.sock", "--driver-name", name];
    assert!(!driver.is_ready("node"));
    let node = driver.launch(driver.prepare("node", &flags));
    let socket = directory.join("x.example-reg.sock");
    let inode = wait_for("the socket", BOUND, || fs::metadata(&socket).ok()).ino();
    let expected = PluginInfo {
        kind: "CSIPlugin".into(),
        name: name.into(),
        endpoint: "/k/csi.sock".into(),
        supported_versions: vec!["1.0.0".into()],
    };
    assert_eq!(get_info_like_the_kubelet(&socket), [expected.clone(), expected]);
    assert!(driver.is_ready("node") && !driver.is_ready("mounts"));

    let notify = |plugin_registered| {
        let status = RegistrationStatus { plugin_registered, error: String::new() };
        CsiClient::new(&socket).call::<_, ()>("/pluginregistration.Registration/NotifyRegistrationStatus", status)
    };
    notify(false).expect("acknowledged");
    wait_for("a new socket", BOUND, || fs::metadata(&socket).ok().filter(|found| found.ino() != inode));
    notify(true).expect("acknowledged");
    end_with(node, Signal::TERM);
    assert!(names(&directory).is_empty(), "the kubelet notices the end of the driver by the missing socket");
}
