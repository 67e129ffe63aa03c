//! Checks the names that programs and scripts rely on: flags, configuration keys, JSON fields and metrics.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_cluster_tests::harness::{DevCluster, program, wait_until};
use cairn_runtime::telemetry::metric_names;
use serde_json::Value;

use super::{BOUND, lines_of};

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("released/names").join(name)
}

/// Checks the fields of `answers.json` while one lock is held and another is waited for.
pub(super) fn check_fields_with_locks(cluster: &DevCluster) {
    let path = cluster.mount(1).join("locked");
    let (holder, waiter) = (File::create(&path).expect("create"), File::create(&path).expect("open"));
    holder.lock().expect("lock");
    std::thread::scope(|scope| {
        scope.spawn(move || waiter.lock().expect("lock"));
        // The closure owns the lock, so that a failed check releases it and the other thread ends.
        let holder = holder;
        check_fields(cluster, "answers.json");
        holder.unlock().expect("unlock");
    });
    fs::remove_file(path).expect("unlink");
}

/// The file has an example of each command's output. Every field of it must appear, with a value of the same type.
pub(super) fn check_fields(cluster: &DevCluster, examples: &str) {
    let text = fs::read_to_string(file(examples)).expect("examples");
    let examples: serde_json::Map<String, Value> = serde_json::from_str(&text).expect("an object");
    for (command, example) in &examples {
        let command = match command.contains("SESSION") {
            true => command.replace("SESSION", &cluster.json(&["locks"])["held"][0]["session"].to_string()),
            false => command.clone(),
        };
        wait_until(&format!("every field of `cairnctl {command}`"), BOUND, || {
            let output = cluster.output(&Vec::from_iter(command.split(' ')));
            let answer = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
            let missing = missing_fields(example, &answer, "");
            if !missing.is_empty() {
                eprintln!("cairnctl {command}: {missing:?}");
            }
            missing.is_empty()
        });
    }
}

/// Paths of fields that the example has and the answer has not, or with another kind of value.
fn missing_fields(example: &Value, answer: &Value, path: &str) -> Vec<String> {
    match (example, answer) {
        // What nobody knows just now is null, always of a field that exists.
        (Value::Null, _) => Vec::new(),
        (Value::Object(example), Value::Object(answer)) => example
            .iter()
            .flat_map(|(name, value)| match answer.get(name) {
                Some(found) => missing_fields(value, found, &format!("{path}.{name}")),
                None => vec![format!("{path}.{name}")],
            })
            .collect(),
        // Each thing of the example has one that is like it: servers have disks or not.
        (Value::Array(examples), Value::Array(answers)) => examples
            .iter()
            .flat_map(|example| {
                let tries = answers.iter().map(|answer| missing_fields(example, answer, &format!("{path}[]")));
                tries.min_by_key(Vec::len).unwrap_or_else(|| vec![format!("{path}[]")])
            })
            .collect(),
        (example, answer) if std::mem::discriminant(example) == std::mem::discriminant(answer) => Vec::new(),
        _ => vec![format!("{path}: {answer} is not like {example}")],
    }
}

/// `metrics.txt` has every name, with the programs whose endpoints always have it.
pub(super) fn check_metrics(cluster: &DevCluster) {
    for line in lines_of(&file("metrics.txt")) {
        let mut words = line.split(' ');
        let metric = words.next().expect("a name");
        assert!(metric_names::all().any(|name| name == metric), "{metric} is gone");
        for server in words {
            wait_until(&format!("{metric} of {server}"), BOUND, || {
                cluster.metrics(server).lines().any(|series| series.starts_with(metric))
            });
        }
    }
}

/// `commands.txt` has a command line for every flag. A flag that no program ever had is refused when all before it were taken.
#[test]
fn every_command_line_is_taken() {
    const UNKNOWN: &str = "--no-such-flag";
    for line in lines_of(&file("commands.txt")) {
        let mut words = line.split(' ');
        let program = program(words.next().expect("a program"));
        let output = Command::new(program).args(words).arg(UNKNOWN).output().expect("the program starts");
        let said = String::from_utf8_lossy(&output.stderr);
        let refused = said.lines().next().unwrap_or_default();
        assert!(refused.contains("unexpected argument") && refused.contains(UNKNOWN), "{line}: {said}");
    }
}

/// `configuration.toml` has every key.
#[test]
fn every_configuration_key_is_taken() {
    let file = file("configuration.toml");
    let config = cairn_runtime::config::load(&file).expect("the configuration is taken");
    let written: toml::Table = config.to_toml().expect("it can be written").parse().expect("TOML");
    let keys: toml::Table = fs::read_to_string(&file).expect("read").parse().expect("TOML");
    for (key, value) in &keys {
        assert!(written.contains_key(key), "{key} is read and forgotten");
        assert_eq!(written[key].type_str(), value.type_str(), "{key}");
    }
}

#[test]
fn a_field_that_is_missing_is_found() {
    let example = serde_json::json!({"a": 1, "list": [{"x": "y"}, {"z": 1}], "unknown": null});
    let found = |answer| missing_fields(&example, &answer, "");
    assert!(found(serde_json::json!({"a": 2, "list": [{"z": 5}, {"x": "", "new": 1}], "unknown": 1})).is_empty());
    assert_eq!(found(serde_json::json!({"a": "2", "list": [{"z": 5}], "unknown": 1})).len(), 2);
}
