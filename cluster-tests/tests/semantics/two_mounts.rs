//! Two mounts work in turn on the same names and files; each sees the other's last step
//! in its next call, also while the other keeps a file open with unflushed bytes in it.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use cairn_cluster_tests::harness::{DevCluster, Seed, SharedMapping, size};
use cairn_cluster_tests::oracle::driver;
use cairn_cluster_tests::oracle::model::{Content, Id, Model, Step};
use rand::RngExt;
use rand::rngs::StdRng;

/// Most files kept open at once.
const HANDLES: usize = 6;

/// A file kept open for writing on one mount.
struct Handle {
    mount: usize,
    id: Id,
    file: File,
}

#[test]
fn each_mount_sees_the_others_last_step() {
    let seed = Seed::new("two_mounts");
    let cluster = DevCluster::shared();
    cluster.add_mount();
    take_turns([cluster.mount(1), cluster.mount(2)], size(300, 1_500, 10_000), &mut seed.rng(0));
}

#[test]
fn kernels_follow_each_step_in_time() {
    let cluster = DevCluster::shared();
    take_turns([cluster.mount(1), cluster.add_mount()], 1_000, &mut Seed::new("two_mounts").rng(0));
    cluster.assert_no_kernel_timeouts();
}

/// Mounts that ask their kernel for no more than older ones offer: they are slower and do the same.
#[test]
fn each_mount_sees_the_others_last_step_on_older_kernels() {
    let seed = Seed::new("two_mounts on older kernels");
    let cluster = DevCluster::shared();
    for (usage, release) in ["5.15", "6.1", "6.5", "6.6"].into_iter().enumerate() {
        let mounts = [(); 2].map(|()| cluster.add_mount_as_linux(release));
        eprintln!("as Linux {release}:");
        take_turns(mounts.clone(), size(300, 1_500, 10_000) / 5, &mut seed.rng(usage as u64));
        both_map_a_file(&mounts);
    }
}

/// A program on each mount has the file open and maps it for all to see, which Linux before 6.6 refuses where
/// reads and writes pass the pages by.
fn both_map_a_file(mounts: &[PathBuf; 2]) {
    let path = mounts[0].join("mapped");
    std::fs::write(&path, [0; 4096]).expect("write");
    for round in 1..=20_u8 {
        let (mine, other) = (usize::from(round % 2), usize::from(1 - round % 2));
        let open =
            |mount: usize| File::options().read(true).write(true).open(mounts[mount].join("mapped")).expect("open");
        let mut mapping =
            SharedMapping::of(&open(mine), 4096).expect("a shared mapping of a file that both mounts use");
        mapping.bytes_mut()[usize::from(round)] = round;
        mapping.sync().expect("msync");
        let mut seen = [0; 21];
        open(other).read_exact_at(&mut seen, 0).expect("read");
        assert_eq!(seen[usize::from(round)], round, "what was stored on one mount is read on the other");
    }
    std::fs::remove_file(path).expect("unlink");
}

/// Random steps, on either mount in turn, and the last one looked at on the other.
fn take_turns(mounts: [PathBuf; 2], steps: usize, rng: &mut StdRng) {
    let roots: Vec<PathBuf> = mounts.map(|mount| mount.join("shared")).into();
    std::fs::create_dir(&roots[0]).expect("mkdir");
    let (mut model, mut handles): (Model, Vec<Handle>) = (Model::default(), Vec::new());
    let mut recent: Vec<String> = vec![String::new()];
    let (mut done, mut through_handles) = (0, 0);
    let did_enough = |done, through_handles| done > steps / 15 && through_handles > steps / 75;
    for number in 0..20 * steps {
        // By chance, a short run may have done little. It then continues.
        if number >= steps && did_enough(done, through_handles) {
            break;
        }
        let actor = number % 2;
        // First call after the other's step: what the other has changed.
        for path in &recent {
            driver::compare(&roots[actor], path, &model)
                .unwrap_or_else(|fault| panic!("step {number}: mount {} sees {fault}", actor + 1));
        }
        if rng.random_range(0..100) < 25 {
            if let Some(path) = use_handle(&mut handles, &mut model, &roots, actor, rng) {
                recent = vec![path];
                through_handles += 1;
            }
            continue;
        }
        let step = match model.random_step(rng) {
            // The model checks no permissions, so an ordinary user must keep all of them.
            Step::ChangeMode(path, mode) if !rustix::process::geteuid().is_root() => {
                Step::ChangeMode(path, mode | 0o700)
            }
            step => step,
        };
        let (found, expected) = (driver::run(&roots[actor], &step), model.apply(&step));
        assert_eq!(found, expected, "step {number} on mount {}: {step:?}", actor + 1);
        done += usize::from(found.is_ok());
        recent = Model::touched(&step);
    }
    for (mount, root) in roots.iter().enumerate() {
        for path in all_paths(&model) {
            driver::compare(root, &path, &model).unwrap_or_else(|f| panic!("at the end mount {} sees {f}", mount + 1));
        }
    }
    eprintln!("two_mounts: {done} steps did something, {through_handles} writes through kept handles");
    assert!(did_enough(done, through_handles));
    drop(handles);
    std::fs::remove_dir_all(&roots[0]).expect("remove it for others");
}

/// Opens, writes through, checks or closes a kept file; answers a path to look at, if it has one.
fn use_handle(
    handles: &mut Vec<Handle>,
    model: &mut Model,
    roots: &[PathBuf],
    actor: usize,
    rng: &mut StdRng,
) -> Option<String> {
    if handles.len() > HANDLES || (handles.len() > 2 && rng.random_bool(0.1)) {
        handles.remove(rng.random_range(0..handles.len()));
    }
    let files: Vec<(String, Id)> = all_paths(model)
        .into_iter()
        .filter_map(|path| Some((path.clone(), model.lookup(&path).ok()?)))
        .filter(|(_, id)| matches!(model.inode(*id).content, Content::File(_)))
        .collect();
    if rng.random_bool(0.3) && !files.is_empty() {
        let (path, id) = &files[rng.random_range(0..files.len())];
        let file = File::options().read(true).write(true).open(roots[actor].join(path)).expect("open");
        handles.push(Handle { mount: actor, id: *id, file });
    }
    let mine: Vec<&Handle> = handles.iter().filter(|handle| handle.mount == actor).collect();
    let handle = mine.get(rng.random_range(0..mine.len().max(1)))?;
    driver::compare_handle(&handle.file, handle.id, model)
        .unwrap_or_else(|fault| panic!("mount {} sees through {fault}", actor + 1));
    let bytes = vec![rng.random(); rng.random_range(1..6_000)];
    let offset = rng.random_range(0..30_000);
    handle.file.write_all_at(&bytes, offset).expect("write through a kept handle");
    model.write_inode(handle.id, offset, &bytes);
    files.into_iter().find(|(_, id)| *id == handle.id).map(|(path, _)| path)
}

fn all_paths(model: &Model) -> Vec<String> {
    let mut paths = vec![String::new()];
    let mut next = 0;
    while next < paths.len() {
        let path = paths[next].clone();
        next += 1;
        if let Ok(id) = model.lookup(&path)
            && let Content::Directory(entries) = &model.inode(id).content
        {
            paths.extend(entries.keys().map(|name| format!("{path}/{name}").trim_start_matches('/').to_owned()));
        }
    }
    paths
}
