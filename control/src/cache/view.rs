//! The results of `cairnctl cache`, as text and as JSON.

use std::fmt::{self, Display, Formatter};

use cairn_admin::cluster_report::{bytes, counted};
use cairn_client::disk_cache::CacheStatus;
use cairn_proto::printable::Printable;
use serde::Serialize;

use super::pass::Totals;
use super::tree::Tree;

/// The result for one path of `warm` or `status`.
#[derive(Default, Serialize)]
pub(super) struct PathView {
    path: String,
    /// The reason why the command has not handled all files. The totals then cover only some of them.
    error: Option<String>,
    files: u64,
    /// The bytes of the files that are stored in blocks, which excludes holes and inline data.
    bytes: u64,
    cached_bytes: u64,
    fetched_bytes: u64,
    failed_files: u64,
    failures: Vec<FailureView>,
    cache: CacheStatus,
}

#[derive(Serialize)]
struct FailureView {
    path: String,
    error: String,
}

/// The result of `clear`.
#[derive(Serialize)]
pub(super) struct ClearedView {
    pub(super) directory: String,
    pub(super) files: u64,
    pub(super) bytes: u64,
}

impl PathView {
    pub(super) fn new(tree: &Tree, totals: &Totals) -> Self {
        let failures = totals.failures.iter().cloned();
        Self {
            path: tree.root.to_string_lossy().into_owned(),
            error: totals.stopped.clone(),
            files: totals.files,
            bytes: totals.bytes,
            cached_bytes: totals.cached_bytes,
            fetched_bytes: totals.fetched_bytes,
            failed_files: totals.failed_files,
            failures: failures
                .map(|(path, error)| FailureView { path: path.to_string_lossy().into(), error })
                .collect(),
            cache: tree.current_state(),
        }
    }
}

impl Display for PathView {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let (cache, files) = (&self.cache, counted(self.files, "file"));
        writeln!(f, "{}", Printable(&self.path))?;
        match self.error {
            Some(_) => writeln!(f, "  cached   unknown, because the command has stopped after {files}")?,
            None => writeln!(f, "  cached   {} in {files}", share(self.cached_bytes, self.bytes))?,
        }
        if self.fetched_bytes > 0 {
            writeln!(f, "  fetched  {}", bytes(self.fetched_bytes))?;
        }
        writeln!(f, "  cache    {} in {}", share(cache.used_bytes, cache.limit_bytes), Printable(&cache.directory))?;
        writeln!(f, "  hits     {}", share(cache.hit_bytes, cache.hit_bytes + cache.miss_bytes))?;
        let health = match (cache.is_suspended, cache.is_disk_full) {
            (true, _) => "SUSPENDED",
            (false, true) => "FULL, at the floor of cache_free",
            (false, false) => "working",
        };
        write!(f, "  disk     {health}")?;
        for (count, what) in [(cache.dropped_writes, "dropped write"), (cache.corrupt_files, "corrupt file")] {
            if count > 0 {
                write!(f, ", {}", counted(count, what))?;
            }
        }
        if let Some(error) = &cache.last_error {
            write!(f, "; {}: {}", if cache.is_suspended { "cause" } else { "earlier error" }, Printable(error))?;
        }
        if self.files > cache.cached_files {
            let most = counted(cache.cached_files, "file");
            write!(f, "\n  note     the client keeps the metadata of only {most}; raise cached_files")?;
        }
        for FailureView { path, error } in &self.failures {
            write!(f, "\n  failed   {}: {}", Printable(path), Printable(error))?;
        }
        match self.failed_files - self.failures.len() as u64 {
            0 => Ok(()),
            more => write!(f, "\n  failed   {more} more"),
        }
    }
}

impl Display for ClearedView {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let files = counted(self.files, "file");
        write!(f, "removed {} in {files} from {}", bytes(self.bytes), Printable(&self.directory))
    }
}

/// Rounds down, so that only the whole is 100 %.
fn share(part: u64, whole: u64) -> String {
    let percent = (u128::from(part) * 100).checked_div(whole.into()).map(|percent| format!(" ({percent} %)"));
    format!("{} of {}{}", bytes(part), bytes(whole), percent.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_shows_problems_only_if_there_are_any_and_escapes_names() {
        let cache =
            CacheStatus { directory: "/c".into(), limit_bytes: 2048, cached_files: 2, ..CacheStatus::default() };
        let mut view =
            PathView { path: "/a\nb".into(), files: 2, bytes: 1000, cached_bytes: 999, cache, ..PathView::default() };
        let healthy = "/a\\nb\n  cached   999 B of 1000 B (99 %) in 2 files\n  cache    0 B of 2.0 KiB (0 %) in /c\n  \
                       hits     0 B of 0 B\n  disk     working";
        assert_eq!(view.to_string(), healthy);
        (view.files, view.failed_files, view.cache.is_suspended, view.cache.corrupt_files) = (3, 3, true, 1);
        view.failures.push(FailureView { path: "/\x1b[2J".into(), error: "denied".into() });
        let problems = "SUSPENDED, 1 corrupt file\n  note     the client keeps the metadata of only 2 files; raise \
                        cached_files\n  failed   /\\u{1b}[2J: denied\n  failed   2 more";
        assert!(view.to_string().ends_with(problems), "{view}");
    }
}
