//! The system calls of Linux as programs see them: every case is carried out on a local ext4 first and on a
//! mount then, and what was seen must be the same, except for what `exceptions` lists with its reason.

mod directories;
mod exceptions;
mod flags;
mod mappings;
mod modes;
mod moves;
mod names;
mod notices;
mod offsets;
mod seen;
mod special;
mod sys;
mod times;
mod unlinked;
mod unnamed;
mod xattrs;

use std::path::{Path, PathBuf};

use cairn_cluster_tests::harness::{Cases, DevCluster, Shape, size};

use exceptions::EXCEPTIONS;
use seen::Seen;

/// A case, given a folder of its own.
type Case = fn(&mut Seen, &Path);
/// A case, given a folder of its own on two mounts; twice the same locally.
type Case2 = fn(&mut Seen, &Path, &Path);

/// Everything that one mount shows.
const ONE_MOUNT: &[&[(&str, Case)]] = &[
    times::CASES,
    modes::CASES,
    names::CASES,
    directories::CASES,
    special::CASES,
    offsets::CASES,
    flags::CASES,
    unlinked::CASES,
    unnamed::CASES,
    xattrs::CASES,
    mappings::CASES,
    notices::CASES,
];
/// What takes two.
const TWO_MOUNTS: &[&[(&str, Case2)]] =
    &[unlinked::CASES_OF_TWO, unnamed::CASES_OF_TWO, xattrs::CASES_OF_TWO, moves::CASES_OF_TWO, mappings::CASES_OF_TWO];

/// Runs a case and notes how it ended. A failure is an observation: it may be one on ext4, too.
fn observe(cases: &mut Cases, name: &str, root: &Path, case: impl FnOnce(&mut Seen, &str)) -> Seen {
    let mut seen = Seen::default();
    if let Some(failure) = cases.run_one(name, root, |folder| case(&mut seen, folder)) {
        seen.is("the end of the case", failure);
    }
    seen
}

fn observe_all(one: &Path, two: impl FnOnce() -> PathBuf) -> Vec<(&'static str, Seen)> {
    let (mut cases, mut all) = (Cases::from_environment(), Vec::new());
    for (name, case) in ONE_MOUNT.concat() {
        if cases.selects(name) {
            all.push((name, observe(&mut cases, name, one, |seen, folder| case(seen, &one.join(folder)))));
        }
    }
    let two = two();
    for (name, case) in TWO_MOUNTS.concat() {
        if cases.selects(name) {
            let both = |seen: &mut Seen, folder: &str| case(seen, &one.join(folder), &two.join(folder));
            all.push((name, observe(&mut cases, name, one, both)));
        }
    }
    all
}

/// What differs and is not listed, and what is listed and does not differ.
fn faults(local: &[(&'static str, Seen)], mounted: &[(&'static str, Seen)]) -> Vec<String> {
    let mut faults = Vec::new();
    for ((name, expected), (_, found)) in local.iter().zip(mounted) {
        let lines = expected.compared_with(found);
        let exceptions = EXCEPTIONS.iter().filter(|exception| exception.case == *name);
        for exception in exceptions.clone() {
            let differs = |(what, here, there): &(String, String, String)| exception.is_about(what) && here != there;
            if !lines.iter().any(differs) {
                faults.push(format!("{name}: {}: no difference, the exception can go", exception.what));
            }
        }
        for (what, here, there) in lines.iter().filter(|(_, here, there)| here != there) {
            match exceptions.clone().find(|exception| exception.is_about(what)) {
                Some(exception) if exception.mounted == there => {}
                Some(exception) => faults.push(format!(
                    "{name}: {what}: ext4 {here}, Cairn {there}; the exception says {} ({})",
                    exception.mounted, exception.reason
                )),
                None => faults.push(format!("{name}: {what}: ext4 {here}, Cairn {there}")),
            }
        }
    }
    faults
}

#[test]
fn system_calls_do_what_they_do_on_ext4() {
    let folder = tempfile::tempdir().expect("temporary folder");
    let local = observe_all(folder.path(), || folder.path().to_owned());
    let seen: usize = local.iter().map(|(_, seen)| seen.len()).sum();
    assert!(seen > 0, "no case of this test has CAIRN_CASE in its name");
    // What is looked at are the calls: a million names are made sooner where one server of each kind is enough.
    let cluster = DevCluster::with_shape(Shape::of(size(1, 3, 1)));
    // The cases run setuid programs and open devices, so this clears `nosuid` and `nodev`.
    rustix::mount::mount_remount(cluster.mount(1), rustix::mount::MountFlags::BIND, c"").expect("a remount");
    let mounted = observe_all(&cluster.mount(1), || cluster.add_mount());
    let mut faults = faults(&local, &mounted);
    let (mut cases, name) = (Cases::from_environment(), "unlinked by a mount that is killed");
    if cases.selects(name) {
        let failure = cases.run_one(name, &cluster.mount(1), |_| unlinked::kill_of_the_mount_that_unlinked(&cluster));
        faults.extend(failure.map(|text| format!("{name}: {text}")));
    }
    // Its logs tell nothing about a difference.
    drop(cluster);
    eprintln!("{} cases, {seen} observations, {} exceptions", local.len(), EXCEPTIONS.len());
    #[expect(clippy::print_stdout, reason = "behind the times of all cases, a report that is cut short loses them")]
    faults.iter().for_each(|fault| println!("{fault}"));
    assert!(faults.is_empty(), "{} differences, see the standard output", faults.len());
}

/// The comparison can fail.
#[test]
fn a_difference_is_noticed() {
    let seen = |lines: &[(&str, &str)]| {
        let mut seen = Seen::default();
        lines.iter().for_each(|(what, value)| seen.is(*what, *value));
        seen
    };
    let one = || vec![("a case", seen(&[("a", "1"), ("b", "2")]))];
    assert_eq!(faults(&one(), &one()), [""; 0]);
    assert_eq!(faults(&one(), &[("a case", seen(&[("a", "1"), ("b", "3")]))]).len(), 1);
    assert_eq!(faults(&one(), &[("a case", seen(&[("a", "1")]))]).len(), 1);
    assert_eq!(faults(&[("a case", seen(&[("a", "1")]))], &one()).len(), 1);
    // Of a case that has one exception only.
    let exception = EXCEPTIONS.iter().find(|exception| exception.case == "holes and data").expect("it is listed");
    let with = |value: &str| vec![(exception.case, seen(&[(exception.what, value)]))];
    assert_eq!(faults(&with("ext4's"), &with(exception.mounted)), [""; 0]);
    assert_eq!(faults(&with("ext4's"), &with("a third")).len(), 1);
    assert_eq!(faults(&with("ext4's"), &with("ext4's")).len(), 1, "an exception that is none any more");
}
