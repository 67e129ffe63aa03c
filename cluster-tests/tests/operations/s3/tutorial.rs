//! Runs the commands of `docs/tutorial.md` in one shell, and compares their output with the page.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use cairn_cluster_tests::harness::{DevCluster, program, repository, run};

/// Waits until the second client has released its file, which takes less time than a reader needs for a section.
const AWAIT_RELEASE: &str = r#"for _ in {1..300}; do
    [[ $(cairnctl status --data "$DATA") =~ [1-9][0-9]*' files open' ]] || break; sleep 0.2
done"#;

/// Returns the page's commands as a script, and what the script must print. The page shows no output for `sh` blocks.
fn script_and_output(page: &str) -> (String, String) {
    let (mut script, mut output) = (String::new(), String::new());
    for block in page.split("```").skip(1).step_by(2) {
        match block.split_once('\n') {
            Some(("sh", commands)) => script += &format!("{{\n{commands}}} >&2\n"),
            Some(("console", session)) => {
                for line in session.split_inclusive('\n') {
                    match line.strip_prefix("$ ") {
                        Some(command) => script += command,
                        None => output += line,
                    }
                }
            }
            _ => panic!("the test cannot run this block: {block}"),
        }
    }
    (script, output)
}

#[test]
fn the_tutorial_prints_what_it_shows() {
    let (script, output) = script_and_output(&fs::read_to_string(repository("docs/tutorial.md")).expect("the page"));
    assert!(output.contains("from S3"), "the page was not read to its end");
    // This cluster takes the place of the one that the quickstart builds and starts.
    let cluster = DevCluster::start();
    cluster.administer(&["trash", "set", "--keep", "24h"]);
    let home = cluster.outside();
    symlink(cluster.mount(1), home.join("cairn")).expect("symlink");
    let script = script
        .replace("./deploy/quickstart --all", "")
        .replace("rm -rf ", &format!("{AWAIT_RELEASE}\nrm -rf "))
        .replace("~/.local/share/cairn/quickstart", cluster.data().to_str().expect("UTF-8"));

    let clients = std::env::var("CAIRN_S3_CLIENTS").expect("CAIRN_S3_CLIENTS is not set; use deploy/test");
    let programs = program("cairnctl").with_file_name("");
    let path = format!("{}:{clients}/bin:{}", programs.display(), std::env::var("PATH").expect("PATH"));
    let mut shell = Command::new("bash");
    // The AWS CLI must not find the settings or the credentials of the user who runs the tests.
    shell.env_clear().env("PATH", path).env("HOME", &home).env("AWS_EC2_METADATA_DISABLED", "true");
    assert_eq!(run(shell.args(["-o", "pipefail", "-exc", &script])), output);
}
