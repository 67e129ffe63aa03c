//! Random operations on two mounts in turn, against a plain map, while messages take their time: what
//! an operation has done, every later one sees, on whichever mount (P1).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::memory_cluster::{
    MemoryCluster, append, caller, chmod, list_all, look_up, mount, name, read, read_only, read_write, truncate, write,
};
use cairn_client::filesystem::Filesystem;
use cairn_cluster_tests::harness::size;
use cairn_proto::ids::{InodeId, RequestId};
use cairn_proto::protocol::metadata::RenameMode;
use cairn_proto::tunables::Tunables;
use proptest::prelude::*;

#[derive(Clone, Debug)]
enum Step {
    Write { file: u8, offset: u64, length: usize, byte: u8 },
    Append { file: u8, length: usize, byte: u8 },
    Read { file: u8 },
    Stat { file: u8 },
    Truncate { file: u8, size: u64 },
    Chmod { file: u8, mode: u32 },
    Unlink { file: u8 },
    Rename { from: u8, to: u8 },
    List,
    NewLeader,
}

fn step() -> impl Strategy<Value = Step> {
    let file = 0..3_u8;
    let offset = prop_oneof![0..100_u64, 4000..4200_u64];
    prop_oneof![
        5 => (file.clone(), offset.clone(), 1..300_usize, 1..u8::MAX)
            .prop_map(|(file, offset, length, byte)| Step::Write { file, offset, length, byte }),
        2 => (file.clone(), 1..50_usize, 1..u8::MAX)
            .prop_map(|(file, length, byte)| Step::Append { file, length, byte }),
        5 => file.clone().prop_map(|file| Step::Read { file }),
        5 => file.clone().prop_map(|file| Step::Stat { file }),
        1 => (file.clone(), offset).prop_map(|(file, size)| Step::Truncate { file, size }),
        1 => (file.clone(), 0..0o777_u32).prop_map(|(file, mode)| Step::Chmod { file, mode }),
        1 => file.clone().prop_map(|file| Step::Unlink { file }),
        2 => (file.clone(), file).prop_map(|(from, to)| Step::Rename { from, to }),
        2 => Just(Step::List),
        1 => Just(Step::NewLeader),
    ]
}

/// What a file is.
#[derive(Clone, Debug)]
struct Model {
    bytes: Vec<u8>,
    mode: u32,
}

fn name_of(file: u8) -> String {
    format!("file{file}")
}

async fn run(steps: Vec<(bool, Step)>) {
    let cluster = MemoryCluster::start().await;
    let mounts = [mount(&cluster).await.filesystem, mount(&cluster).await.filesystem];
    cluster.jitter_ms.store(2, Ordering::SeqCst);
    let mut model: BTreeMap<u8, Model> = BTreeMap::new();
    for (number, (first, step)) in steps.into_iter().enumerate() {
        let filesystem = &mounts[usize::from(!first)];
        let at = format!("step {number}, {step:?} on mount {}", if first { 0 } else { 1 });
        apply(&cluster, filesystem, &mut model, step, &at).await;
    }
    for (index, filesystem) in mounts.iter().enumerate() {
        for file in 0..3 {
            apply(&cluster, filesystem, &mut model, Step::Read { file }, &format!("the end, mount {index}")).await;
        }
        assert_eq!(filesystem.shut_down().await, Ok(()));
    }
}

