//! Asks `class list`, `status` and `node may-stop` what may fail, stops exactly that, and reads the files and snapshots.
//! The cluster has uneven disks, labels and racks, and its disks leave and return.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, OwnMount, Seed, Shape, random_bytes, said, size, sync, wait_for, wait_until, write_config, write_synced,
};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use serde_json::Value;

const BOUND: Duration = Duration::from_secs(240);
const DIRECTORIES: [&str; 2] = ["/one", "/two"];
const CLASSES: [&str; 8] = ["2", "3", "4", "2+1", "4+2", "4+2 --after 1w", "2+1 --disks hdd", "3 --disks hdd"];

#[derive(Clone, Copy, Debug)]
enum Report {
    Status,
    ClassRow,
    ClassTotal,
    MayStop,
}

/// Six chunk servers with two disks each, and the contents that every path must have.
struct Site {
    cluster: DevCluster,
    rng: StdRng,
    racks: BTreeMap<char, Vec<String>>,
    files: BTreeMap<String, Vec<u8>>,
    /// Makes the names of snapshots and clients unique.
    serial: usize,
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn has_finding(status: &Value, id: &str) -> bool {
    items(&status["health"]["findings"]).any(|finding| finding["id"] == id)
}

fn tolerated(view: &Value) -> Option<(u64, u64)> {
    view["tolerated_servers"].as_u64().zip(view["tolerated_domains"].as_u64())
}

impl Site {
    /// Starts a cluster. Each letter names the rack of one server.
    fn start(letters: &str, mut rng: StdRng) -> Self {
        let cluster = DevCluster::with_shape(Shape { meta: 1, chunk: 6, ..Shape::STANDARD });
        let mut racks = BTreeMap::<char, Vec<String>>::new();
        for (name, rack) in cluster.chunk_servers().into_iter().zip(letters.chars()) {
            let mut config = cluster.settings(&name);
            config.disks = config.disks().expect("a disk");
            config.disks.push(cluster.data().join(&name).join("second"));
            (config.failure_domain, config.capacity_bytes) = (Some(rack.into()), rng.random_range(1..=4_u64) << 30);
            write_config(cluster.config(&name), &config);
            racks.entry(rack).or_default().push(name);
        }
        cluster.kill9_all(&cluster.chunk_servers());
        // `dev up` would write the configuration again.
        cluster.chunk_servers().iter().for_each(|name| cluster.prepare_start(name).go());
        let site = Self { cluster, rng, racks, files: BTreeMap::new(), serial: 0 };
        for directory in DIRECTORIES {
            fs::create_dir(site.cluster.mount(1).join(&directory[1..])).expect("mkdir");
        }
        sync(site.cluster.mount(1));
        site
    }

    /// Waits for a report that meets a condition.
    fn report(&self, command: &[&str], what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        wait_for(what, BOUND, || self.cluster.try_json(command).filter(&holds))
    }

    fn run(&self, command: &str) {
        eprintln!("{command}\n{}", self.cluster.administer(&Vec::from_iter(command.split(' '))));
    }

    /// Runs a command that the cluster may refuse in its present state.
    fn offer(&self, command: &str) {
        eprintln!("{command}\n{}", said(&mut self.cluster.command(&Vec::from_iter(command.split(' ')))).1);
    }

    /// Returns the numbers of the disks, in the order of their servers.
    fn disks(&self) -> Vec<String> {
        let of = |status: &Value| {
            let disks = items(&status["nodes"]).flat_map(|node| items(&node["disks"]));
            Vec::from_iter(disks.map(|disk| disk["disk"].to_string()))
        };
        of(&self.report(&["status"], "all disks", |status| of(status).len() >= 12))
    }

    /// Writes or replaces small files, files that can be coded, and a file with a full block and a short end.
    fn write(&mut self, directory: &str) {
        let lengths = [[20_000; 8], [300_000; 8]].concat().into_iter().chain([(4 << 20) + 20_000]);
        for (number, length) in lengths.enumerate() {
            let (path, bytes) = (format!("{directory}/{number}"), random_bytes(&mut self.rng, length));
            write_synced(self.cluster.mount(1).join(&path[1..]), &bytes);
            self.files.insert(path, bytes);
        }
    }

