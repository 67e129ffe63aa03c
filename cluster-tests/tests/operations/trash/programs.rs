//! Git, SQLite and editors work in projects from which a user removes something. Up to a day later, a restore must
//! bring that back or name it, and must not harm the rest.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use cairn_cluster_tests::harness::{
    DevCluster, Seed, Shape, cairnctl, repository, require_program, require_sqlite, run, said, shell, size, sync,
    wait_until,
};
use rand::RngExt;
use rand::rngs::StdRng;

use super::support::{BOUND, settle};

/// Takes a database, and optionally a way to end after a commit. Prints the result of a check and the number of rows.
const SQLITE: &str = "
import os, sqlite3, sys
name, *ending = sys.argv[1:]
database = sqlite3.connect(name, isolation_level=None)
if ending:
    database.execute('pragma journal_mode=' + name.removesuffix('.db'))
    database.execute('create table if not exists rows (pad)')
    database.execute('insert into rows values (randomblob(3000))')
print(*database.execute('pragma integrity_check').fetchone(), *database.execute('select count(*) from rows').fetchone())
sys.stdout.flush()
os._exit(0) if ending == ['crash'] else database.close()
";
const DATABASES: [&str; 2] = ["wal.db", "delete.db"];
const DOCUMENTS: [&str; 4] = ["a.txt", "b.txt", "notes.txt", "drafts/c.txt"];
/// Each command, with the files that it removes. Git tracks neither the databases nor the last two documents.
const REMOVALS: [(&str, &[&str]); 4] = [
    ("rm a.txt", &["a.txt"]),
    ("git clean -fdq", &["notes.txt", "drafts/c.txt"]),
    ("rm wal.db*", &["wal.db"]),
    ("git status -s; rm -rf \"$PWD\"", &[]),
];

/// A cluster whose programs share a wall clock that the test can advance.
struct TimeMachine {
    cluster: DevCluster,
    offset: File,
    ahead_s: u64,
    _files: tempfile::TempDir,
}

impl TimeMachine {
    fn start() -> Self {
        let files = tempfile::tempdir().expect("a directory");
        let (library, clock) = (files.path().join("clock.so"), files.path().join("offset"));
        let source = repository("cluster-tests/programs/shifted_clock.c");
        run(Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source).arg("-ldl"));
        fs::write(&clock, 0_u64.to_ne_bytes()).expect("write");
        let cluster = DevCluster::on_data(Shape::of(1), |data, mount| {
            let mut up = cairnctl(&["dev", "up", "--meta", "1", "--chunk", "1", "--replicas", "1"]);
            up.arg("--data").arg(data).arg("--mount").arg(mount);
            run(up.env("LD_PRELOAD", &library).env("CLOCK_FILE", &clock).env("CAIRN_TEST_PARTITIONS", "2048"));
        });
        cluster.administer(&["trash", "set", "--keep", "24h"]);
        fs::create_dir(cluster.mount(1).join("clock")).expect("mkdir");
        let offset = File::options().write(true).open(clock).expect("open");
        Self { cluster, offset, ahead_s: 0, _files: files }
    }

    /// Returns when the leader gives a snapshot the new time.
    fn pass(&mut self, seconds: u64) {
        sync(self.cluster.mount(1));
        self.ahead_s += seconds;
        self.offset.write_all_at(&self.ahead_s.to_ne_bytes(), 0).expect("write");
        let wanted = SystemTime::now().duration_since(UNIX_EPOCH).expect("a later time").as_secs() + self.ahead_s;
        wait_until("the leader's new time", BOUND, || {
            let created = self.cluster.json(&["snapshot", "create", "//clock", "now"])["created_s"].as_u64();
            self.cluster.administer(&["snapshot", "delete", "//clock", "now"]);
            created.expect("a time") >= wanted
        });
    }
}

/// A directory, and what it should contain.
struct Project {
    directory: PathBuf,
    name: String,
    /// The version of each document, and the number of rows of each database.
    counts: BTreeMap<&'static str, u32>,
    commits: u32,
    removed: &'static [&'static str],
    history: Vec<String>,
}

impl Project {
    fn create(mount: &Path, name: String) -> Self {
        let (directory, counts) = (mount.join(&name), DOCUMENTS.iter().chain(&DATABASES).map(|file| (*file, 1)));
        fs::create_dir_all(directory.join("drafts")).expect("mkdir");
        let mut project = Self { directory, name, counts: counts.collect(), commits: 1, removed: &[], history: vec![] };
        project.run(&format!("for file in {}; do echo 1 >$file; done", DOCUMENTS.join(" ")));
        project.run(&format!("for file in {}; do python3 -c \"$SQLITE\" $file close; done", DATABASES.join(" ")));
        project
            .run("git init -q --template=; echo '*.db*' >.gitignore; git add ?.txt .gitignore; git commit -qm first");
        project
    }

