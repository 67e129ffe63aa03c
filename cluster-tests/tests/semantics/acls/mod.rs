//! Access control lists as programs use them: the same scripts of setfacl, getfacl, chmod, mkdir and calls of
//! other users print the same on a local file system and on a mount, and what one mount sets counts in the
//! next call on another.

mod scripts;
mod two_mounts;

use std::path::Path;
use std::process::Command;

use cairn_cluster_tests::harness::{Cases, DevCluster, Shape, require_program};

/// The programs that the tests run, and their Debian packages.
const NEEDED: [(&str, &str); 5] =
    [("setfacl", "acl"), ("getfacl", "acl"), ("getfattr", "attr"), ("rsync", "rsync"), ("setpriv", "util-linux")];
/// Of <linux/magic.h>.
const EXT4_SUPER_MAGIC: i64 = 0xEF53;

/// A script before which every command's complaints are printed, too, and other users are called:
/// `as UID:GID,GROUP… COMMAND` also prints what it exits with.
const PRELUDE: &str = r#"
exec 2>&1
umask 022
export LC_ALL=C
as() {
    local ids=$1; shift
    local groups=${ids#*:}
    setpriv --reuid "${ids%%:*}" --regid "${groups%%,*}" --groups "$groups" -- "$@"
    echo "[$?]"
}
"#;

/// What a script prints in a folder. Programs are given relative names only: they show where they run nowhere.
fn printed(folder: &Path, script: &str) -> String {
    let whole = format!("{PRELUDE}\n{script}");
    let output = Command::new("bash").args(["-c", &whole]).current_dir(folder).output().expect("bash runs");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Whether a folder is on the file system whose behaviour is the measure.
fn is_on_ext4(folder: &Path) -> bool {
    rustix::fs::statfs(folder).is_ok_and(|found| found.f_type == EXT4_SUPER_MAGIC)
}

#[test]
fn lists_do_what_they_do_on_a_local_file_system() {
    NEEDED.into_iter().for_each(|(name, package)| require_program(name, package));
    let cluster = DevCluster::shared();
    let (mount, local) = (cluster.mount(1), cluster.outside());
    assert!(is_on_ext4(&local), "{} is not on ext4; set TMPDIR to a directory that is", local.display());
    let mut faults = Vec::new();
    for (number, (what, script)) in scripts::ALL.iter().enumerate() {
        let [expected, found] = [&local, &mount].map(|root| {
            let folder = root.join(format!("case{number}"));
            std::fs::create_dir(&folder).expect("mkdir");
            printed(&folder, script)
        });
        assert!(!expected.contains("command not found"), "{what}: {expected}");
        if expected != found {
            faults.push(format!("{what}: on ext4:\n{expected}\non the mount:\n{found}"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n\n"));
}

#[test]
fn a_list_that_one_mount_sets_counts_on_the_other() {
    NEEDED.into_iter().for_each(|(name, package)| require_program(name, package));
    let cluster = DevCluster::with_shape(Shape { meta: 3, ..Shape::by_scale() });
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    let mut cases = Cases::from_environment();
    cases.run(two_mounts::CASES, &one, &two);
    let leader_dies = |one: &Path, two: &Path| two_mounts::leader_dies_between(&cluster, one, two);
    cases.run(&[("the leader dies between", leader_dies)], &one, &two);
    cases.finish();
}

/// This test must run alone, because other tests drop the kernel's caches.
#[test]
fn files_without_lists_cost_no_request() {
    NEEDED.into_iter().for_each(|(name, package)| require_program(name, package));
    let cluster = DevCluster::with_shape(Shape::of(1));
    let (one, two) = (cluster.mount(1), cluster.add_mount());
    let mut cases = Cases::from_environment();
    let without_lists = |one: &Path, two: &Path| two_mounts::files_without_lists_cost_no_request(&cluster, one, two);
    cases.run(&[("files without lists", without_lists)], &one, &two);
    cases.finish();
}
