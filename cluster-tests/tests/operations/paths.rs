//! `cairnctl` reads paths on mounts, and paths from the cluster's root keep their meaning.

use std::path::Path;

use cairn_cluster_tests::harness::{DevCluster, OwnMount, Shape, Stopped, program, run, said, shell};

use crate::quotas::du_as_user;

/// `c` runs a command, `p` prints the path that it reports, and `typing ANSWER` runs it at a terminal. `guest` describes
/// a path with the certificate of a confined client. `without_proc` runs a command as in a chroot.
const FUNCTIONS: &str = r#"
    c() { "$CTL" "$@" --data "$DATA"; }
    path() { sed -n 's/^  "path": "\(.*\)",$/<\1>/p'; }
    p() { c "$@" --json | path; }
    guest() { "$CTL" info "$1" --json --client-config "$OUT/guest.toml" | path; }
    typing() { answer=$1; shift; echo $answer | script -qec "$CTL $* --data $DATA" /dev/null; }
    hiding_proc() { unshare --mount sh -ec 'mount -t tmpfs none /proc; exec "$@"' sh "$@"; }
    without_proc() { hiding_proc "$CTL" "$@" --data "$DATA"; }
"#;

fn cluster() -> DevCluster {
    let cluster = DevCluster::with_shape(Shape::of(1));
    run(&mut shell(&cluster.mount(1), "mkdir -p a/b a/n n empty; touch a/f; ln -s b a/link; sync ."));
    cluster
}

/// Runs scripts that must succeed and print a text. A remark about an ambiguous path must appear only where expected.
fn check(cluster: &DevCluster, directory: &Path, cases: &[(&str, &str)]) {
    let mut faults = Vec::new();
    for (script, expected) in cases {
        let mut command = shell(directory, &format!("{FUNCTIONS}{script}"));
        command.env("CTL", program("cairnctl")).env("DATA", cluster.data()).env("OUT", cluster.outside());
        let (code, text) = said(command.env("M", cluster.mount(1)));
        if code != 0 || !text.contains(*expected) || text.contains("cairnctl: reading") != expected.contains("reading")
        {
            faults.push(format!("`{script}` should print {expected:?}, and ended with {code}:\n{text}"));
        }
    }
    assert!(faults.is_empty(), "in {}:\n{}", directory.display(), faults.join("\n"));
}