    fn run(&mut self, script: &str) -> String {
        eprintln!("{}: {script}", self.name);
        self.history.push(script.to_owned());
        let mut command = shell(&self.directory, script);
        command.envs([("SQLITE", SQLITE), ("GIT_CONFIG_GLOBAL", "/dev/null"), ("GIT_CONFIG_NOSYSTEM", "1")]);
        command.envs([("GIT_AUTHOR_NAME", "Ann"), ("GIT_COMMITTER_NAME", "Ann"), ("EMAIL", "ann@example.invalid")]);
        // Git would otherwise continue to work in the background.
        command.envs([
            ("GIT_CONFIG_COUNT", "1"),
            ("GIT_CONFIG_KEY_0", "maintenance.auto"),
            ("GIT_CONFIG_VALUE_0", "0"),
        ]);
        run(&mut command).trim().to_owned()
    }

    fn work(&mut self, rng: &mut StdRng, steps: usize) {
        for _ in 0..steps {
            let file = *self.counts.keys().nth(rng.random_range(0..self.counts.len())).expect("a file");
            if !self.directory.exists() {
                return;
            } else if self.removed.contains(&file) || rng.random_bool(0.3) {
                let commands = ["git status -s", "git commit -qam more --allow-empty", "git gc -q"];
                let command = commands[[0, 0, 1, 1, 2][rng.random_range(0..5_usize)]];
                self.commits += u32::from(command.contains("commit"));
                self.run(command);
                continue;
            }
            let count = self.counts[file] + 1;
            self.counts.insert(file, count);
            self.run(&match (DATABASES.contains(&file), rng.random_bool(0.5)) {
                (true, true) => format!("python3 -c \"$SQLITE\" {file} close"),
                (true, false) => format!("python3 -c \"$SQLITE\" {file} crash"),
                (false, true) => format!("sed -i 's/.*/{count}/' {file}"),
                // These are the calls of Vim.
                (false, false) => {
                    format!("echo x >.text.swp; mv {file} {file}~; echo {count} >{file}; rm {file}~ .text.swp")
                }
            });
        }
    }

    /// Restores the project, and runs the printed commands for what the user had removed.
    fn restore(&mut self, cluster: &DevCluster, selection: &[&str]) {
        let path = format!("//{}", self.name);
        // A slow machine can pause within a removal, and the user must then name a period.
        let is_ambiguous =
            said(&mut cluster.command(&["trash", "restore", &path, "--dry-run"])).1.contains("may or may not");
        let selection = if is_ambiguous { &["--since", "24h"] } else { selection };
        let report = cluster.try_json(&[&["trash", "restore", &path], selection].concat()).expect("a report");
        self.history.push(format!("restore {selection:?}: {report}"));
        for file in self.removed.iter().filter(|file| !self.directory.join(file).exists()) {
            let path = Path::new("/").join(&self.name).join(file);
            let mut left_out = report["left_out"].as_array().expect("a list").iter();
            let named = left_out.find(|left| path.starts_with(left["path"].as_str().expect("a path")));
            let named = named.unwrap_or_else(|| panic!("{file} is neither back nor named: {:#?}", self.history));
            assert!(named["reason"] == "other_time" || report["complete"] == false, "{file}: {:#?}", self.history);
            let command = named["command"].as_str().expect("a command");
            cairnctl(&Vec::from_iter(command.split_whitespace().skip(1))).output().expect("cairnctl starts");
        }
    }

    fn check(&mut self) {
        let leftovers = self.run("find . -name '*.lock' -o -name '*.swp' -o -name '*~' -o -name '*-journal'");
        assert_eq!(leftovers, "", "{:#?}", self.history);
        for (file, count) in self.counts.clone() {
            let (script, expected) = match DATABASES.contains(&file) {
                true => (format!("test -f {file}; python3 -c \"$SQLITE\" {file}"), format!("ok {count}")),
                false => (format!("cat {file}"), count.to_string()),
            };
            assert_eq!(self.run(&script), expected, "{file}: {:#?}", self.history);
        }
        let commits =
            self.run("git fsck >&2; git add -A; git commit -qm last --allow-empty; git rev-list --count HEAD");
        assert_eq!(commits, (self.commits + 1).to_string(), "{:#?}", self.history);
    }
}

#[test]
fn what_was_removed_among_real_programs_is_back_or_named_and_the_rest_still_works() {
    require_sqlite();
    require_program("git", "git");
    require_program("cc", "gcc");
    let (seed, mut machine) = (Seed::new("trash among real programs"), TimeMachine::start());
    let mount = machine.cluster.mount(1);
    for round in 0..cairn_testing::scale().min(8) {
        let mut rng = seed.rng(round as u64);
        let names = (0..size(1, 4, 8) * REMOVALS.len()).map(|number| format!("project-{round}-{number}"));
        let mut projects = Vec::from_iter(names.map(|name| Project::create(&mount, name)));
        machine.pass(rng.random_range(60..7200));
        projects.iter_mut().for_each(|project| project.work(&mut rng, 6));
        settle(&machine.cluster, &mount);
        for (project, (script, removed)) in projects.iter_mut().zip(REMOVALS.iter().cycle()) {
            project.run(script);
            project.removed = removed;
            project.work(&mut rng, 2);
        }
        let longest_s = [120, 3600, 23 * 3600][rng.random_range(0..3_usize)];
        machine.pass(rng.random_range(0..longest_s));
        for project in &mut projects {
            project.work(&mut rng, 2);
            project.restore(&machine.cluster, if rng.random_bool(0.3) { &["--since", "24h"] } else { &[] });
            project.check();
        }
    }
}
