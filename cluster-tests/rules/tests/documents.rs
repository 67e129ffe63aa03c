//! Checks that the functions, files and sections that the documents name exist.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::checks::SourceFile;

use crate::house_rules::root;

/// Lists a directory without its hidden entries and build output.
fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).expect("a directory").map(|entry| entry.expect("an entry"));
    let listed = entries.filter(|entry| {
        let name = entry.file_name();
        name != "target" && !name.to_string_lossy().starts_with('.')
    });
    listed.map(|entry| entry.path()).collect()
}

/// Returns the path and the text of every Markdown file.
fn documents() -> Vec<(PathBuf, String)> {
    let mut paths: Vec<PathBuf> = entries(&root()).into_iter().filter(|path| path.is_file()).collect();
    paths.extend(["docs", "deploy", "cluster-tests"].map(|directory| root().join(directory)));
    let mut documents = Vec::new();
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(entries(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            let text = fs::read_to_string(&path).expect("a document");
            documents.push((path, text));
        }
    }
    assert!(documents.len() > 30, "the documents were not found");
    documents
}

fn sources() -> Vec<SourceFile> {
    let crates: Vec<PathBuf> = entries(&root()).into_iter().filter(|path| path.join("Cargo.toml").is_file()).collect();
    let mut directories: Vec<&str> = crates.iter().filter_map(|path| path.file_name()?.to_str()).collect();
    directories.push("common");
    SourceFile::read_all(&root(), &directories).expect("sources are readable")
}

/// Removes the fenced code blocks.
fn prose(text: &str) -> String {
    let mut is_code = false;
    let lines = text.lines().filter(|line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn is_in_name(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// Returns the path and the name of every function that the sources define.
fn definitions(sources: &[SourceFile]) -> BTreeSet<(&str, &str)> {
    let mut functions = BTreeSet::new();
    for file in sources {
        for rest in file.lines.iter().flat_map(|line| line.code.split("fn ").skip(1)) {
            functions.extend(rest.split(|c| !is_in_name(c)).next().map(|name| (file.path.as_str(), name)));
        }
    }
    functions
}

/// Returns the functions in a code span such as `Seed::new(1).install()`. Shell commands, enum variants and manual
/// pages such as `mount(8)` have none.
fn called(span: &str) -> Vec<&str> {
    let Some((path, arguments)) = span.strip_suffix(')').and_then(|call| call.split_once('(')) else { return vec![] };
    let is_path = path.chars().all(|c| is_in_name(c) || c == ':' || c == '.');
    let is_manual_page = !path.contains([':', '.']) && matches!(arguments.as_bytes(), [b'1'..=b'8']);
    if !is_path || is_manual_page {
        return vec![];
    }
    let names = span.match_indices('(').filter_map(|(at, _)| span[..at].rsplit(|c| !is_in_name(c)).next());
    names.filter(|name| name.starts_with(|c: char| c.is_ascii_lowercase())).collect()
}

/// Returns the functions that a document names but the sources lack. If the word "in" and a Rust file follow the name,
/// that file must define the function.
fn unknown_functions(text: &str, definitions: &BTreeSet<(&str, &str)>) -> Vec<String> {
    let prose = prose(text);
    let pieces: Vec<&str> = prose.split('`').collect();
    let mut unknown = Vec::new();
    for at in (1..pieces.len()).step_by(2) {
        let file = match pieces[at + 1..] {
            [word, file, ..] if word.trim() == "in" && file.ends_with(".rs") => file,
            _ => "",
        };
        for name in called(pieces[at]) {
            if !definitions.iter().any(|(path, defined)| *defined == name && path.ends_with(file)) {
                unknown.push(if file.is_empty() { format!("{name}()") } else { format!("{name}() in {file}") });
            }
        }
    }
    unknown
}

/// Returns the anchors that GitHub gives to the headings. A repeated heading gets a number.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in prose(text).lines().filter(|line| line.starts_with('#')) {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        let plain: String = title.chars().filter(|c| is_in_name(*c) || *c == '-').collect();
        let (mut anchor, mut repeats) = (plain.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{plain}-{repeats}");
        }
    }
    anchors
}

/// Returns the relative links of the document at `path` whose file or section does not exist.
fn broken_links(path: &Path, text: &str) -> Vec<String> {
    let without_code: String = prose(text).split('`').step_by(2).collect();
    let links = without_code.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let resolves = |link: &str| match link.split_once('#') {
        None => path.with_file_name(link).exists(),
        Some(("", anchor)) => anchors(text).contains(anchor),
        Some((file, anchor)) => {
            fs::read_to_string(path.with_file_name(file)).is_ok_and(|target| anchors(&target).contains(anchor))
        }
    };
    links.filter(|link| !link.contains(':') && !resolves(link)).map(str::to_owned).collect()
}

/// Fails with everything that `check` finds in any document.
fn check_documents(check: impl Fn(&Path, &str) -> Vec<String>) {
    let mut faults = Vec::new();
    for (path, text) in documents() {
        faults.extend(check(&path, &text).iter().map(|name| format!("{}: {name} does not exist", path.display())));
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn every_named_function_exists() {
    let sources = sources();
    let definitions = definitions(&sources);
    check_documents(|_, text| unknown_functions(text, &definitions));
}

#[test]
fn a_wrong_function_name_is_found() {
    let sources = [SourceFile::parse("x/src/reads.rs", "//! Once had fn extents_page().\nfn fetch<T>() {}\n")];
    let unknown = |text: &str| unknown_functions(text, &definitions(&sources));
    assert_eq!(unknown("Call `fetch()`, and then `extents_page()`."), ["extents_page()"]);
    assert_eq!(unknown("`Reads::fetch(1).finish()`"), ["finish()"]);
    assert_eq!(unknown("`fetch()` in `src/reads.rs`, `fetch()` in\n`src/mod.rs`"), ["fetch() in src/mod.rs"]);
    assert!(unknown("`mount(8)`, `Put(g)`, `echo $(date)`\n```\n`example()`\n```\n").is_empty());
}

#[test]
fn every_relative_link_resolves() {
    check_documents(broken_links);
}

#[test]
fn a_wrong_link_is_found() {
    let broken = |text: &str| broken_links(&root().join("docs/planted.md"), text);
    let headings = "# 1. The `fsync` call\n## Twice\n## Twice\n```sh\n# Comment\n```\n";
    let good = "[a](#1-the-fsync-call) [b](#twice-1) [c](../README.md#cairn) [d](design) [e](https://example.org/#x)";
    assert!(broken(&format!("{headings}{good} `[f](code)`")).is_empty());
    for link in ["missing.md", "missing.md#cairn", "../README.md#missing", "#twice-2", "#comment"] {
        assert_eq!(broken(&format!("{headings}[text]({link})")), [link]);
    }
}

#[test]
fn the_pages_that_programs_name_exist() {
    for file in sources() {
        for (number, line) in file.production() {
            for (name, _) in line.text.split("docs/").skip(1).filter_map(|rest| rest.split_once(".md")) {
                let page = format!("docs/{name}.md");
                assert!(root().join(&page).is_file(), "{}:{number}: {page} does not exist", file.path);
            }
        }
    }
}
