//! The identity of the controller, and the creation, validation and expansion of volumes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::MetadataExt;

use cairn_cluster_tests::csi_messages::*;
use cairn_cluster_tests::harness::csi_client::CsiClient;
use cairn_cluster_tests::harness::{names, wait_for, wait_until};
use rustix::process::Signal;
use tonic::Code;

use super::driver::{BOUND, Driver, MIB, code, end_with};

fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn block_device() -> VolumeCapability {
    VolumeCapability { block: Some(Empty {}), mount: None, access_mode: Some(Enumerated { value: 1 }) }
}

fn check_identity(client: &CsiClient) {
    let info: GetPluginInfoResponse = client.call("/csi.v1.Identity/GetPluginInfo", ()).expect("the name");
    assert_eq!((&*info.name, &*info.vendor_version), ("csi.cairn.dev", env!("CARGO_PKG_VERSION")));
    let capabilities = |method| {
        let response: Capabilities = client.call(method, ()).expect("capabilities");
        prost::Message::encode_to_vec(&response)
    };
    // These are the encodings that the specification's field numbers and values give.
    assert_eq!(capabilities("/csi.v1.Identity/GetPluginCapabilities"), [10, 4, 10, 2, 8, 1, 10, 4, 18, 2, 8, 1]);
    let expected = [1, 5, 6, 7, 9, 13].map(|value| [10, 4, 10, 2, 8, value]).concat();
    assert_eq!(capabilities("/csi.v1.Controller/ControllerGetCapabilities"), expected);
    for method in
        ["Controller/ControllerPublishVolume", "Controller/ListVolumes", "Controller/GetCapacity", "Node/NodeGetInfo"]
    {
        assert_eq!(code(client.call::<_, ()>(&format!("/csi.v1.{method}"), ())), Code::Unimplemented, "{method}");
    }
}

fn check_bad_creations(driver: &Driver) {
    type Change = fn(&mut CreateVolumeRequest);
    let range = |required_bytes, limit_bytes| Some(CapacityRange { required_bytes, limit_bytes });
    let changes: [Change; 10] = [
        |request| request.name.clear(),
        |request| request.name = "x".repeat(129),
        |request| request.volume_capabilities.clear(),
        |request| request.volume_capabilities.push(block_device()),
        |request| request.volume_capabilities[0].access_mode = None,
        |request| request.volume_capabilities[0].mount = None,
        |request| {
            request.volume_capabilities[0].mount = Some(MountVolume { fs_type: "ext4".into(), ..Default::default() })
        },
        |request| request.parameters = map(&[("replicas", "2")]),
        |request| request.mutable_parameters = map(&[("mode", "755")]),
        |request| request.volume_content_source = Some(VolumeContentSource::default()),
    ];
    let valid = CsiClient::volume_request("bad", MIB, None);
    for (number, change) in changes.into_iter().enumerate() {
        let mut request = valid.clone();
        change(&mut request);
        assert_eq!(code(driver.controller.create(request)), Code::InvalidArgument, "change {number}");
    }
    for (capacity_range, expected) in [(range(-1, 0), Code::InvalidArgument), (range(2, 1), Code::OutOfRange)] {
        assert_eq!(code(driver.controller.create(CreateVolumeRequest { capacity_range, ..valid.clone() })), expected);
    }
    assert_eq!(names(&driver.volumes()), [""; 0]);
}

#[test]
fn a_claim_that_may_write_must_not_list_a_read_only_mode_first() {
    let driver = Driver::without_roles();
    driver.start_controller();
    let create = |modes: &[i32]| {
        let volume_capabilities = modes.iter().copied().map(CsiClient::capability).collect();
        driver
            .controller
            .create(CreateVolumeRequest { volume_capabilities, ..CsiClient::volume_request("a", MIB, None) })
    };
    let (reader, writer) = (access_mode::MULTI_NODE_READER_ONLY, access_mode::SINGLE_NODE_MULTI_WRITER);
    let refusal = create(&[reader, writer]).expect_err("no pod could write");
    assert!(refusal.code() == Code::InvalidArgument && refusal.message().contains("ReadOnlyMany last"), "{refusal}");
    create(&[writer, reader]).and(create(&[reader])).expect("a volume");
}

