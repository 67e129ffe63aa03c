//! What a person sees who searches the trash, and goes back to a time from the list.

use cairn_cluster_tests::harness::{Shape, names, run, said, shell};

use super::support::{settle, with_trash};

#[test]
fn the_list_finds_names_hides_locks_and_prints_times_that_a_restore_accepts() {
    let cluster = with_trash(Shape::of(1));
    let mount = cluster.mount(1);
    let change = |script: &str| {
        run(&mut shell(&mount, script));
        settle(&cluster, &mount);
    };
    change("mkdir -p tree/docs work; echo a >tree/docs/budget.ods; touch 'tree/b\nb' x y; echo one >work/text");
    change("chown 77 tree/docs/budget.ods; sed -i s/one/two/ work/text; touch work/index.lock; rm work/index.lock");
    change("sed -i s/two/three/ work/text; rm -r tree x y");
    let list = |arguments: &[&str]| cluster.administer(&[&["trash", "list"], arguments].concat());

    let plain = list(&[]);
    assert!(!plain.contains("budget") && !plain.contains("index.lock"), "{plain}");
    assert!(plain.contains("2 short-lived files are hidden; --all"), "{plain}");
    assert!(list(&["--all"]).contains("index.lock") && list(&["--json"]).contains("index.lock"));
    assert!(list(&["/tree", "--recursive"]).contains("  /tree/b\\nb\n"));
    for search in [["--name", "*.ods"], ["--owner", "77"]] {
        let text = list(&search);
        assert!(text.lines().count() == 2 && text.contains("  /tree/docs/budget.ods"), "{text}");
    }
    assert!(list(&["--before", "1h"]).contains("holds no removals before 1h ago"));

    let versions = list(&["/work/text"]);
    assert_eq!(versions.matches(" replaced ").count(), 2, "{versions}");
    let time = Vec::from_iter(versions.lines().nth(1).expect("a line").split_whitespace().skip(1).take(3)).join(" ");
    assert_eq!(list(&["/work/text", "--since", &time]), versions);
    cluster.administer(&["trash", "restore", "/work", "--before", &time, "--to", "/earlier"]);
    assert_eq!(run(&mut shell(&mount, "cat earlier/* work/text")), "one\nthree\n");

    let (code, text) = said(&mut cluster.command(&["trash", "restore", "/x", "/typo", "/y"]));
    assert!(code == 1 && text.contains("/typo"), "{code}: {text}");
    assert_eq!(names(&mount), ["earlier", "work", "x", "y"]);
}
