//! Runs the recipes of `docs/backups.md` with two clusters: a week of pulls, and then each kind of recovery.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use cairn_cluster_tests::harness::{
    DevCluster, OwnFiles, Shape, names, program, repository, run, wait_until, write_config, write_synced,
};
use rustix::io::Errno;

use crate::snapshot_copies::trees::{archive, populate};

/// Turns a hang into a failure.
const BOUND: Duration = Duration::from_secs(120);
/// The snapshot that the manual tells the reader to replace.
const EXAMPLE_SNAPSHOT: &str = "2027-01-04_000000";
/// What the test changes in the recipes: time passes faster, and there is less of everything.
const SCALED: [(&str, &str); 3] = [
    ("--every 10m --keep-last 12", "--every 1s --keep-last 1"),
    ("head -n -30", "head -n -3"),
    ("--bytes 100G", "--bytes 8M"),
];
/// Gives a shell the directories of one machine. `$1` holds its configurations, and `$2` is its mount.
const ENTER: &str = r#"mount --bind "$1" /etc/cairn
mount -t tmpfs tmpfs /mnt
mkdir /mnt/cairn
mount --bind "$2" /mnt/cairn
"#;

/// A cluster with the machine of its administrator, which is also a client.
struct Site {
    cluster: DevCluster,
    configs: PathBuf,
}

impl Site {
    fn start() -> Self {
        let cluster = DevCluster::with_shape(Shape::of(1));
        let configs = cluster.outside().join("etc");
        fs::create_dir(&configs).expect("mkdir");
        write_config(configs.join("machine-admin.toml"), &cluster.settings("admin"));
        write_config(configs.join("machine-mount.toml"), &cluster.settings("mount1"));
        Self { cluster, configs }
    }

    fn start_main() -> Self {
        let site = Self::start();
        site.cluster.enable_joining();
        site
    }

    fn home(&self) -> PathBuf {
        self.cluster.mount(1).join("home")
    }

    /// Runs a script that must succeed, and returns its standard output.
    fn run(&self, script: &str, token: &str) -> String {
        let programs = program("cairnctl").with_file_name("");
        let path = format!("{}:{}", programs.display(), std::env::var("PATH").expect("PATH"));
        let mut shell = Command::new("unshare");
        shell.args(["--mount", "bash", "-o", "pipefail", "-ec", &format!("{ENTER}{script}"), "bash"]);
        run(shell.arg(&self.configs).arg(self.cluster.mount(1)).env("PATH", path).env("CAIRN_TOKEN", token))
    }

    /// Changes a file, and waits for a scheduled snapshot that has the change.
    fn work(&self, text: &str) {
        let (home, file) = (self.home(), Path::new("ann/diary"));
        write_synced(home.join(file), text);
        wait_until("a scheduled snapshot", BOUND, || {
            let mut snapshots = fs::read_dir(home.join(".snapshots")).into_iter().flatten().flatten();
            snapshots.any(|snapshot| fs::read(snapshot.path().join(file)).is_ok_and(|read| read == text.as_bytes()))
        });
    }

    fn newest_snapshot(&self) -> String {
        names(&self.home().join(".snapshots")).pop().expect("a snapshot")
    }

    fn status_mentions(&self, finding: &str) -> bool {
        self.cluster.try_json(&["status", "--check"]).is_some_and(|status| status.to_string().contains(finding))
    }

    fn assert_quota_holds(&self) {
        let file = fs::File::create(self.home().join("ann/too-large")).expect("create");
        // This would fit into the quotas of the directories above.
        let refused = rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, 3 << 20);
        assert_eq!(refused, Err(Errno::DQUOT));
        fs::remove_file(self.home().join("ann/too-large")).expect("unlink");
    }
}

