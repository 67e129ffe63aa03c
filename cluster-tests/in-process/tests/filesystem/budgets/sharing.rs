//! The workloads in which several clients work at once: a job that another client watches, and the ranks of one job.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use cairn_runtime::boxed;
use futures::future::join_all;
use tokio::time::sleep;

use super::directory::{Directory, data};
use super::meter::{Cost, Meter, RANKS};
use crate::memory_cluster::{append, caller, list_all, read_only, read_write, sync, write};

/// The length of a line in a log.
const LINE: usize = 100;
/// The length of a small file in the IO500 benchmark.
const SMALL: usize = 3901;

/// Prepares the files of a workload, and returns the cost of one of its operations.
pub(super) async fn measure(workload: &str, meter: &Meter, here: &Directory) -> Cost {
    let there = &here.on_new_client(meter).await;
    match workload {
        "watched_log" => watched_log(meter, here, there).await,
        "old_bytes" => old_bytes(meter, here, there).await,
        "open_logs" => open_logs(meter, here, there).await,
        "busy_ancestor" => busy_ancestor(meter, here, there).await,
        "epochs" => epochs(meter, here, there).await,
        "polled_directory" => {
            let create = async |number: usize| here.store_path(&number.to_string(), 500).await;
            let poll = async |_: usize| assert_eq!(there.stat_path("DONE").await, None);
            meter.measure_beside(create, Duration::from_secs(2), poll).await
        }
        "unrelated_job" => unrelated_job(meter, here, there).await,
        "ranks_publish" => ranks_publish(meter, &ranks(meter, here).await).await,
        "ranks_in_step" => ranks_in_step(meter, &ranks(meter, here).await).await,
        "ranks_create" => small_files(meter, here, false, Phase::Create).await,
        "ranks_stat" => small_files(meter, here, false, Phase::Stat).await,
        "ranks_read" => small_files(meter, here, false, Phase::Read).await,
        "ranks_remove" => small_files(meter, here, false, Phase::Remove).await,
        "neighbor_read" => small_files(meter, here, true, Phase::Read).await,
        _ => panic!("the table names the unknown workload {workload}"),
    }
}

/// Writes a line. A viewer looks ten times a second, each time with eight small reads in 8 ms, as HDF5 does.
async fn watched_log(meter: &Meter, here: &Directory, there: &Directory) -> Cost {
    let line = |number: u64| format!("{number:99}\n").into_bytes();
    let (_, handle) = here.create("log", LINE).await;
    write(&here.client, handle, 0, &line(0)).await;
    let log = there.open_path("log", read_only()).await;
    let add = async |number: usize| {
        let number = number as u64 + 1;
        write(&here.client, handle, number * LINE as u64, &line(number)).await;
    };
    let look = async |_: usize| {
        for _ in 0..8 {
            let last = there.attributes(log.0).await.size / LINE as u64 - 1;
            assert_eq!(there.read_at(log, last * LINE as u64, LINE).await, line(last));
            sleep(Duration::from_millis(1)).await;
        }
    };
    meter.measure_beside(add, Duration::from_millis(100), look).await
}

/// Reads 8 KiB in the old part of a file, to which another client appends a hundred lines a second.
async fn old_bytes(meter: &Meter, here: &Directory, there: &Directory) -> Cost {
    const PIECE: usize = 8192;
    const PIECES: usize = 128;
    here.store_path("data", PIECES * PIECE).await;
    let file = there.open_path("data", read_only()).await;
    let old = there.read_at(file, 0, PIECES * PIECE).await;
    let (_, handle) = here.open_path("data", append()).await;
    let read = async |number: usize| {
        let offset = number * 37 % PIECES * PIECE;
        assert_eq!(there.read_at(file, offset as u64, PIECE).await, old[offset..offset + PIECE]);
    };
    let add = async |number: usize| {
        write(&here.client, handle, (old.len() + number * LINE) as u64, &data(number as u64, LINE)).await;
    };
    meter.measure_beside(read, Duration::from_millis(10), add).await
}

/// Adds a line to each of 200 open logs. Two seconds later, another client runs `ls -l`.
async fn open_logs(meter: &Meter, here: &Directory, there: &Directory) -> Cost {
    let mut logs = Vec::new();
    for number in 0..200 {
        logs.push(here.create(&format!("job{number}.log"), LINE).await.1);
    }
    let operation = async |number: usize| {
        let size = ((number + 1) * LINE) as u64;
        for &log in &logs {
            write(&here.client, log, size, &data(size, LINE)).await;
        }
        sleep(Duration::from_secs(2)).await;
        there.attributes(there.inode).await;
        for (inode, text) in list_all(&there.client, there.inode, true).await {
            assert_eq!(there.stat_path(&text).await, Some((inode, size + LINE as u64)));
            let label = Bytes::from_static(b"security.selinux");
            there.client.lookups.xattr(caller(), inode, label).await.expect_err("the log has no label");
        }
    };
    meter.measure(operation).await
}

/// Calls `stat` on a file in `env/lib`, while another client creates a hundred files a second beside `env`.
async fn busy_ancestor(meter: &Meter, here: &Directory, there: &Directory) -> Cost {
    const FILES: usize = 200;
    here.subdirectory("env").await.subdirectory("lib").await.fill(FILES, LINE).await;
    let stat = async |number: usize| assert!(there.stat_path(&format!("env/lib/{}", number % FILES)).await.is_some());
    for number in 0..FILES {
        stat(number).await;
    }
    let create = async |number: usize| here.store_path(&format!("job-{number}.out"), LINE).await;
    meter.measure_beside(stat, Duration::from_millis(10), create).await
}

