//! `cairnctl` reads a path in one way for all commands, and refuses one that has two meanings.

use std::path::Path;

use cairn_cluster_tests::harness::{DevCluster, OwnMount, Shape, Stopped, program, run, said, shell};

/// `c` runs a command, and `p` prints the path that it reports. `guest` describes a path with the certificate of a
/// confined client. `without_proc` runs a command as in a chroot.
const FUNCTIONS: &str = r#"
    c() { "$CTL" "$@" --data "$DATA"; }
    path() { sed -n 's/^  "path": "\(.*\)",$/<\1>/p'; }
    p() { c "$@" --json | path; }
    guest() { "$CTL" info "$1" --json --client-config "$OUT/guest.toml" | path; }
    hiding_proc() { unshare --mount sh -ec 'mount -t tmpfs none /proc; exec "$@"' sh "$@"; }
    without_proc() { hiding_proc "$CTL" "$@" --data "$DATA"; }
"#;

fn cluster() -> DevCluster {
    let cluster = DevCluster::with_shape(Shape::of(1));
    run(&mut shell(&cluster.mount(1), "mkdir -p a/b a/n n empty; touch a/f; ln -s b a/link; sync ."));
    cluster
}

/// Runs scripts that must succeed and print a text.
fn check(cluster: &DevCluster, directory: &Path, cases: &[(&str, &str)]) {
    let mut faults = Vec::new();
    for (script, expected) in cases {
        let mut command = shell(directory, &format!("{FUNCTIONS}{script}"));
        command.env("CTL", program("cairnctl")).env("DATA", cluster.data()).env("OUT", cluster.outside());
        let (code, text) = said(command.env("M", cluster.mount(1)));
        if code != 0 || !text.contains(*expected) {
            faults.push(format!("`{script}` should print {expected:?}, and ended with {code}:\n{text}"));
        }
    }
    assert!(faults.is_empty(), "in {}:\n{}", directory.display(), faults.join("\n"));
}

#[test]
fn a_relative_path_starts_in_the_working_directory() {
    let cluster = cluster();
    let cases = [
        ("p du $M/a; p du $M; p du .; p du ../a/b/; p du /n; p du //n", "</a>\n</>\n</a>\n</a/b>\n</n>\n</n>"),
        ("p info link; p du link; ln -s $M/a $OUT/in; p info $OUT/in/f", "</a/link>\n</a/b>\n</a/f>"),
        ("cd $M; p du n; cd ..; p du $(basename $M)/a", "</n>\n</a>"),
        ("cd /; ! c du a", "it is relative, and not on a Cairn mount"),
        ("cd /; ! c grant add other --unused --folder a", "it is relative"),
        ("cd /; ! c token create --for mount --folder .", "it is relative"),
        (r#"odd=$(printf 'x\377'); mkdir $odd; cd $odd; touch g; p info g"#, r"</a/x\\xff/g>"),
        ("p info .; p quota set n --bytes '10 GB'", "</a>\n</a/n>"),
        ("c snapshot create //n s; c snapshot create n s", "of /a/n"),
        ("! c snapshot create empty s", "/a/empty"),
        ("! c du $OUT", "not on a Cairn mount"),
        ("c snapshot create // s; cd $M/.snapshots/s/a; ! c snapshot rollback . s", "lies in a snapshot"),
        ("touch n/x $M/n/kept; c snapshot rollback n s; test ! -e n/x; test -e $M/n/kept", "/a/n"),
        ("c snapshot delete n s; test -d $M/n/.snapshots/s", "deleted"),
        ("c snapshot create b s; mkdir $M/vault; ! c snapshot send b s --to vault", "may mean a cluster"),
        ("mkdir vault; c snapshot send b s --to vault; test -d vault/.snapshots/s", "/a/vault"),
        ("c snapshot clone b s $M/a/copy; test -d copy", "/a/copy"),
        ("c leases --path f; c locks --path $M/a/f; c grant add other --unused --folder n", "access to /a/n\n"),
        ("! c du b/.snapshots/s", "lies in a snapshot"),
        ("mkdir -p gone/too; cd gone/too; rm -r $M/a/gone; p du ../../b", "</a/b>"),
        ("mkdir gone; cd gone; rmdir $M/a/gone; ! c info .", "/a/gone"),
        ("cd /; ! c trash list a", "not on a Cairn mount"),
        ("without_proc du /n --json | path", "</n>"),
        ("! without_proc quota set n --bytes 1G", "/proc does not list the mounts"),
        ("without_proc du //n --json | path", "</n>"),
        ("! without_proc quota set . --bytes 1G", "/proc does not list the mounts"),
        ("! without_proc trash list $M/a", "/proc does not list the mounts"),
    ];
    check(&cluster, &cluster.mount(1).join("a"), &cases);

    // The cluster gets a directory whose path from the root equals that of the mount point.
    let mount = cluster.mount(1).display().to_string();
    let both = format!("write //n for its place on the mount, or /{mount}/n for the other");
    let only_rooted = format!("<{mount}/only>");
    let cases = [
        ("mkdir -p $M$M/n $M$M/only; p du $M/a; p du n", "</a>\n</n>"),
        ("p du $M/only", only_rooted.as_str()),
        ("! c du $M/n", &both),
        ("! c info $M/n", &both),
        ("! c snapshot delete $M/n s", &both),
        ("! c grant add other --unused --folder $M/n", &both),
        ("! c snapshot clone //n s $M/new", "two meanings"),
        ("! c trash purge $M/only/removed", "two meanings"),
    ];
    check(&cluster, &cluster.mount(1), &cases);
}

#[test]
fn a_place_that_cannot_be_checked_without_proc_is_refused() {
    let cluster = cluster();
    let disk = format!("! hiding_proc $CTL disk add $M/a --server {}", cluster.config("chunk1").display());
    let cache = format!(
        "mkdir $OUT/point; ! hiding_proc {} --config {} --metrics=127.0.0.1:0 --cache-size=1G \
         --cache-dir $OUT/point/cache $OUT/point",
        program("cairn-mount").display(),
        cluster.config("mount1").display()
    );
    let unknown = "it may be on a Cairn mount, and /proc does not list the mounts";
    let cases = [
        ("without_proc meta backup saved && exit 1; test ! -e saved", unknown),
        ("! without_proc meta backup - >redirected", unknown),
        ("without_proc meta backup $OUT/saved", "contains the metadata"),
        ("! without_proc watch //missing --cursor cursor --exec true", unknown),
        ("! c watch //missing --cursor cursor --exec true 2>&1 | grep /proc", ""),
        (disk.as_str(), unknown),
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
        ("! c du n", "another cluster"),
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
