//! A macro that expands to the Git commit that is being built.
//!
//! This crate provides a macro instead of a build script, because Cargo recompiles every target of a package after the
//! package's build script has run. With a macro, only the calling file depends on the commit, so a new commit
//! recompiles no library.

use std::path::{Path, PathBuf};
use std::process::Command;

use proc_macro::TokenStream;

/// Expands to an `Option<&'static str>` with the abbreviated commit of the workspace that contains the calling package.
/// The value is `None` if the workspace is not the root of a Git working tree, or if Git is not installed.
///
/// Call it only from the `main.rs` of a program: the calling crate is recompiled after every commit.
#[proc_macro]
pub fn commit_id(_input: TokenStream) -> TokenStream {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
    let expression = package.as_deref().and_then(Path::parent).and_then(expression_for);
    expression.as_deref().unwrap_or("None::<&str>").parse().expect("the expression is valid Rust")
}

fn expression_for(workspace: &Path) -> Option<String> {
    let commit = git(workspace, &["rev-parse", "--verify", "--short=7", "HEAD"])?;
    // The compiler reports included files to Cargo as dependencies. The unused constants do not reach the program.
    let dependencies: String = files_that_follow_head(workspace)
        .iter()
        .filter_map(|file| file.to_str())
        .map(|file| format!("const _: &[u8] = include_bytes!({file:?});"))
        .collect();
    Some(format!("{{ {dependencies} Some({commit:?}) }}"))
}

/// Returns the files to watch for a new commit. All of the files exist, and at least one of them changes whenever
/// `HEAD` resolves to another commit.
fn files_that_follow_head(workspace: &Path) -> Vec<PathBuf> {
    let existing = |name: &str| {
        let path = workspace.join(git(workspace, &["rev-parse", "--git-path", name])?);
        path.is_file().then_some(path)
    };
    let mut files = Vec::from_iter(existing("HEAD"));
    // A file with this name points to the repository, and may point to another one later.
    files.extend(Some(workspace.join(".git")).filter(|link| link.is_file()));
    if let Some(branch) = git(workspace, &["symbolic-ref", "--quiet", "HEAD"]) {
        files.extend(existing(&branch));
    }
    // A packed branch has no ref file until its next commit, and a repository in the reftable format has no ref files
    // at all.
    files.extend(["logs/HEAD", "reftable/tables.list"].into_iter().filter_map(existing));
    files
}

/// Runs Git and returns its output if the command succeeds. The repository is named explicitly, which keeps Git from
/// searching parent directories. Such a search could find an unrelated repository that contains an unpacked source
/// archive.
fn git(workspace: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").current_dir(workspace).arg("--git-dir=.git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim_end().to_owned())
}