/// Reads one of 500 cached files in a shuffled order. Another client adds a file before each epoch.
async fn epochs(meter: &Meter, here: &Directory, there: &Directory) -> Cost {
    const FILES: usize = 500;
    here.fill(FILES, 1000).await;
    sleep(Duration::from_secs(5)).await;
    let read = async |number: usize| there.read_path(&(number * 7919 % FILES).to_string(), 1000).await;
    for number in 0..FILES {
        read(number).await;
    }
    let operation = async |number: usize| {
        if number.is_multiple_of(FILES) {
            here.store_path(&format!("new{number}"), 1000).await;
        }
        read(number).await;
    };
    meter.measure(operation).await
}

/// Creates a file in one of 200 directories. Twice a second, another job on the same client makes a directory
/// elsewhere, on which a second client calls `stat`.
async fn unrelated_job(meter: &Meter, here: &Directory, there: &Directory) -> Cost {
    const DIRECTORIES: usize = 200;
    let sorted = here.subdirectory("sorted").await;
    here.make_path("other").await;
    assert!(there.stat_path("other").await.is_some());
    let sort = async |number: usize| {
        if number < DIRECTORIES {
            sorted.make_path(&number.to_string()).await;
        }
        sorted.store_path(&format!("{}/{number}", number % DIRECTORIES), 500).await;
    };
    let other = async |number: usize| {
        let path = format!("other/{number}");
        here.make_path(&path).await;
        here.store_path(&format!("{path}/result"), 500).await;
        assert!(there.stat_path(&path).await.is_some());
    };
    meter.measure_beside(sort, Duration::from_millis(500), other).await
}

/// Returns the directory on a new client for each rank, once its creator's leases have ended.
#[boxed]
async fn ranks(meter: &Meter, here: &Directory) -> Vec<Directory> {
    let mut ranks = Vec::new();
    for _ in 0..RANKS {
        ranks.push(here.on_new_client(meter).await);
    }
    meter.settle().await;
    ranks
}

/// Publishes an entry of a compiler cache through a private directory. All ranks publish the same names.
async fn ranks_publish(meter: &Meter, ranks: &[Directory]) -> Cost {
    let publish = async |rank: usize, number: usize| {
        let (cache, private) = (&ranks[rank], format!("tmp.{rank}.{number}"));
        let file = format!("{private}/{number}");
        cache.make_path(&private).await;
        cache.store_path(&file, 6000).await;
        cache.rename_path(&file, &number.to_string()).await;
        cache.remove_directory_path(&private).await;
    };
    meter.cost_of(meter.on_all_ranks(publish)).await
}

/// Writes a record of a shared file, and waits for the other ranks, as `MPI_File_write_at_all` does.
async fn ranks_in_step(meter: &Meter, ranks: &[Directory]) -> Cost {
    const RECORD: usize = 47_008;
    // With slow disks, the lease moves rarely, but each move still serves only one record.
    meter.cluster.put_ms.store(40, Ordering::SeqCst);
    ranks[0].store_path("data", 1).await;
    meter.settle().await;
    let work = async {
        let files = join_all(ranks.iter().map(|rank| rank.open_path("data", read_write()))).await;
        let add = async |record: usize| {
            let (rank, offset) = (record % RANKS, (record * RECORD) as u64);
            write(&ranks[rank].client, files[rank].1, offset, &data(offset, RECORD)).await;
        };
        let step = async |step: usize| drop(join_all((0..RANKS).map(|rank| add(step * RANKS + rank))).await);
        meter.process(RANKS, step).await;
        for (rank, &(_, handle)) in ranks.iter().zip(&files) {
            sync(&rank.client, handle).await.expect("fsync");
            rank.close(handle).await;
        }
    };
    meter.cost_of(work).await
}

/// The phases of mdtest. Each follows the previous one without a pause.
#[derive(Clone, Copy, PartialEq)]
enum Phase {
    Create,
    Stat,
    Read,
    Remove,
}

/// Each rank creates numbered files, in the shared directory or in its own, and then works on those of its neighbor.
async fn small_files(meter: &Meter, here: &Directory, has_own_directory: bool, measured: Phase) -> Cost {
    let ranks = ranks(meter, here).await;
    if has_own_directory {
        for (number, rank) in ranks.iter().enumerate() {
            rank.make_path(&format!("own{number}")).await;
        }
    }
    let path = |rank: usize, number: usize| match has_own_directory {
        true => format!("own{rank}/file.{rank}.{number}"),
        false => format!("file.{rank}.{number}"),
    };
    let run = async |phase: Phase| {
        let operation = async |rank: usize, number: usize| {
            let (directory, neighbors) = (&ranks[rank], path((rank + 1) % RANKS, number));
            match phase {
                Phase::Create => directory.store_path(&path(rank, number), SMALL).await,
                Phase::Stat => assert_eq!(directory.stat_path(&neighbors).await.expect("a file").1, SMALL as u64),
                Phase::Read => directory.read_path(&neighbors, SMALL).await,
                Phase::Remove => directory.unlink_path(&neighbors).await,
            }
        };
        meter.on_all_ranks(operation).await;
        if matches!(phase, Phase::Create | Phase::Remove) {
            for rank in &ranks {
                rank.client.writeback.sync_directory(caller()).await.expect("fsync");
            }
        }
    };
    for phase in [Phase::Create, Phase::Stat, Phase::Read].into_iter().take_while(|phase| *phase != measured) {
        run(phase).await;
    }
    meter.cost_of(run(measured)).await
}