    /// Returns the paths of a directory's files, without its snapshots.
    fn live(&self, directory: &str) -> Vec<String> {
        self.files.keys().filter(|path| path.starts_with(directory) && !path.contains(".snapshots")).cloned().collect()
    }

    /// Takes a snapshot and replaces the files, so that only the snapshot has the old data.
    fn snapshot(&mut self, directory: &str) {
        self.serial += 1;
        self.run(&format!("snapshot create {directory} s{}", self.serial));
        for path in self.live(directory) {
            let kept = path.replace(directory, &format!("{directory}/.snapshots/s{}", self.serial));
            self.files.insert(kept, self.files[&path].clone());
        }
        self.write(directory);
    }

    /// Restarts a server without its second disk, or with it again.
    fn move_disk(&self, name: &str, from: &str, to: &str) {
        let [from, to] = [from, to].map(|disk| self.cluster.data().join(name).join(disk));
        self.cluster.kill9(name);
        if to.exists() {
            fs::remove_dir_all(&to).expect("remove the mount point");
        }
        fs::rename(from, to).expect("rename");
        self.cluster.prepare_start(name).go();
    }

    /// Waits until all servers are up and no partition moves. Until then, the reports allow few failures.
    fn settle(&self) {
        let (mut epoch, mut unchanged) = (Value::Null, 0);
        wait_until("the end of the moves", BOUND, || {
            let status = self.cluster.try_json(&["status"]).unwrap_or_default();
            let is_up = items(&status["nodes"]).all(|node| node["state"] != "down");
            let is_quiet = is_up && status["moving_partitions"] == 0 && status["table_epoch"] == epoch;
            (epoch, unchanged) = (status["table_epoch"].clone(), if is_quiet { unchanged + 1 } else { 0 });
            unchanged >= 2
        });
    }

    /// Chooses as many servers, and as many racks, as a report allows to fail.
    fn failures(&mut self, view: &Value) -> [Vec<String>; 2] {
        let ((servers, domains), racks) =
            (tolerated(view).expect("figures"), Vec::from_iter(self.racks.values().cloned()));
        [
            racks.concat().sample(&mut self.rng, servers as usize).cloned().collect(),
            racks.sample(&mut self.rng, domains as usize).flatten().cloned().collect(),
        ]
    }

    /// Returns the list of classes as soon as it has all figures.
    fn classes(&self) -> Value {
        self.report(&["class", "list"], "figures", |list| {
            items(&list["directories"]).chain([&list["stored_data"]]).all(|view| tolerated(view).is_some())
        })
    }

    /// Asks a report. Returns sets of servers, each with the paths that must be readable without them.
    fn promises(&mut self, report: Report) -> Vec<(Vec<String>, Vec<String>)> {
        let all = Vec::from_iter(self.files.keys().cloned());
        let (view, paths) = match report {
            Report::Status => {
                let status = self.report(&["status"], "figures", |status| tolerated(&status["stored_data"]).is_some());
                (status["stored_data"].clone(), all)
            }
            Report::ClassTotal => (self.classes()["stored_data"].clone(), all),
            Report::ClassRow => {
                let row = self.rng.random_range(0..DIRECTORIES.len());
                (self.classes()["directories"][row].clone(), self.live(DIRECTORIES[row]))
            }
            Report::MayStop => {
                let mut servers = self.cluster.chunk_servers();
                servers.shuffle(&mut self.rng);
                let may_stop =
                    |count: &usize| said(self.cluster.command(&["node", "may-stop"]).args(&servers[..*count])).0 == 0;
                return vec![(servers[..(1..=servers.len()).take_while(may_stop).count()].to_vec(), all)];
            }
        };
        eprintln!("promised: {view}");
        self.failures(&view).map(|servers| (servers, paths.clone())).into()
    }

