//! Ordinary users recover their files from `.cairn-trash` with `ls` and `cp`, and get nothing else from it.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use cairn_cluster_tests::harness::{
    DevCluster, OwnMount, Shape, errno, program, repository, require_program, require_sqlite, run, shell,
};

use super::support::{settle, summary, with_trash};
use crate::containers::id_maps::container;

/// Ann and Cy have the supplementary group 3000, and Bob does not. `prints` and `refused` check a command's output.
const PRELUDE: &str = r#"
set -e; umask 022; export LC_ALL=C
ann() { setpriv --reuid 1001 --regid 1001 --groups 3000 "$@"; }
bob() { setpriv --reuid 1002 --regid 1002 --clear-groups "$@"; }
cy() { setpriv --reuid 1003 --regid 1003 --groups 3000 "$@"; }
wrong() { echo "in $PWD, $1" >&2; exit 1; }
prints() {
    expected=$1; shift
    said=$("$@") || wrong "'$*' has failed"
    [ "$(echo $said)" = "$expected" ] || wrong "'$*' has printed '$said' instead of '$expected'"
}
refused() {
    expected=$1; shift
    if said=$("$@" 2>&1); then wrong "'$*' has succeeded: $said"; fi
    case $said in *"$expected"*) ;; *) wrong "'$*' has said '$said' instead of '$expected'" ;; esac
}
"#;

/// A cluster whose trash users can browse, with two mounts.
struct Site(DevCluster);

impl Site {
    fn start() -> Self {
        let site = Self::closed();
        site.0.administer(&["trash", "set", "--browse", "on"]);
        site
    }

    fn closed() -> Self {
        require_program("setfacl", "acl");
        let site = Self(with_trash(Shape::of(1)));
        site.0.add_mount();
        site.run("chmod 777 .");
        site
    }

    /// Runs a script as root on the first mount. `$ONE` and `$TWO` name the mounts.
    #[track_caller]
    fn run(&self, script: &str) {
        self.run_in(&self.0.mount(1), script);
    }

    #[track_caller]
    fn run_in(&self, directory: &Path, script: &str) {
        let mounts = [("ONE", self.0.mount(1)), ("TWO", self.0.mount(2))];
        run(shell(directory, &format!("{PRELUDE}{script}")).envs(mounts));
    }

    /// Runs a script that creates files, and waits until none of them counts as being written.
    #[track_caller]
    fn prepare(&self, script: &str) {
        self.run(script);
        settle(&self.0, &self.0.mount(1));
    }
}