fn check_validation(client: &CsiClient, id: &str) {
    let validate = |id: &str, volume_capabilities: Vec<VolumeCapability>, attributes| {
        let (volume_id, volume_context, parameters) = (id.to_owned(), map(attributes), BTreeMap::new());
        let request = ValidateVolumeCapabilitiesRequest { volume_id, volume_context, volume_capabilities, parameters };
        client.call::<_, ValidateVolumeCapabilitiesResponse>("/csi.v1.Controller/ValidateVolumeCapabilities", request)
    };
    let all = Vec::from_iter((1..=7).map(CsiClient::capability));
    let confirmed = validate(id, all.clone(), &[]).expect("a response").confirmed;
    assert_eq!(confirmed.expect("confirmed").volume_capabilities, all);
    assert!(validate("static", all.clone(), &[("path", "/data")]).expect("a response").confirmed.is_some());
    let refused = validate(id, vec![all[0].clone(), block_device()], &[]).expect("a response");
    assert!(refused.confirmed.is_none() && refused.message.contains("block device"), "{refused:?}");
    assert_eq!([code(validate("", all.clone(), &[])), code(validate(id, Vec::new(), &[]))], [Code::InvalidArgument; 2]);
    let elsewhere = format!("00000000-0000-0000-0000-000000000001:{}", id.split_once(':').expect("a handle").1);
    for id in ["static", &format!("{id}000"), &elsewhere] {
        assert_eq!(code(validate(id, all.clone(), &[])), Code::NotFound, "{id}");
    }
}

fn check_expansion(driver: &Driver, id: &str) {
    let (client, mut file) = (&driver.controller, File::create(driver.volumes().join("data/big")).expect("create"));
    let mut append = || file.write_all(&[1; MIB as usize]).and_then(|()| file.sync_all()).map_err(|error| error.kind());
    assert_eq!(wait_for("a full quota", BOUND, || append().err()), ErrorKind::QuotaExceeded);
    for bytes in [1024 * MIB, 1024 * MIB, MIB] {
        assert_eq!(client.expand_volume(id, bytes).expect("an expansion"), 1024 * MIB, "a volume never shrinks");
    }
    assert_eq!(append(), Ok(()));
    assert!(driver.cluster.administer(&["quota", "list"]).contains("of 1.0 GiB, 1 of 50 inodes"));
    let expand = |capacity_range, volume_capability| {
        let request = ControllerExpandVolumeRequest { volume_id: id.to_owned(), capacity_range, volume_capability };
        code(client.call::<_, ()>("/csi.v1.Controller/ControllerExpandVolume", request))
    };
    let small = Some(CapacityRange { required_bytes: MIB, limit_bytes: MIB });
    assert_eq!(expand(small.clone(), None), Code::OutOfRange);
    assert_eq!([expand(None, None), expand(small, Some(block_device()))], [Code::InvalidArgument; 2]);
    assert_eq!(["", "unknown"].map(|id| code(client.expand_volume(id, MIB))), [Code::InvalidArgument, Code::NotFound]);
}

#[test]
fn volumes_are_created_validated_and_expanded_as_the_specification_requires() {
    let driver = Driver::start();
    let client = &driver.controller;
    check_identity(client);
    check_bad_creations(&driver);

    let parameters =
        map(&[("mode", "0770"), ("uid", "7"), ("gid", "8"), ("inodes", "50"), ("csi.storage.k8s.io/x", "")]);
    let request = CreateVolumeRequest { parameters, ..CsiClient::volume_request("data", 2 * MIB, None) };
    let volume = client.create(request.clone()).expect("a volume");
    let root = fs::metadata(driver.volumes().join("data")).expect("stat");
    assert_eq!((root.mode() & 0o7777, root.uid(), root.gid(), volume.capacity_bytes), (0o770, 7, 8, 2 * MIB));
    assert!(volume.volume_id.ends_with(&format!(":{}", root.ino())));
    let with = |required_bytes, limit_bytes| {
        let capacity_range = Some(CapacityRange { required_bytes, limit_bytes });
        client.create(CreateVolumeRequest { capacity_range, ..request.clone() })
    };
    assert_eq!([with(2 * MIB, 2 * MIB), with(MIB, 0)].map(Result::ok), [Some(volume.clone()), Some(volume.clone())]);
    fs::create_dir(driver.volumes().join("manual")).expect("mkdir");
    let (other_parameters, unmarked) =
        (client.create_volume("data", MIB, None), client.create_volume("manual", 0, None));
    assert_eq!(
        [with(2 * MIB + 1, 0), with(0, 2 * MIB - 1), other_parameters, unmarked].map(code),
        [Code::AlreadyExists; 4]
    );
    check_validation(client, &volume.volume_id);
    check_expansion(&driver, &volume.volume_id);

    let unlimited = client.create_volume("../a b", 0, None).expect("a volume");
    assert_eq!((unlimited.capacity_bytes, client.expand_volume(&unlimited.volume_id, MIB).ok()), (0, Some(MIB)));
    assert_eq!(driver.cluster.administer(&["quota", "list"]).lines().count(), 1);
    assert_eq!(names(&driver.volumes()), ["%2E.%2Fa%20b", "data", "manual"]);

    // While the cluster does not respond, one of two equal calls is still in progress when the other arrives.
    let stopped = driver.cluster.freeze("meta1");
    std::thread::scope(|scope| {
        let calls = [(); 2].map(|()| scope.spawn(|| code(client.create_volume("twice", MIB, None))));
        wait_until("one of the calls", BOUND, || calls.iter().any(|call| call.is_finished()));
        drop(stopped);
        let codes = calls.map(|call| call.join().expect("a code"));
        assert!(codes.contains(&Code::Aborted) && codes.contains(&Code::Ok), "{codes:?}");
    });
}