/// Runs the commands below a heading of the manual, each block on the machine that it names.
fn follow(heading: &str, (main, offsite): (&Site, &Site), snapshot: &str) -> String {
    let manual = fs::read_to_string(repository("docs/backups.md")).expect("the manual");
    let section = manual.split_once(&format!("\n### {heading}\n")).expect(heading).1;
    let section = section.split("\n##").next().expect("a section");
    let (mut token, mut printed) = (String::new(), String::new());
    assert!(section.contains("```sh\n"), "{heading} has no commands");
    for block in section.split("```sh\n").skip(1) {
        let script = block.split("```").next().expect("a block").replace(EXAMPLE_SNAPSHOT, snapshot);
        let script = SCALED.into_iter().fold(script, |script, (real, scaled)| script.replace(real, scaled));
        let site = match script.split(':').next() {
            Some("# On the main machine") => main,
            Some("# On the off-site machine") => offsite,
            _ => panic!("the block names no machine: {script}"),
        };
        printed += &site.run(&script, &token);
        token = printed.split_whitespace().rfind(|word| word.starts_with("cairn1-")).unwrap_or_default().to_owned();
    }
    printed
}

/// Works until the schedule would have deleted every earlier snapshot.
fn work_for_a_day(main: &Site, day: &str) {
    write_synced(main.home().join("ann").join(day), day);
    main.work(&format!("{day} morning"));
    main.work(&format!("{day} evening"));
}

/// Follows a recipe that ends with a pull, and checks that only the changes were sent.
fn pull(recipe: &str, sites: (&Site, &Site)) {
    let printed = follow(recipe, sites, "");
    assert!(printed.contains("based on snapshot"), "{printed}");
    assert!(archive(&sites.1.home()) == archive(&sites.0.home()), "{printed}");
}

#[test]
fn every_file_is_recovered_after_a_week_of_pulls() {
    let _files = OwnFiles::with_helpers();
    fs::create_dir_all("/etc/cairn").expect("mkdir");
    let (main, offsite) = (Site::start_main(), Site::start());
    let (home, sites) = (main.home(), (&main, &offsite));
    fs::create_dir(&home).expect("mkdir");
    populate(&home.join("ann"));
    fs::create_dir(home.join("ann/thesis")).expect("mkdir");
    write_synced(home.join("ann/thesis/text"), [7; 100_000]);
    // The files use about 5.4 MiB, so no quota has room for a second copy.
    main.cluster.administer(&["quota", "set", "/home/ann", "--bytes", "8M"]);
    for site in [&main, &offsite] {
        site.cluster.administer(&["quota", "set", "/", "--bytes", "16M"]);
    }
    main.cluster.administer(&["quota", "set", "/home", "--bytes", "9M"]);

    follow("Set up the pulls", sites, "");
    work_for_a_day(&main, "night 1");
    follow("Pull every night", sites, "");
    for night in 2..=7 {
        work_for_a_day(&main, &format!("night {night}"));
        if night == 4 {
            offsite.cluster.administer(&["snapshot", "expect", "/home", "--within", "1s"]);
            wait_until("the report of a missed pull", BOUND, || offsite.status_mentions("transfer-overdue"));
            continue;
        }
        pull("Pull every night", sites);
        follow("Prune the copies", sites, "");
        follow("Monitor the pulls", sites, "");
    }
    assert_eq!(names(&offsite.home().join(".snapshots")).len(), 3);

    let thesis = archive(&home.join("ann/thesis"));
    fs::remove_dir_all(home.join("ann/thesis")).expect("rm");
    follow("Recover some files", sites, &offsite.newest_snapshot());
    assert!(archive(&home.join("ann/thesis")) == thesis);
    work_for_a_day(&main, "night 8");
    pull("Resume the pulls", sites);

    let everything = archive(&home);
    fs::remove_dir_all(home.join("ann")).expect("rm");
    follow("Recover a whole directory", sites, &offsite.newest_snapshot());
    assert!(archive(&home) == everything);
    main.assert_quota_holds();
    work_for_a_day(&main, "night 9");
    pull("Resume the pulls", sites);

    let everything = archive(&home);
    drop(main);
    let main = Site::start_main();
    main.cluster.administer(&["quota", "set", "/", "--bytes", "9M"]);
    follow("Recover from the loss of the main cluster", (&main, &offsite), "");
    assert!(archive(&main.home()) == everything);
    main.assert_quota_holds();
    work_for_a_day(&main, "night 10");
    pull("Resume the pulls", (&main, &offsite));
}
