//! Runs the example of the README, which continues from the quickstart, and compares its output with the page.

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use cairn_cluster_tests::harness::{DevCluster, Shape, program, repository, run};

pub(crate) fn read(path: &str) -> String {
    fs::read_to_string(repository(path)).expect("a file of the repository")
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let found = text.split_once(start).and_then(|(_, rest)| rest.split_once(end));
    found.unwrap_or_else(|| panic!("{start:?} or {end:?} is missing")).0
}

/// Returns the page's commands as a script, and what the script must print. The page shows no output for `sh` blocks.
pub(crate) fn script_and_output(page: &str) -> (String, String) {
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

/// Runs a script in one shell, as a user who has just run the quickstart, and returns its output. A test cluster takes
/// the place of the one that the quickstart builds and starts, and gets the same settings.
pub(crate) fn run_after_quickstart(script: &str, more_programs: &[String]) -> String {
    let cluster = DevCluster::with_shape(Shape { trash: true, ..Shape::STANDARD });
    let quickstart = read("deploy/quickstart");
    let (home, programs) = (cluster.outside(), program("cairnctl").with_file_name(""));
    let mut path = [&[programs.display().to_string()][..], more_programs].concat();
    path.push(std::env::var("PATH").expect("PATH"));
    let shell = |script: &str| {
        let mut bash = Command::new("bash");
        // The AWS CLI must not find the settings or the credentials of the user who runs the tests.
        bash.env_clear().env("PATH", path.join(":")).env("HOME", &home).env("AWS_EC2_METADATA_DISABLED", "true");
        bash.args(["-o", "pipefail", "-exc", script]);
        bash
    };

    let settings = between(&quickstart, "if [ -n \"$IS_NEW\" ]; then", "\nfi\n");
    run(shell(settings).env("BIN", &programs).env("DATA", cluster.data()));
    symlink(cluster.mount(1), home.join(between(&quickstart, "CAIRN_MOUNT:-$HOME/", "}"))).expect("symlink");
    let data = format!("~/{}", between(&quickstart, "CAIRN_DATA:-$HOME/", "}"));
    assert!(script.contains(&data), "the page does not use the quickstart's directory {data}");
    run(&mut shell(&script.replace(&data, cluster.data().to_str().expect("UTF-8"))))
}

#[test]
fn the_readme_prints_what_it_shows() {
    let (script, output) = script_and_output(between(&read("README.md"), "\n## Start\n", "\n#"));
    assert!(script.contains("dev down") && !output.is_empty(), "the example was not read to its end");
    // Only the commands that build Cairn are left out.
    let script = script.replace("./deploy/", ": ./deploy/");
    assert_eq!(run_after_quickstart(&script, &[]), output);
}