    /// Tests one promise of a report through a client that has nothing cached. Returns whether there was any.
    fn verify(&mut self, report: Report) -> bool {
        self.serial += 1;
        let reader =
            OwnMount::with_call_timeout(&self.cluster, &format!("reader{}", self.serial), Duration::from_secs(60));
        let mut promises = self.promises(report);
        promises.retain(|(servers, _)| !servers.is_empty());
        let Some((servers, paths)) = promises.choose(&mut self.rng) else { return false };
        eprintln!("{report:?} allows stopping {servers:?}");
        self.cluster.kill9_all(servers);
        for path in paths {
            let read = fs::read(reader.point().join(&path[1..])).unwrap_or_else(|error| panic!("{path}: {error}"));
            assert!(read == self.files[path], "{path}");
        }
        servers.iter().for_each(|name| self.cluster.prepare_start(name).go());
        true
    }
}

#[test]
fn whatever_a_report_allows_to_fail_leaves_the_data_readable() {
    let mut rng = Seed::new("true reports").rng(0);
    // A short run uses only racks of which every class may lose one.
    let racks = *["aabbcc", "aabbcd", "aaaabc", "aaabbc"][..size(2, 4, 4)].choose(&mut rng).expect("racks");
    let mut site = Site::start(racks, rng);
    let disks = site.disks();
    site.run(&format!("disk label {} hdd", [2, 5, 6, 9, 10].map(|index| disks[index].as_str()).join(" ")));
    for (directory, class) in DIRECTORIES.into_iter().zip(["3 --disks hdd", "4+2"]) {
        site.write(directory);
        site.run(&format!("class set --wait {directory} {class}"));
    }
    let mut reports = [Report::Status, Report::ClassRow, Report::ClassTotal, Report::MayStop];
    for round in 0..size(1, 3, 12) {
        let (directory, class) = (DIRECTORIES[(round + 1) % 2], CLASSES.choose(&mut site.rng).expect("a class"));
        let name = format!("chunk{}", site.rng.random_range(1..=6));
        if round > 0 {
            let (disk, label) = (site.rng.random_range(0..12), site.rng.random_range(0..2));
            site.offer(&format!("disk label {} {}", disks[disk], ["hdd", "none"][label]));
        }
        site.snapshot(directory);
        let omitted = ["--disks", "--after"].into_iter().filter(|option| !class.contains(option));
        let reset = String::from_iter(omitted.map(|option| format!(" {option} none")));
        site.offer(&format!("class set {directory} {class}{reset}"));
        site.classes();
        reports.shuffle(&mut site.rng);
        // Data is being moved, converted and repaired, so the report may allow nothing.
        site.move_disk(&name, "second", "unmounted");
        site.verify(reports[0]);
        site.settle();
        site.move_disk(&name, "unmounted", "second");
        for report in reports {
            site.settle();
            wait_until("a promise, since every class tolerates a failure", BOUND, || site.verify(report));
        }
    }
}

#[test]
fn reports_name_small_files_snapshots_and_missing_servers() {
    let mut site = Site::start("aaaabc", Seed::new("exceptions").rng(0));
    site.run(&format!("disk label {} hdd", site.disks()[6..].join(" ")));
    site.run("class set /one 2+1 --disks hdd");
    site.write("/two");
    site.run("class set --wait /two 1");
    site.snapshot("/two");
    site.run("class set --wait /two 4+2");
    site.settle();
    site.cluster.wait_healthy();
    let list =
        site.report(&["class", "list"], "the move into one rack", |list| tolerated(&list["default"]) == Some((2, 0)));
    assert_eq!(tolerated(&list["directories"][0]), Some((1, 0)), "{list}");
    assert_eq!(list["former_classes"][0]["class"], "1", "{list}");
    site.report(&["status"], "the snapshot's single replica", |status| {
        tolerated(&status["stored_data"]) == Some((0, 0))
            && status["copies"]["fewest"] == 1
            && has_finding(status, "few-domains")
    });

    site.cluster.kill9("chunk6");
    let status = site.report(&["status"], "the lack of a server", |status| status["repair"]["missing_servers"] == 1);
    assert_eq!(status["repair"]["missing_disks"], 0, "{status}");
    let names_label = |finding: &Value| finding["id"] == "label-lacks-servers" && finding["subjects"][0] == "hdd";
    assert!(items(&status["health"]["findings"]).any(names_label), "{status}");
    site.run("repair");
    let status = site.report(&["status"], "a blocked repair", |status| status["repair"]["state"] == "blocked");
    assert!(status["health"].to_string().contains("needs 1 more chunk server: start chunk6"), "{status}");
}
