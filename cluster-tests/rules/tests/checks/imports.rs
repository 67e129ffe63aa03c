//! Which files import each other in circles: none of them can be understood without the others.

use std::collections::{BTreeMap, BTreeSet};

use super::SourceFile;

/// Imports that are part of a circle, or lie between two: `a → b`. What a `mod.rs` has is taken from the files behind it.
pub fn circles(files: &[SourceFile]) -> Vec<String> {
    let modules: BTreeSet<&str> = files.iter().map(|file| module(&file.path)).collect();
    let own = files.iter().filter(|file| !is_facade(&file.path)).map(|file| module(&file.path));
    let own: BTreeSet<&str> = own.collect();
    let mut imports: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for file in files {
        let from = module(&file.path);
        let known = imported(file).into_iter().filter_map(|path| longest(&modules, &path));
        imports.insert(from, known.filter(|to| *to != from && own.contains(to)).collect());
    }
    within_circles(imports)
}

/// Works like [`circles`], but also finds circles through directories. An import between two directories counts as an
/// import between the two siblings that contain the files.
pub fn circles_of_siblings(files: &[SourceFile]) -> Vec<String> {
    let modules: BTreeSet<&str> = files.iter().map(|file| module(&file.path)).collect();
    let mut imports: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for file in files {
        for to in imported(file).into_iter().filter_map(|path| longest(&modules, &path)) {
            if let Some((from, to)) = prefixes(module(&file.path)).zip(prefixes(to)).find(|(from, to)| from != to) {
                imports.entry(from).or_default().insert(to);
            }
        }
    }
    within_circles(imports)
}

fn within_circles(mut imports: BTreeMap<&str, BTreeSet<&str>>) -> Vec<String> {
    // What imports nothing that is left is in no circle, and neither is what nothing imports.
    loop {
        let used: BTreeSet<&str> = imports.values().flatten().copied().collect();
        let before = imports.len();
        imports.retain(|from, to| !to.is_empty() && used.contains(from));
        let left: BTreeSet<&str> = imports.keys().copied().collect();
        imports.values_mut().for_each(|to| to.retain(|to| left.contains(to)));
        if imports.len() == before && imports.values().all(|to| !to.is_empty()) {
            break;
        }
    }
    imports.iter().flat_map(|(from, to)| to.iter().map(move |to| format!("{from} → {to}"))).collect()
}

fn is_facade(path: &str) -> bool {
    ["/mod.rs", "/lib.rs", "/main.rs"].iter().any(|end| path.ends_with(end))
}

/// The path of a file's module, from the root of the workspace.
fn module(path: &str) -> &str {
    if is_facade(path) {
        path.rsplit_once('/').map_or(path, |(folder, _)| folder)
    } else {
        path.trim_end_matches(".rs")
    }
}

/// The module that has what a path names.
fn longest<'a>(modules: &BTreeSet<&'a str>, path: &str) -> Option<&'a str> {
    prefixes(path).rev().find_map(|prefix| modules.get(prefix).copied())
}

/// Returns the directories that lead to a path, and then the path itself.
fn prefixes(path: &str) -> impl DoubleEndedIterator<Item = &str> {
    path.match_indices('/').map(|(at, _)| &path[..at]).chain([path])
}

/// What a file imports from its own crate, as paths from the root of the workspace.
fn imported(file: &SourceFile) -> Vec<String> {
    let code: String = file.production().map(|(_, line)| format!(" {}", line.code.trim())).collect();
    let own = module(&file.path);
    let mut paths = Vec::new();
    for tree in code.split(';').filter_map(|statement| statement.rsplit_once(" use ")) {
        for path in named(tree.1) {
            let mut parts: Vec<&str> = path.split("::").map(str::trim).collect();
            let mut from: Vec<&str> = match parts[0] {
                "crate" => root(&file.path).split('/').collect(),
                "self" | "super" => own.split('/').collect(),
                _ => continue,
            };
            while matches!(parts.first(), Some(&("crate" | "self" | "super"))) {
                if parts.remove(0) == "super" {
                    from.pop();
                }
            }
            from.extend(parts);
            paths.push(from.join("/"));
        }
    }
    paths
}

/// The folder of the crate: a program has one of its own.
fn root(path: &str) -> &str {
    let end = match path.split_once("/src/bin/") {
        Some((before, program)) => before.len() + "/src/bin/".len() + program.find('/').unwrap_or(0),
        None => path.find("/src/").map_or(0, |at| at + "/src".len()),
    };
    &path[..end]
}

/// The paths in a tree like `a::{b, c::{d, e as f}}`.
fn named(tree: &str) -> Vec<String> {
    let Some((prefix, rest)) = tree.split_once('{') else {
        return vec![tree.split(" as ").next().unwrap_or(tree).trim().to_owned()];
    };
    let (mut depth, mut parts) = (0, vec![String::new()]);
    for c in rest.rsplit_once('}').map_or(rest, |(inner, _)| inner).chars() {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                parts.push(String::new());
                continue;
            }
            _ => {}
        }
        parts.last_mut().expect("it begins with one").push(c);
    }
    let named = parts.iter().filter(|part| !part.trim().is_empty()).flat_map(|part| named(part));
    named.map(|path| format!("{}{path}", prefix.trim())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_that_import_each_other_are_found() {
        let parse = |path: &str, text: &str| SourceFile::parse(&format!("x/src/{path}"), text);
        let mut files = vec![
            parse("lib.rs", "mod a;\nmod b;\nmod c;\npub use a::A;\n"),
            parse("a.rs", "use crate::{b::{B, D}, c::C};\n"),
            parse("b/mod.rs", "mod d;\npub use d::D;\n"),
            parse("b/d.rs", "use super::super::c::C;\n"),
            parse("c.rs", "use std::fmt;\n#[cfg(test)]\nmod tests { use crate::a::A; }\n"),
        ];
        assert_eq!(circles(&files), [""; 0]);
        files[4] = parse("c.rs", "use crate::b::d::D as E;\n");
        assert_eq!(circles(&files), ["x/src/b/d → x/src/c", "x/src/c → x/src/b/d"]);
        files[4] = parse("c.rs", "use crate::b::D;\n");
        assert_eq!(circles_of_siblings(&files), ["x/src/b → x/src/c", "x/src/c → x/src/b"]);
    }
}
