//! Finds types whose methods are spread over many files. Method calls need no import, so such files can call each other
//! in a cycle that the check of imports does not see.

use std::collections::{BTreeMap, BTreeSet};

use super::SourceFile;

/// Returns a message for each type that has inherent `impl` blocks in more than `max_files` files. The files must belong
/// to one crate.
pub fn scattered_types<'a>(files: impl IntoIterator<Item = &'a SourceFile>, max_files: usize) -> Vec<String> {
    let mut places: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for file in files {
        for name in file.production().filter_map(|(_, line)| implemented_type(&line.code)) {
            places.entry(name).or_default().insert(&file.path);
        }
    }
    places.retain(|_, paths| paths.len() > max_files);
    let message =
        |(name, paths)| format!("{name} has methods in more than {max_files} files: {paths:?}; split the type");
    places.into_iter().map(message).collect()
}

/// Returns the name of the type if this line begins an inherent `impl` block.
fn implemented_type(code: &str) -> Option<&str> {
    let mut rest = code.strip_prefix("impl").filter(|rest| !rest.contains(" for "))?;
    if rest.starts_with('<') {
        rest = &rest[rest.find("> ")? + 1..];
    }
    rest.strip_prefix(' ')?.split([' ', '<']).next()?.rsplit("::").next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_inherent_blocks_in_different_files_count() {
        let files = [
            SourceFile::parse("a.rs", "impl Core {\n}\nimpl Core {\n}\n"),
            SourceFile::parse("b.rs", "impl<T: Into<u8>> super::Core<T> {\n}\n"),
            SourceFile::parse("c.rs", "impl Drop for Core {\n}\nimpl Other {\n}\n"),
        ];
        assert_eq!(scattered_types(&files, 2), Vec::<String>::new());
        assert_eq!(scattered_types(&files, 1).len(), 1);
    }
}
