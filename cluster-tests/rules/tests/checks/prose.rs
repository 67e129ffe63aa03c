//! Phrases that comments, messages and documents must not use, each with the usual wording.

use super::SourceFile;

/// A retired phrase and its replacement.
const RETIRED: &[(&str, &str)] = &[
    ("anew", "again"),
    ("by itself", "automatically"),
    ("by themselves", "automatically"),
    ("for ever", "forever"),
    ("for want of", "for lack of"),
    ("give back", "reclaim, or return"),
    ("gives back", "reclaims, or returns"),
    ("goes on", "continues"),
    ("lately", "recently"),
    ("mend", "repair"),
    ("mended", "repaired"),
    ("mends", "repairs"),
    ("somebody", "the name of the actor"),
    ("whoever", "the name of the actor"),
];

/// Returns a message for each retired phrase in a document.
pub fn retired_in_document(path: &str, text: &str) -> Vec<String> {
    text.lines().enumerate().flat_map(|(index, line)| faults(path, index, line, "")).collect()
}

/// Returns a message for each retired phrase in the comments and strings of a source file. Test code is checked only in
/// `cluster-tests`.
pub fn retired_in_source(file: &SourceFile) -> Vec<String> {
    let checks_tests = file.path.starts_with("cluster-tests/");
    let lines = file.lines.iter().enumerate().filter(|(_, line)| checks_tests || !line.is_test);
    lines.flat_map(|(index, line)| faults(&file.path, index, &line.text, &line.code)).collect()
}

/// Checks one line. Identifiers, which also occur in `code`, do not count.
fn faults(path: &str, index: usize, text: &str, code: &str) -> Vec<String> {
    let (text, code) = (words(text), words(code));
    let is_used = |phrase: &str| text.matches(&words(phrase)).count() > code.matches(&words(phrase)).count();
    let used = RETIRED.iter().filter(|(phrase, _)| is_used(phrase));
    used.map(|(phrase, instead)| format!("{path}:{}: \"{phrase}\"; write: {instead}", index + 1)).collect()
}

/// Returns the words of a line in lower case, with a space before and after each.
fn words(line: &str) -> String {
    let words = line.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty());
    words.flat_map(|word| [" ", word, " "]).collect::<String>().to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_phrases_of_the_prose_count() {
        assert_eq!(retired_in_document("a.md", "Whoever asks,\nit goes on.\nA recommended amendment.").len(), 2);
        let count = |text: &str| retired_in_source(&SourceFile::parse("x/src/y.rs", text)).len();
        assert_eq!(count("//! It waits for ever.\nfn f() { say(\"begins anew\"); }\n"), 2);
        assert_eq!(count("//! Doc.\nfn mend() { begin_anew(); }\n"), 0);
    }

    #[test]
    fn test_code_counts_only_in_cluster_tests() {
        let text = "//! Doc.\n#[cfg(test)]\nmod tests {\n    // It waits for ever.\n}\n";
        let count = |path: &str| retired_in_source(&SourceFile::parse(path, text)).len();
        assert_eq!(count("cluster-tests/src/y.rs"), 1);
        assert_eq!(count("x/src/y.rs"), 0);
    }
}
