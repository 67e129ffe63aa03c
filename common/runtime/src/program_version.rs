//! The version that a binary reports. The binary's `main` supplies the commit ID, so that no library depends on the
//! commit.

use std::sync::OnceLock;

pub use cairn_commit_id::commit_id;

const RELEASE: &str = env!("CARGO_PKG_VERSION");

static WITH_COMMIT: OnceLock<String> = OnceLock::new();

/// Records the commit that the program was built from. `main` calls this with [`commit_id!`] before it parses its
/// arguments.
pub fn set_commit(commit: Option<&str>) {
    if let Some(commit) = commit {
        WITH_COMMIT.get_or_init(|| format!("{RELEASE} ({commit})"));
    }
}

/// Returns the release, followed by the commit if that is known: `0.3.0 (abc1234)`.
pub fn text() -> &'static str {
    WITH_COMMIT.get().map_or(RELEASE, String::as_str)
}