#[test]
fn users_copy_their_removed_files_back_once_browsing_is_on() {
    let site = Site::closed();
    site.prepare("mkdir -p real/.cairn-trash; touch real/.cairn-trash/mine; echo early >early");
    site.run("rm early; refused 'No such file' ls .cairn-trash");
    assert_eq!(summary(&site.0)["browse"], false);
    let set = site.0.json(&["trash", "set", "--browse", "on"]);
    assert!(set["browse"] == true && set["keep_s"] == 86_400, "{set}");
    assert_eq!(summary(&site.0)["browse"], true);
    site.0.assert_prints(&["status"], "24 hours, and shows them in .cairn-trash");
    site.0.assert_prints(&["trash", "set", "--keep", "2d"], "find their removed files in .cairn-trash");

    site.prepare(
        r#"ann sh -ec 'mkdir -p home/thesis/figures plain team; cd home/thesis
            seq 400000 >text; echo plot >figures/one; ln figures/one same; ln -s text link; mkfifo pipe; : >empty
            truncate -s 5M sparse; echo end >>sparse; chmod 640 text; setfacl -m u:1002:r text; touch -d @9 figures/one
            setfattr -n user.color -v blue text; cd ../..; cp -a home/thesis expected
            chgrp 3000 team; chmod 3770 team; setfacl -m u:7:rx,d:g:3000:rw team; chmod 750 plain
            for at in plain team; do echo first >$at/a; echo second >$at/b; done; chmod 660 team/a'"#,
    );
    site.run(
        r#"describe() { (cd $1; find . ! -type d -printf '%p %y %m %U %n %s %T@ %l\n' | sort; getfattr -d -m - text); }
        prints mine ls real/.cairn-trash
        refused 'No such file' cat .cairn-trash/early

        ann rm -r home/thesis
        cd $TWO/home
        prints '. ..' ann ls -a
        prints thesis ann ls .cairn-trash
        ann cp -a .cairn-trash/thesis .
        cd $ONE
        diff -r -x pipe expected home/thesis
        prints "$(echo $(describe expected))" describe home/thesis

        ann rm plain/* team/*
        cd $TWO
        prints first cy cat team/.cairn-trash/a
        refused 'Permission denied' bob ls team/.cairn-trash
        for at in plain team; do
            cd $ONE/$at
            before=$(stat -c '%a %u %g' .; getfacl -n .)
            ann cp -an .cairn-trash/. .
            cd $TWO/$at
            prints 'first second' cat a b
            [ "$(stat -c '%a %u %g' .; getfacl -n .)" = "$before" ] || wrong 'the copy has changed the directory'
            # A new stamp would withhold them.
            prints 'first second' ann cat .cairn-trash/a .cairn-trash/b
        done

        cd $ONE/plain
        for change in 'touch .cairn-trash/new' 'rm .cairn-trash/a' 'chmod 700 .cairn-trash' 'rmdir .cairn-trash'; do
            refused 'Read-only file system' ann $change
        done
        refused 'File exists' ann mkdir .cairn-trash"#,
    );
    site.0.administer(&["snapshot", "create", "/plain", "first"]);
    site.run("refused 'No such file' ls plain/.snapshots/first/.cairn-trash");
    site.0.assert_prints(&["trash", "set", "--browse", "off"], "only root can recover");
    site.run("for at in $ONE $TWO; do refused 'No such file' ls $at/plain/.cairn-trash; done");
}

/// Commits a row in WAL mode, and prints how many there are.
const INSERT: &str = "
import sqlite3, sys
database = sqlite3.connect(sys.argv[1], isolation_level=None)
database.execute('pragma journal_mode=wal')
database.execute('create table if not exists numbers (number)')
database.execute('insert into numbers values (1)')
print(database.execute('select count(*) from numbers').fetchone()[0])
database.close()
";

#[test]
fn a_copy_of_all_removed_files_spares_a_live_database() {
    require_sqlite();
    let site = Site::start();
    // SQLite opens absolute paths, which lead through directories that only root can enter.
    let insert = |path: &str| run(Command::new("python3").args(["-c", INSERT]).arg(site.0.mount(1).join(path)));
    site.run("ann mkdir app; ann sh -c 'echo notes >app/notes'");
    assert_eq!(["app/app.db", "other.db", "other.db"].map(insert), ["1\n", "1\n", "2\n"]);
    site.prepare("cp other.db app/app.db; ann touch app/index.lock");
    site.run("cd app; ann rm notes index.lock; cd $TWO/app; ann cp -an .cairn-trash/. .; prints 'app.db notes' ls");
    assert_eq!(insert("app/app.db"), "3\n");

    // The copy merges a removed tree into the directory that has taken its place.
    site.prepare("ann sh -ec 'mkdir -p home/app; cd home/app; echo old >app.db; echo old >app.db-wal'");
    site.run(
        "cd home; ann rm -r app
        prints 'app.db app.db-wal' ann ls .cairn-trash/app
        ann sh -ec 'mkdir app; echo new >app/app.db'
        refused WITHHELD ann cp -an .cairn-trash/. .
        prints app.db ls app",
    );
}

#[test]
fn no_later_change_of_an_ancestor_publishes_a_removed_file() {
    let site = Site::start();
    let cases = "for level in top top/inner; do for change in chmod setfacl chown chgrp mv; do
        case=$change-$(basename $level)";
    site.prepare(&format!(
        "{cases}
            ann sh -ec \"mkdir -p $case/top/inner/deep/tree; chmod 750 $case/$level; cd $case/top/inner/deep
                echo secret | tee secret >tree/secret\"
        done; done
        ann mkdir mode acl; ann sh -c 'echo public | tee mode/public >acl/public'"
    ));
    site.run(&format!(
        r#"{cases}
            cd $ONE/$case; at=top/inner/deep
            ann rm -r $at/secret $at/tree
            prints 'secret secret' ann cat $at/.cairn-trash/secret $at/.cairn-trash/tree/secret
            refused 'Permission denied' bob ls $at/.cairn-trash
            case $case in
                chmod*) ann chmod 755 $level ;;
                setfacl*) ann setfacl -m u:1002:rx $level ;;
                chown*) chown 1002 $level ;;
                chgrp*) chgrp 1002 $level ;;
                mv-top) ann mv top/inner moved; at=moved/deep ;;
                mv-inner) ann mv $at moved; at=moved ;;
            esac
            # The first mount may still have the change in its log.
            for mount in $ONE $TWO; do
                cd $mount/$case
                refused 'No such file' bob cat $at/.cairn-trash/secret
                refused 'No such file' bob cat $at/.cairn-trash/tree/secret
                prints WITHHELD bob ls $at/.cairn-trash
            done
        done; done

        # Bob is already inside when the directory is closed to him.
        for case in 'mode chmod 700' 'acl setfacl -m u:1002:-'; do
            set -- $case; at=$1; shift
            rm $ONE/$at/public
            cd $TWO/$at/.cairn-trash
            prints public bob cat public
            (cd $ONE/$at; "$@" .; echo secret >secret; sync secret; rm secret)
            refused 'Permission denied' bob cat secret
            refused 'Permission denied' bob ls
            prints secret ann cat secret
        done"#
    ));
}

#[test]
fn the_trash_respects_id_maps_and_grants() {
    let site = Site::start();
    let mapped = OwnMount::with_flags(&site.0, "mapped", &["--idmap"]);
    let in_container = |first_id, script| run(&mut container(mapped.point(), first_id, &format!("{PRELUDE}{script}")));
    in_container(100_000, "ann sh -ec 'mkdir -m 700 private; echo secret >private/secret'");
    site.prepare(
        "mkdir own; cd own; for name in early late root; do echo $name >$name; done; chown 1001 . early late
        chmod 600 *",
    );
    settle(&site.0, mapped.point());
    in_container(
        200_000,
        "ann rm private/secret
        prints secret ann cat private/.cairn-trash/secret
        refused 'Permission denied' bob ls private/.cairn-trash
        ann chmod 755 private
        refused 'No such file' bob cat private/.cairn-trash/secret
        prints WITHHELD bob ls private/.cairn-trash",
    );

    site.run("rm own/early; sync own");
    let guest = OwnMount::with_grant(&site.0, "guest", &["--folder", "/own", "--users", "1000-2000"]);
    site.run("rm own/late own/root; prints early ann cat own/.cairn-trash/early");
    site.run_in(
        guest.point(),
        "prints late ann cat .cairn-trash/late
        refused 'Permission denied' bob cat .cairn-trash/late
        refused 'Permission denied' cat .cairn-trash/root
        refused 'No such file' ann cat .cairn-trash/early
        if ann ls .cairn-trash | grep early; then wrong 'a name from before the grant is listed'; fi",
    );
}

#[test]
fn what_has_changed_is_withheld_and_nothing_removed_grants_privileges() {
    let site = Site::start();
    site.prepare(
        "mkdir -m 700 private; mkdir -p public/tree open/tree programs; chown 1001 public open
        echo old | tee public/tree/linked public/tree/kept >open/tree/log; ln public/tree/linked private/linked
        seq 400000 >purged
        cd programs; for name in plain setuid setgid capable; do cp /usr/bin/id $name; done; mknod -m 666 zero c 1 5
        chmod 4755 setuid; chmod 2755 setgid
        setfattr -n security.capability -v 0x0100000280000000000000000000000000000000 capable",
    );
    site.run(
        r#"rm -r public/tree programs/* purged
        cd $TWO/public
        prints old bob cat .cairn-trash/tree/linked
        exec 3<.cairn-trash/tree/linked
        echo new >>$ONE/private/linked; sync $ONE/private/linked
        refused 'Stale file handle' cat <&3
        refused 'No such file' bob cat .cairn-trash/tree/linked
        rm $ONE/private/linked; sync $ONE/private
        refused 'No such file' bob cat .cairn-trash/tree/linked
        refused "WITHHELD' for reading: Permission denied" ann cp -a .cairn-trash/tree .
        refused "WITHHELD.linked' for reading: Permission denied" cp -a .cairn-trash/tree named
        prints kept ls tree
        refused 'Permission denied' cp -a .cairn-trash/tree by-root

        cd $ONE/open
        exec 3>>tree/log; rm -r tree; echo later >&3; exec 3>&-
        refused WITHHELD ann cp -a .cairn-trash/tree .

        cd $TWO/programs/.cairn-trash
        prints 1002 bob ./plain -u
        for name in setuid setgid capable; do refused 'Permission denied' bob ./$name; done
        refused 'No such file' bob head -c 1 zero"#,
    );

    site.prepare("mkdir -p build/scratch; touch build/scratch/file; echo old >again; ln again private/again");
    site.0.administer(&["trash", "exclude", "/build/scratch", "--yes"]);
    site.run("rm -r again build; refused WITHHELD cp -a .cairn-trash/build .");

    // The file enters the trash a second time, with other bytes and in a private directory.
    let held = File::open(site.0.mount(2).join(".cairn-trash/again")).expect("open");
    let purge = site.0.output(&["trash", "purge", "/again"]);
    assert_eq!(purge.status.code(), Some(4), "it has another name: {purge:?}");
    site.prepare("echo new >private/again");
    site.run("rm private/again; prints new cat private/.cairn-trash/again");
    assert_eq!(errno(File::open(format!("/proc/self/fd/{}", held.as_raw_fd()))), Some(libc::ESTALE));
    assert_eq!(errno(held.read_at(&mut [0], 0)), Some(libc::ESTALE));

    let (file, mut start) = (File::open(site.0.mount(2).join(".cairn-trash/purged")).expect("open"), [0; 4]);
    file.read_exact_at(&mut start, 0).expect("read");
    assert_eq!(&start, b"1\n2\n");
    settle(&site.0, &site.0.mount(1));
    site.0.administer(&["trash", "purge", "/purged"]);
    for offset in [0, 2_000_000] {
        assert_eq!(errno(file.read_at(&mut start, offset)), Some(libc::ESTALE), "{offset}");
    }
}

#[test]
fn an_overlay_shows_nothing_that_was_removed_from_its_layers() {
    let site = Site::start();
    let point = site.0.outside().join("unseen");
    let mut client = Command::new("unshare");
    client.args(["--pid", "--fork", "--kill-child"]).arg(program("cairn-mount")).args(["--metrics", "127.0.0.1:0"]);
    client.arg("--config").arg(site.0.config("mount1")).arg(&point);
    let log = point.with_extension("log");
    let unseen = OwnMount::start(point, log, client, |mut client| client.spawn().expect("unshare starts"));
    site.prepare(
        "for at in seen/1 seen/2 seen/3 seen/4 unseen/1 unseen/2 unseen/3 unseen/4; do
            mkdir -p $at/lower/docs $at/upper $at/work $at/merged $at/local
            echo old | tee $at/lower/docs/old >$at/lower/docs/kept
        done",
    );
    site.0.administer(&["snapshot", "create", "/seen/1/lower", "first"]);
    let in_overlays = |mount: &Path, top: &str, checks: &str| {
        let isolate = format!("{:?} {mount:?}", repository("cluster-tests/programs/drop-other-mounts"));
        let script = format!(
            "{PRELUDE}{isolate}; at=0
            for layers in lowerdir=lower,upperdir=upper,workdir=work lowerdir=upper:lower \
                lowerdir=lower,upperdir=local/upper,workdir=local/work userxattr,lowerdir=lower:upper
            do
                at=$((at + 1)); cd $at
                mount -t tmpfs tmpfs local; mkdir local/upper local/work
                rm lower/docs/old
                prints old bob cat lower/docs/.cairn-trash/old
                mount -t overlay overlay -o $layers merged
                prints old bob cat merged/docs/kept
                {checks}
                cd ..
            done"
        );
        run(Command::new("unshare").args(["--mount", "sh", "-c", &script]).current_dir(mount.join(top)));
    };
    in_overlays(
        &site.0.mount(1),
        "seen",
        "refused 'No such file' ls -d merged/docs/.cairn-trash
        refused 'No such file' ls -d merged/.snapshots
        prints old bob cat lower/docs/.cairn-trash/old
        if [ $at = 1 ]; then
            cd merged; touch docs/new
            prints '. .. kept new' ls -a docs
            rm -r docs; mkdir docs
            refused 'No such file' cat docs/.cairn-trash/old
            rmdir docs
            prints '. ..' ls -a
            cd ..; mount -t overlay overlay -o lowerdir=local:lower/.snapshots/first merged
            prints old cat merged/docs/old
        fi",
    );
    in_overlays(
        unseen.point(),
        "unseen",
        "refused 'Stale file handle' cat merged/docs/.cairn-trash/old
        refused .cairn-trash ls merged/docs/.cairn-trash/
        refused 'No such file' ls lower/docs/.cairn-trash
        ls .cairn-trash",
    );
}

#[test]
fn notebooks_rsync_and_programs_with_narrow_numbers_get_what_they_expect() {
    let site = Site::start();
    site.prepare("mkdir $(seq 40); echo notes >notes; seq 20000 >book");
    site.run(
        r#"saves() {
            exec 3>.~book; cat book >&3; rm .~book notes
            prints notes ls -A .cairn-trash
            prints '' cp -an .cairn-trash/. .
            prints notes cat notes
        }
        access_times() {
            cp book copy; touch -d @1600000000 copy
            for at in $ONE $ONE $TWO $TWO; do : <$at/copy; prints 1600000000 stat -c %X $at/copy; done
            cat copy >/dev/null
            [ $(stat -c %X copy) != 1600000000 ] || wrong 'a read has kept the access time'
        }
        numbers() {
            [ $(stat -c %i */.cairn-trash | awk '$1 < 2^53' | sort -u | wc -l) = 40 ] || wrong 'numbers are too large'
        }
        totals() { [ $(stat -f -c %c .) -lt 4294967296 ] || wrong 'there are too many inodes'; }
        for check in saves access_times numbers totals; do ($check) || failed=1; done
        [ -z "$failed" ]"#,
    );
}
