//! A standalone Spark cluster whose two workers share their machines with two of the four chunk servers. Each worker
//! has its own mount, and lacks a quarter of the blocks.

use std::fs::{self, File};
use std::net::IpAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use cairn_cluster_tests::harness::{DevCluster, NEAR, read_log, wait_until};
use rustix::process::{Pid, Signal, kill_process_group};
use serde::Deserialize;
use serde_json::Value;

use super::{beside_this_file, build_jar, own_hosts, spark_home};
use crate::block_locations::{RECEIVED, SAME_MACHINE, locations, machines};

/// The rows take about 200 MiB.
const ROWS: u64 = 3_000_000;
const BOUND: Duration = Duration::from_secs(600);
const WORKERS: [&str; 2] = ["worker1", "worker2"];

/// What one task of the job has read.
#[derive(Debug, Deserialize)]
struct Split {
    task: u64,
    file: String,
    start: u64,
    length: u64,
    rows: u64,
    sum: u64,
    wrong: u64,
}

/// A program of Spark. It is killed with all its children when this is dropped.
struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    fn start(cluster: &DevCluster, name: &str, mut command: Command) -> Self {
        let log = cluster.outside().join(format!("spark-{name}.log"));
        let file = File::create(&log).expect("create");
        command.stdout(file.try_clone().expect("dup")).stderr(file).process_group(0);
        Self { child: command.spawn().expect("Spark starts"), log }
    }

    fn log(&self) -> String {
        read_log(&self.log)
    }

    /// Returns whether the program has ended, which it must have done successfully.
    fn has_ended(&mut self) -> bool {
        self.child.try_wait().expect("waitpid").inspect(|status| assert!(status.success(), "{status}")).is_some()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.child.wait();
        if std::thread::panicking() {
            let log = self.log();
            let lines: Vec<&str> = log.lines().filter(|line| !line.starts_with("\tat ")).collect();
            eprintln!("--- end of {}\n{}", self.log.display(), lines[lines.len().saturating_sub(40)..].join("\n"));
        }
    }
}

/// Returns a command of Spark for the machine with this address and this mount point.
fn spark(cluster: &DevCluster, program: &str, address: IpAddr, mount: &Path) -> Command {
    let mut command = Command::new(spark_home().join("bin").join(program));
    let scratch = cluster.outside();
    let java = format!("{} -XX:TieredStopAtLevel=1 -Djava.io.tmpdir={}", own_hosts(cluster, ""), scratch.display());
    command.current_dir(&scratch).env("JAVA_TOOL_OPTIONS", java).env("CAIRN_MOUNT", mount);
    command.env("SPARK_LOCAL_IP", address.to_string()).env("SPARK_LOCAL_HOSTNAME", address.to_string());
    command
}

/// Returns the bytes in the files below a directory, some of which may be moving.
fn bytes_below(directory: &Path) -> u64 {
    let size = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => bytes_below(&entry.path()),
        found => found.map_or(0, |found| found.len()),
    };
    fs::read_dir(directory).into_iter().flatten().flatten().map(size).sum()
}

/// Returns the tasks that have scanned the table, from Spark's event log. Theirs is the only stage that ends in a
/// shuffle. No task of any stage may have failed.
fn scanning_tasks(events: &Path) -> Vec<Value> {
    let log = fs::read_dir(events).expect("a directory").next().expect("a log").expect("an entry").path();
    let log = fs::read_to_string(log).expect("read");
    let events = log.lines().filter(|line| line.contains("\"Event\":\"SparkListenerTaskEnd\""));
    let ends: Vec<Value> = events.map(|line| serde_json::from_str(line).expect("JSON")).collect();
    ends.iter().for_each(|end| assert_eq!(end["Task End Reason"]["Reason"], "Success", "{end}"));
    ends.iter().filter(|end| end["Task Type"] == "ShuffleMapTask").map(|end| end["Task Info"].clone()).collect()
}

/// Returns whether the host stores the largest range of a split.
fn stores(host: IpAddr, table: &Path, split: &Split) -> bool {
    let end = split.start + split.length;
    let ranges = locations(&table.join(&split.file)).into_iter();
    let largest = ranges.max_by_key(|at| at.range.end.min(end).saturating_sub(at.range.start.max(split.start)));
    largest.expect("a range").servers.iter().any(|server| server.ip() == host)
}