#[test]
fn the_controller_joins_once_and_needs_only_the_right_to_manage_its_directory() {
    let driver = Driver::without_roles();
    let listed = driver.cluster.administer(&["token", "list"]);
    assert_eq!((listed.lines().count(), listed.matches("manages quotas and snapshots").count()), (2, 1), "{listed}");
    driver.cluster.assert_refused(&["token", "create", "--for", "admin", "--manage"], "only a client");

    // The controller waits for its token, which a job of the chart may write later.
    let (token_file, later) = (driver.home.join("controller.token"), driver.home.join("later"));
    fs::rename(&token_file, &later).expect("rename");
    let first = driver.launch(driver.prepare("controller", &[]));
    wait_until("a failed attempt", BOUND, || driver.log("controller").contains("cannot join"));
    // The sidecars exit if they cannot connect in the meantime.
    let probed = driver.controller.call::<_, ProbeResponse>("/csi.v1.Identity/Probe", ());
    assert_eq!(probed.expect("a response before the join").ready, Some(BoolValue { value: false }));
    fs::rename(&later, &token_file).expect("rename");
    wait_until("the controller", BOUND, || driver.controller.is_ready());
    let volume = driver.controller.create_volume("data", MIB, None).expect("a volume");
    end_with(first, Signal::TERM);

    // The token had one use, so the second process must have kept the certificate.
    driver.start_controller();
    assert_eq!(driver.controller.create_volume("data", MIB, None).expect("the same volume"), volume);
    let grants = driver.cluster.administer(&["grant", "list"]);
    let grant = grants.lines().find(|line| line.starts_with("node-1-")).expect("a grant");
    assert!(grant.ends_with("-mount  /k8s/volumes  manages quotas and snapshots"), "{grants}");
    let outside = driver.cluster.mount(1).join("k8s");
    let cluster = volume.volume_id.split_once(':').expect("a handle").0;
    let outside = format!("{cluster}:{}", fs::metadata(outside).expect("stat").ino());
    assert_eq!(code(driver.controller.expand_volume(&outside, MIB)), Code::PermissionDenied);
    assert_eq!(code(driver.controller.delete_volume(&outside)), Code::PermissionDenied);

    driver.cluster.administer(&["grant", "add", grant.split(' ').next().expect("a name"), "--no-manage"]);
    let refusal = wait_for("an unhealthy controller", BOUND, || {
        let probed = driver.controller.call::<_, ProbeResponse>("/csi.v1.Identity/Probe", ());
        probed.err().filter(|status| status.message().contains("--manage"))
    });
    assert_eq!(refusal.code(), Code::FailedPrecondition);
}

/// A sidecar that is starting exits after any error of the probe.
#[test]
fn the_controller_is_not_ready_while_the_cluster_is_unreachable() {
    let driver = Driver::start();
    let stopped = driver.cluster.freeze("meta1");
    let probed = driver.controller.with_timeout(10 * BOUND).call::<_, ProbeResponse>("/csi.v1.Identity/Probe", ());
    assert_eq!(probed.expect("no error").ready, Some(BoolValue { value: false }));
    drop(stopped);
    wait_until("the controller", BOUND, || driver.controller.is_ready());
}
