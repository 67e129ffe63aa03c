//! Runs the commands of `docs/tutorial.md` in one shell, and compares their output with the page.

use crate::quickstart::{read, run_after_quickstart, script_and_output};

/// Waits until the second client has released its file, which takes less time than a reader needs for a section.
const AWAIT_RELEASE: &str = r#"for _ in {1..300}; do
    [[ $(cairnctl status --data "$DATA") =~ [1-9][0-9]*' files open' ]] || break; sleep 0.2
done"#;

#[test]
fn the_tutorial_prints_what_it_shows() {
    let (script, output) = script_and_output(&read("docs/tutorial.md"));
    assert!(output.contains("from S3"), "the page was not read to its end");
    let script =
        script.replace("./deploy/quickstart --all", "").replace("rm -rf ", &format!("{AWAIT_RELEASE}\nrm -rf "));
    let clients = std::env::var("CAIRN_S3_CLIENTS").expect("CAIRN_S3_CLIENTS is not set; use deploy/test");
    assert_eq!(run_after_quickstart(&script, &[format!("{clients}/bin")]), output);
}