#[test]
fn spark_gets_the_right_result_near_its_data_while_a_chunk_server_is_killed() {
    let (cluster, machines) = machines::start();
    let mounts = [0, 1].map(|index| machines[index].mount(&cluster, WORKERS[index]));
    let (jar, url, root) = (build_jar(&cluster), format!("spark://{NEAR}:7077"), cluster.mount(1));

    let mut command = spark(&cluster, "spark-class", NEAR.into(), &root);
    command.args(["org.apache.spark.deploy.master.Master", "--host", &NEAR.to_string(), "--port", "7077"]);
    let master = Process::start(&cluster, "master", command);
    let _workers = [0, 1].map(|index| {
        let mut command = spark(&cluster, "spark-class", machines[index].address, mounts[index].point());
        command.args(["org.apache.spark.deploy.worker.Worker", "--cores", "1", "--memory", "1g", "--work-dir"]);
        command.arg(cluster.outside().join(format!("work{index}"))).arg(&url);
        machines[index].run(|| Process::start(&cluster, WORKERS[index], command))
    });
    wait_until("both workers", BOUND, || master.log().matches("Registering worker").count() >= 2);

    let (events, result) = (cluster.outside().join("events"), cluster.outside().join("result.json"));
    fs::create_dir(&events).expect("mkdir");
    let mut command = spark(&cluster, "spark-submit", NEAR.into(), &root);
    command.args(["--master", &url, "--jars"]).arg(jar);
    for setting in [
        "spark.hadoop.fs.cairn.impl=cairn.hadoop.CairnFileSystem",
        // Hadoop expands the variable in each process. Real machines would all have the same mount point.
        "spark.hadoop.fs.cairn.mount=${env.CAIRN_MOUNT}",
        "spark.sql.files.maxPartitionBytes=4m",
        "spark.cores.max=2",
        "spark.scheduler.minRegisteredResourcesRatio=1",
        "spark.scheduler.maxRegisteredResourcesWaitingTime=300s",
        "spark.ui.enabled=false",
        "spark.eventLog.enabled=true",
        "spark.eventLog.compress=false",
        "spark.eventLog.rolling.enabled=false",
        &format!("spark.eventLog.dir=file://{}", events.display()),
    ] {
        command.args(["--conf", setting]);
    }
    command.arg(beside_this_file("job.py")).args(["cairn:///table", &ROWS.to_string()]).arg(&result);
    let mut driver = Process::start(&cluster, "driver", command);

    let table = root.join("table");
    wait_until("the first data", BOUND, || bytes_below(&table) > 16 << 20 || driver.has_ended());
    cluster.kill9("chunk4");
    assert!(!table.join("_SUCCESS").exists(), "the server must die while the job writes");
    wait_until("the end of the job", BOUND, || driver.has_ended());

    let splits: Vec<Split> = serde_json::from_slice(&fs::read(result).expect("read")).expect("JSON");
    let total = |of: fn(&Split) -> u64| splits.iter().map(of).sum::<u64>();
    let totals = [total(|split| split.rows), total(|split| split.sum), total(|split| split.wrong)];
    assert_eq!(totals, [ROWS, ROWS * (ROWS - 1) / 2, 0]);

    let tasks = scanning_tasks(&events);
    let node_local = tasks.iter().filter(|task| task["Locality"] == "NODE_LOCAL").count();
    let host_of = |split: &Split| {
        let task = tasks.iter().find(|task| task["Index"] == split.task).expect("the task of a split");
        task["Host"].as_str().and_then(|host| host.parse().ok()).expect("an address")
    };
    let truly_local = splits.iter().filter(|split| stores(host_of(split), &table, split)).count();
    let [same, received] =
        [SAME_MACHINE, RECEIVED].map(|of| WORKERS.iter().map(|name| cluster.counter(name, of, "")).sum::<f64>());
    eprintln!(
        "{node_local} of {} tasks were NODE_LOCAL, and {truly_local} of {} splits with rows were read where they are \
         stored. The table has {} bytes. The workers received {received} bytes, {same} of them from their own machine.",
        tasks.len(),
        splits.len(),
        bytes_below(&table),
    );
    assert!(splits.len() >= 45 && node_local * 10 >= tasks.len() * 9 && truly_local * 10 >= splits.len() * 9);
    for machine in &machines[..2] {
        assert!(splits.iter().any(|split| host_of(split) == machine.address), "a worker was idle");
        assert!(splits.iter().any(|split| !stores(machine.address, &table, split)), "a worker has every block");
    }
}