async fn apply(
    cluster: &MemoryCluster,
    filesystem: &Arc<Filesystem>,
    model: &mut BTreeMap<u8, Model>,
    step: Step,
    at: &str,
) {
    match step {
        Step::Write { file, offset, length, byte } => {
            let handle = open_or_create(filesystem, model, file, false).await;
            write(filesystem, handle, offset, &vec![byte; length]).await;
            close(filesystem, handle).await;
            let bytes = &mut model.get_mut(&file).expect("made above").bytes;
            let end = offset as usize + length;
            bytes.resize(bytes.len().max(end), 0);
            bytes[offset as usize..end].fill(byte);
        }
        Step::Append { file, length, byte } => {
            let handle = open_or_create(filesystem, model, file, true).await;
            write(filesystem, handle, 0, &vec![byte; length]).await;
            close(filesystem, handle).await;
            model.get_mut(&file).expect("made above").bytes.extend(vec![byte; length]);
        }
        Step::Read { file } => {
            let found = look_up(filesystem, InodeId::ROOT, &name_of(file)).await;
            assert_eq!(found.is_some(), model.contains_key(&file), "{at}");
            if let Some(inode) = found {
                let handle = filesystem.handles.open(caller(), inode, read_only()).await.expect("open");
                let bytes = read(filesystem, handle).await;
                filesystem.handles.release(handle);
                assert!(bytes == model[&file].bytes, "{at}: the bytes differ");
            }
        }
        Step::Stat { file } => {
            let found = look_up(filesystem, InodeId::ROOT, &name_of(file)).await;
            assert_eq!(found.is_some(), model.contains_key(&file), "{at}");
            if let Some(inode) = found {
                let attributes = filesystem.reader.attributes(RequestId::random(), inode).await.expect("stat");
                let expected = &model[&file];
                assert_eq!((attributes.size as usize, attributes.mode), (expected.bytes.len(), expected.mode), "{at}");
            }
        }
        Step::Truncate { file, size } => {
            if let Some(inode) = look_up(filesystem, InodeId::ROOT, &name_of(file)).await {
                truncate(filesystem, inode, size).await;
                model.get_mut(&file).expect("it is there").bytes.resize(size as usize, 0);
            }
        }
        Step::Chmod { file, mode } => {
            if let Some(inode) = look_up(filesystem, InodeId::ROOT, &name_of(file)).await {
                chmod(filesystem, inode, mode).await;
                model.get_mut(&file).expect("it is there").mode = mode;
            }
        }
        Step::Unlink { file } => {
            let result = filesystem.names.unlink(caller(), InodeId::ROOT, name(&name_of(file))).await;
            assert_eq!(result.is_ok(), model.remove(&file).is_some(), "{at}: {result:?}");
        }
        Step::Rename { from, to } if from != to => {
            let (old, new) = ((InodeId::ROOT, name(&name_of(from))), (InodeId::ROOT, name(&name_of(to))));
            let result = filesystem.names.rename(caller(), old, new, RenameMode::Replace).await;
            let moved = model.remove(&from);
            assert_eq!(result.is_ok(), moved.is_some(), "{at}: {result:?}");
            if let Some(moved) = moved {
                model.insert(to, moved);
            }
        }
        Step::Rename { .. } => {}
        Step::List => {
            let mut names =
                Vec::from_iter(list_all(filesystem, InodeId::ROOT, true).await.into_iter().map(|(_, name)| name));
            names.sort();
            assert_eq!(names, Vec::from_iter(model.keys().copied().map(name_of)), "{at}");
        }
        Step::NewLeader => cluster.change_leader().await,
    }
}

async fn open_or_create(
    filesystem: &Arc<Filesystem>,
    model: &mut BTreeMap<u8, Model>,
    file: u8,
    append_only: bool,
) -> u64 {
    let options = if append_only { append() } else { read_write() };
    match look_up(filesystem, InodeId::ROOT, &name_of(file)).await {
        Some(inode) => filesystem.handles.open(caller(), inode, options).await.expect("open"),
        None => {
            assert!(model.insert(file, Model { bytes: Vec::new(), mode: 0o644 }).is_none(), "{file} is there");
            let made = filesystem.handles.create(caller(), InodeId::ROOT, name(&name_of(file)), 0o644, options).await;
            made.expect("create").1
        }
    }
}

async fn close(filesystem: &Arc<Filesystem>, handle: u64) {
    let opened = filesystem.handles.handle(handle).expect("open");
    filesystem.writeback.flush(RequestId::random(), &opened).await.expect("close");
    filesystem.handles.release(handle);
}

/// A runtime whose threads, like the caller's, have the small limits of a seed.
fn runtime(seed: u64) -> tokio::runtime::Runtime {
    let install = move || Tunables::small(seed).install();
    install();
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .on_thread_start(install)
        .enable_all()
        .build()
        .expect("a runtime")
}

proptest! {
    #![proptest_config(ProptestConfig { cases: size(8, 24, 1000) as u32, max_shrink_iters: 100, ..ProptestConfig::default() })]

    #[test]
    fn every_mount_sees_what_was_done_before(steps in prop::collection::vec((any::<bool>(), step()), 1..80), seed: u64) {
        runtime(seed).block_on(run(steps));
    }
}
