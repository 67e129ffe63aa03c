//! Measures the delay and the memory of `cairnctl watch`, and the pace of many schedules.

use std::fs::{self, File};
use std::thread::sleep;
use std::time::{Duration, Instant};

use cairn_cluster_tests::harness::{DevCluster, Shape, names, read_log, scale, sync, wait_until};

use super::watch::{BOUND, Watcher, consumer, make_top};

#[test]
fn changes_arrive_in_time() {
    const CHANGES: usize = 200;
    let cluster = DevCluster::start();
    let top = make_top(&cluster);
    cluster.administer(&["snapshot", "create", "/top", "first"]);
    cluster.administer(&["snapshot", "schedule", "/top", "--every", "1s", "--keep-last", "5"]);
    for (mode, flags) in [("scheduled", &["--scheduled"][..]), ("temporary", &[][..])] {
        let mut watcher = Watcher::start(&cluster, cluster.command(&["watch", "/top"]).args(flags));
        watcher.prints("Watching");
        let (mut made, mut delays) = (Vec::<Instant>::new(), Vec::new());
        while delays.len() < CHANGES {
            if made.len() < CHANGES {
                fs::write(top.join(format!("{mode}{}", made.len())), "unsynced").expect("write");
                made.push(Instant::now());
            }
            sleep(Duration::from_millis(50));
            let text = read_log(&watcher.log);
            while text.contains(&format!("+ {mode}{}\n", delays.len())) {
                delays.push(made[delays.len()].elapsed());
            }
            assert!(made[0].elapsed() < BOUND, "{text}");
        }
        delays.sort();
        let (median, slow) = (delays[CHANGES / 2], delays[CHANGES * 99 / 100]);
        eprintln!("{mode} snapshots: half of the changes arrive within {median:.1?}, and 99% within {slow:.1?}");
        assert!(slow < Duration::from_secs(4));
    }
}

#[test]
fn a_large_batch_fits_into_memory_and_arrives_in_time() {
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (top, count) = (make_top(&cluster), 10_000 * scale());
    Watcher::start(&cluster, &mut consumer(&cluster, "true")).prints("Watching");
    // The entries of a directory that both snapshots have need the most memory.
    for number in 0..count {
        File::create(top.join(format!("file-{number:09}"))).expect("create");
    }
    sync(&top);
    let began = Instant::now();
    let mut watcher = Watcher::start(&cluster, &mut consumer(&cluster, "echo $(grep -c added) changes"));
    wait_until("the batch", BOUND * 10, || !read_log(&watcher.log).is_empty());
    watcher.prints(&format!("\n{count} changes"));
    let status = fs::read_to_string(format!("/proc/{}/status", watcher.process.pid())).expect("read");
    let peak = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1).expect("the peak");
    let kib: usize = peak.parse().expect("a number");
    eprintln!("a batch of {count} changes takes {:.1?} and {} MiB", began.elapsed(), kib >> 10);
    assert!(kib < (count + (100 << 10)).min(count.max(1 << 20)));
}

#[test]
fn a_hundred_busy_directories_get_their_snapshots_in_time() {
    const SECONDS: u64 = 20;
    let cluster = DevCluster::start();
    let directories = Vec::from_iter((0..100).map(|number| cluster.mount(1).join(format!("d{number}"))));
    for (number, directory) in directories.iter().enumerate() {
        fs::create_dir(directory).expect("mkdir");
        sync(directory);
        cluster.administer(&["snapshot", "schedule", &format!("/d{number}"), "--every", "1s", "--keep-last", "10"]);
    }
    let (began, mut round) = (Instant::now(), 0);
    while began.elapsed() < Duration::from_secs(SECONDS) {
        round += 1;
        for directory in &directories {
            File::create(directory.join(round.to_string())).expect("create");
        }
        sync(&directories[0]);
        sleep(Duration::from_millis(200));
    }
    sleep(Duration::from_secs(5));
    let intervals = directories.iter().map(|directory| {
        let mut kept = names(&directory.join(".snapshots"));
        kept.sort();
        let second = |name: &String| name[name.len() - 2..].parse::<u32>().expect(name);
        f64::from((60 + second(&kept[kept.len() - 1]) - second(&kept[0])) % 60) / (kept.len() - 1) as f64
    });
    let slowest = intervals.fold(0.0, f64::max);
    eprintln!(
        "the slowest of 100 directories got a snapshot every {slowest:.2} s, with {round} changes in {SECONDS} s"
    );
    assert!(slowest < 1.25);
}
