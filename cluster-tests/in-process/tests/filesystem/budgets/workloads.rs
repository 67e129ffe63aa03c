//! The calls that a client receives from the programs in `cluster-tests/budgets/fuse_requests.py`.

use cairn_proto::ids::InodeId;
use cairn_proto::protocol::metadata::{AttributeChanges, RenameMode, TimeChange};

use super::directory::{Directory, data};
use super::meter::{Cost, Meter};
use super::sharing;
use crate::filesystem::shared_database::Database;
use crate::memory_cluster::{append, caller, chmod, list_all, look_up, name, own_directory, sync, write};

/// Prepares the files of a workload, and returns the cost of one of its operations.
pub(super) async fn measure(workload: &str, meter: &Meter) -> Cost {
    let client = meter.client().await;
    let here = &Directory { inode: own_directory(&client, "work", 0o755).await, client };
    match workload {
        "create" => meter.measure(async |number| here.store(number, 4096).await).await,
        "extract" => extract(meter, here).await,
        "synced_write" => synced_write(meter, here).await,
        "synced_append" => synced_append(meter, here).await,
        "safe_save" => safe_save(meter, here).await,
        "git_add" => git_add(meter, here).await,
        "shared_sqlite" => {
            let mut database = Database::open(meter.cluster.clone(), "test").await;
            meter.measure(async |number| database.insert(number % 2).await).await
        }
        "shared_create" => {
            let there = here.on_new_client(meter).await;
            meter.measure(async |number| [here, &there][number % 2].store(number, 100).await).await
        }
        "stat" => {
            here.fill(meter.operations, 100).await;
            let there = here.on_new_client(meter).await;
            meter.measure(async |number| there.stat(number).await).await
        }
        "cached_stat" => {
            here.fill(meter.operations, 100).await;
            meter.measure(async |number| here.stat(number).await).await
        }
        "cached_read" => {
            here.fill(meter.operations, 4096).await;
            for number in 0..meter.operations {
                here.read(number).await;
            }
            meter.measure(async |number| here.read(number).await).await
        }
        "listing" => listing(meter, here).await,
        "remove_tree" => remove_tree(meter, here).await,
        _ => sharing::measure(workload, meter, here).await,
    }
}

async fn extract(meter: &Meter, here: &Directory) -> Cost {
    let time = TimeChange::At(meter.cluster.attributes(InodeId::ROOT).mtime);
    let operation = async |number: usize| {
        let (inode, handle) = here.create(&number.to_string(), 3000).await;
        let times = AttributeChanges { mtime: Some(time), ..AttributeChanges::default() };
        let owner = AttributeChanges { uid: Some(0), gid: Some(0), clear_suid_sgid: true, ..Default::default() };
        for changes in [times, owner] {
            here.client.updates.set_attributes(caller(), inode, changes).await.expect("setattr");
        }
        chmod(&here.client, inode, 0o644).await;
        here.close(handle).await;
    };
    meter.measure(operation).await
}

async fn synced_write(meter: &Meter, here: &Directory) -> Cost {
    let (_, handle) = here.create("file", 4096).await;
    let operation = async |number: usize| {
        let number = number as u64;
        write(&here.client, handle, number * 7919 % 512 * 4096, &data(number, 4096)).await;
        sync(&here.client, handle).await.expect("fsync");
    };
    meter.measure(operation).await
}

async fn synced_append(meter: &Meter, here: &Directory) -> Cost {
    here.fill(meter.operations, 4096).await;
    let operation = async |number: usize| {
        let handle = here.client.handles.open(caller(), here.find(number).await, append()).await.expect("open");
        write(&here.client, handle, 4096, &data(number as u64, 16)).await;
        sync(&here.client, handle).await.expect("fsync");
        here.close(handle).await;
    };
    meter.measure(operation).await
}

async fn safe_save(meter: &Meter, here: &Directory) -> Cost {
    let operation = async |_: usize| {
        let (_, handle) = here.create("new", 1000).await;
        sync(&here.client, handle).await.expect("fsync");
        here.close(handle).await;
        look_up(&here.client, here.inode, "state").await;
        let [from, to] = ["new", "state"].map(|text| (here.inode, name(text)));
        here.client.names.rename(caller(), from, to, RenameMode::Replace).await.expect("rename");
        here.client.writeback.sync_directory(caller()).await.expect("fsync");
    };
    meter.measure(operation).await
}

async fn git_add(meter: &Meter, here: &Directory) -> Cost {
    here.fill(meter.operations, 10_000).await;
    let objects = here.subdirectory("objects").await;
    let operation = async |number: usize| {
        here.read(number).await;
        let (prefix, object) = (objects.subdirectory(&(number % 256).to_string()).await, number.to_string());
        assert_eq!(look_up(&here.client, prefix.inode, &object).await, None);
        let (inode, handle) = prefix.create("temporary", 10_000).await;
        prefix.close(handle).await;
        here.client.names.link(caller(), inode, prefix.inode, name(&object)).await.expect("link");
        here.client.names.unlink(caller(), prefix.inode, name("temporary")).await.expect("unlink");
    };
    meter.measure(operation).await
}

/// The number of files in each directory that is listed or removed.
const FILES: usize = 20;

async fn fill_directories(meter: &Meter, here: &Directory) {
    for number in 0..meter.operations {
        here.subdirectory(&number.to_string()).await.fill(FILES, 100).await;
    }
}

async fn listing(meter: &Meter, here: &Directory) -> Cost {
    fill_directories(meter, here).await;
    let there = here.on_new_client(meter).await;
    let operation = async |number: usize| {
        let directory = there.subdirectory(&number.to_string()).await;
        assert_eq!(list_all(&there.client, directory.inode, true).await.len(), FILES);
        for file in 0..FILES {
            directory.stat(file).await;
        }
    };
    meter.measure(operation).await
}

async fn remove_tree(meter: &Meter, here: &Directory) -> Cost {
    fill_directories(meter, here).await;
    let operation = async |number: usize| {
        let directory = here.find(number).await;
        for (_, file) in list_all(&here.client, directory, true).await {
            here.client.names.unlink(caller(), directory, name(&file)).await.expect("unlink");
        }
        here.client.names.remove_directory(caller(), here.inode, name(&number.to_string())).await.expect("rmdir");
    };
    meter.measure(operation).await
}