#[test]
fn commands_read_paths_on_a_mount_and_report_ambiguous_ones() {
    let cluster = cluster();
    let cases = [
        ("p du $M/a; p du $M; p du .; p du ../a/b/; p du /n; p du //n", "</a>\n</>\n</a>\n</a/b>\n</n>\n</n>"),
        ("p info link; p du link; ln -s $M/a $OUT/in; p info $OUT/in/f", "</a/link>\n</a/b>\n</a/f>"),
        ("cd /; p du a; cd $M; p du n", "</a>\n</n>"),
        (r#"odd=$(printf 'x\377'); mkdir $odd; cd $odd; touch g; p info g"#, r"</a/x\\xff/g>"),
        ("p info .", "</>\ncairnctl: reading . as / in the cluster, not as /a; write //a for that"),
        ("p quota set n --bytes '10 GB'", "</n>\ncairnctl: reading n as /n in the cluster, not as /a/n"),
        ("typing n snapshot create n s && exit 1; typing y snapshot create n s; ls $M/n/.snapshots/s", "reading n"),
        ("c snapshot create n second", "of /n\ncairnctl: reading n"),
        ("! c du $OUT", "not on a Cairn mount"),
        ("typing n du n; typing n replicas set n 1 --dry-run", "reading n"),
        ("typing n snapshot rollback n s | tee $OUT/said; grep 'nothing was changed' $OUT/said", "reading n as /n"),
        ("c snapshot create // s; touch $M/kept; c snapshot rollback . s && exit 1; ls $M/kept", "write //a or //"),
        ("cd $M/.snapshots/s/a; c snapshot rollback . s && exit 1; ls $M/kept", "lies in a snapshot"),
        ("! c snapshot rollback ./n s", "write //a/n or //n"),
        ("cd $M; touch n/x; c snapshot rollback ./n s; test ! -e n/x", ""),
        ("typing n snapshot create b s; touch b/x; c snapshot rollback b s; test ! -e b/x", "of /a/b"),
        ("c snapshot clone b s $M/a/copy; test -d copy", "/a/copy"),
        ("c leases --path f; c locks --path $M/a/f; c grant add other --unused --folder .", "access to /a;"),
        ("! c du b/.snapshots/s", "lies in a snapshot"),
        ("mkdir -p gone/too; cd gone/too; rm -r $M/a/gone; p du ../../b", "</a/b>"),
        ("mkdir gone; cd gone; rmdir $M/a/gone; c info .", "reading . as / in the cluster, not as /a/gone"),
        ("cd /; ! c trash list a", "not on a Cairn mount"),
        ("without_proc du /n --json | path", "</n>\ncairnctl: reading /n as /n in the cluster, although it may be on"),
        ("without_proc quota set n --bytes 1G", "reading n as /n in the cluster, although it may be on"),
        ("without_proc du //n --json | path", "</n>"),
        ("! without_proc quota set . --bytes 1G", "/proc does not list the mounts"),
        ("! without_proc trash list $M/a", "/proc does not list the mounts"),
    ];
    check(&cluster, &cluster.mount(1).join("a"), &cases);
}

#[test]
fn a_place_that_cannot_be_checked_without_proc_causes_a_warning() {
    let cluster = cluster();
    let disk = format!("! hiding_proc $CTL disk add $M/a --server {}", cluster.config("chunk1").display());
    let cache = format!(
        "mkdir $OUT/point; ! hiding_proc {} --config {} --metrics=127.0.0.1:0 --cache-size=1G \
         --cache-dir $OUT/point/cache $OUT/point",
        program("cairn-mount").display(),
        cluster.config("mount1").display()
    );
    let cases = [
        ("without_proc meta backup saved; test -s saved", "saved is not on a mount of this cluster; this was not"),
        ("without_proc meta backup - >redirected", "is not on a mount of this cluster; this was not checked"),
        ("without_proc meta backup $OUT/saved 2>$OUT/said; ! grep warning $OUT/said", "contains the metadata"),
        ("! without_proc watch //missing --cursor cursor --exec true", "is not in the watched directory; this was not"),
        ("! c watch //missing --cursor cursor --exec true 2>&1 | grep 'not checked'", ""),
        (disk.as_str(), "a is not on a Cairn mount; this was not checked"),
        (cache.as_str(), "cache is not on a Cairn mount; this was not checked"),
    ];
    check(&cluster, &cluster.mount(1).join("a"), &cases);
}

#[test]
fn a_mount_may_show_a_subdirectory_or_another_cluster() {
    let (cluster, other) = (cluster(), cluster());
    let part = OwnMount::with_flags(&cluster, "part", &["--folder", "/a"]);
    let _empty = OwnMount::with_flags(&cluster, "empty", &["--folder", "/empty"]);
    let _guest = OwnMount::with_grant(&cluster, "guest", &["--folder", "/a"]);
    let bind = "mkdir $OUT/bound; mount --bind b $OUT/bound; trap 'umount $OUT/bound' EXIT; p du $OUT/bound";
    // This user may search the mount but not list it, and may be unable to reach the program's directory.
    let user = "chown -R 1000 $OUT/user.toml $OUT/user-pki; chmod 711 .; \
        setpriv --reuid 1000 --regid 1000 --clear-groups /proc/self/fd/3 info f --json --config $OUT/user.toml \
        3<$CTL | path";
    cluster.issue("user");
    cluster.administer(&["grant", "add", "--unused", "user"]);
    let cases = [
        (
            "p du .; p info f; p du $OUT/empty; p du $OUT/guest; p du $OUT/guest/b",
            "</a>\n</a/f>\n</empty>\n</a>\n</a/b>",
        ),
        ("guest $OUT/guest/f; guest $M/a/f; guest $OUT/part/f", "</f>\n</f>\n</f>"),
        ("guest $M/n/f", "cannot reach it"),
        (bind, "</a/b>"),
        (user, "</a/f>"),
        ("mkdir old; cd old; mv $M/a/old $M/a/new; mkdir $M/a/old; ! c du .", "has been moved"),
    ];
    check(&cluster, part.point(), &cases);
    let cases = [
        ("! c du $PWD/b", "another cluster"),
        ("p du n", "reading n as /n in the cluster, although"),
        ("! c snapshot rollback . s", "another cluster"),
    ];
    check(&cluster, &other.mount(1).join("a"), &cases);
}

#[test]
fn a_mount_that_hangs_fails_only_its_own_paths() {
    let cluster = cluster();
    let hung = OwnMount::with_flags(&cluster, "hung", &[]);
    let _stopped = Stopped::new(hung.pid());
    let cases = [("p du /a; p du $M/a", "</a>\n</a>"), ("! c du $OUT/hung/a", "has not responded")];
    check(&cluster, Path::new("/"), &cases);
}

#[test]
fn a_mount_of_0_4_0_is_recognized_by_its_directories() {
    let (cluster, other) = (cluster(), cluster());
    let old = OwnMount::of_release(&cluster, "0.4.0");
    check(&cluster, old.point(), &[("p du $PWD; cd a; p du .; p info f", "</>\n</a>\n</a/f>")]);
    check(&other, old.point(), &[("! c du $PWD/a", "does not name its cluster")]);
    let (code, text) = du_as_user(old.point(), "a");
    assert!(code == 0 && text.contains("/0.4.0/a: 1 B, 4 inodes\nthis mount is too old to show quotas"), "{text}");
}
