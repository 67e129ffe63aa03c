//! The house rules as a test: what every file must have, who may depend on whom, and calls that are
//! banned, each with its replacement. A rule that is wrong is changed here, with a reason; an
//! exception is one line in an allow-list, with a reason. Clippy checks the calls that are banned everywhere,
//! even in tests (`clippy.toml`, and the lints in `Cargo.toml`).

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::checks::{SourceFile, circles, circles_of_siblings, scattered_types};

/// Folders of the workspace that hold Rust code.
const CRATES: &[&str] = &[
    "common",
    "client",
    "metadata-server",
    "chunk-server",
    "fuse-client",
    "control",
    "s3-gateway",
    "csi-driver",
    "cluster-tests",
    "cairn",
];
/// Most production lines of a file.
const MAX_LINES: usize = 800;
/// Half of the files are no longer than this, in production lines.
const MAX_MEDIAN_LINES: usize = 150;

/// A word that must not occur in production code outside of where it belongs.
struct Ban {
    /// What is looked for in the code (comments and strings do not count).
    word: &'static str,
    /// Where it is banned: prefixes of paths.
    within: &'static [&'static str],
    /// Where it is allowed all the same: prefixes of paths.
    except: &'static [&'static str],
    /// What to do instead.
    instead: &'static str,
}

/// Rooms that must give the same result everywhere and always.
const PURE: &[&str] = &[
    "metadata-server/src/lease/",
    "metadata-server/src/lock_queue/",
    "metadata-server/namespace/src/",
    "metadata-server/src/placement/",
    "metadata-server/src/write_reserve/",
    "chunk-server/src/block_gc/",
    "client/src/lease/",
];
const EVERYWHERE: &[&str] = &[""];
const SERVERS_AND_MOUNT: &[&str] = &[
    "common/",
    "client/",
    "metadata-server/",
    "chunk-server/src/",
    "fuse-client/src/",
    "control/src/",
    "s3-gateway/src/",
    "csi-driver/src/",
];
/// The outermost layer of each program, where an error is only shown.
const OUTERMOST_LAYER: &[&str] = &[
    "metadata-server/src/program.rs",
    "chunk-server/src/program.rs",
    "fuse-client/src/program.rs",
    "s3-gateway/src/program.rs",
    "control/src/",
];
/// Test code throughout: it may do what programs may not.
const TESTS: &str = "cluster-tests/";

const ONE_PROTOCOL: &str = "nothing: a peer of another protocol is refused, and no caller falls back";
const ONE_FORMAT: &str = "nothing: the metadata is migrated to the newest format before it is served";
const METADATA_LAYERS: &str = "service → leader → raft → namespace → storage";
const MOUNT_LAYERS: &str = "adapter → filesystem → open files and leases → blocks → backend";

const BANS: &[Ban] = &[
    // Pure rooms: apply must give the same on every server, today and in a replay.
    pure("tokio::", "nothing asynchronous: the caller waits, a pure room computes"),
    pure("SystemTime", "the time that the command carries"),
    pure("Instant", "the time that the command carries"),
    pure("rand::", "ids and choices that the command carries"),
    pure("HashMap", "BTreeMap: its order is the same on every server"),
    pure("HashSet", "BTreeSet: its order is the same on every server"),
    pure("std::fs", "the storage traits"),
    pure("std::thread", "nothing concurrent"),
    // One room a library.
    Ban {
        word: "fuser",
        within: EVERYWHERE,
        except: &[
            "fuse-client/src/fuse_adapter",
            "cluster-tests/src/power_loss/",
            "cluster-tests/examples/upper_bound/",
        ],
        instead: "the core's own types; fuser is known to fuse-client/src/fuse_adapter only",
    },
    Ban {
        word: "bincode",
        within: EVERYWHERE,
        except: &["common/proto/src/codec.rs"],
        instead: "cairn_proto::codec, the one bounded decoder",
    },
    Ban {
        word: "rocksdb::",
        within: EVERYWHERE,
        except: &["metadata-server/raft/src/", "chunk-server/src/block_store/", TESTS],
        instead: "the storage traits (metadata) or the block store (chunk server)",
    },
    Ban {
        word: "openraft",
        within: EVERYWHERE,
        except: &["metadata-server/raft/src/"],
        instead: "what metadata-server/raft/src offers",
    },
    Ban {
        word: "quinn",
        within: EVERYWHERE,
        except: &["common/net/src/transport/"],
        instead: "cairn_net::transport::Transport",
    },
    Ban {
        word: "tonic",
        within: EVERYWHERE,
        except: &["csi-driver/src/", TESTS],
        instead: "cairn_net::transport::Transport; only Kubernetes is served with gRPC",
    },
    Ban {
        word: "anyhow",
        within: SERVERS_AND_MOUNT,
        except: OUTERMOST_LAYER,
        instead: "a thiserror enum of the boundary",
    },
    // One protocol and one format.
    Ban { word: "TooOld", within: EVERYWHERE, except: &[], instead: ONE_PROTOCOL },
    Ban { word: "mod compat", within: EVERYWHERE, except: &[], instead: ONE_PROTOCOL },
    Ban { word: "Feature::", within: EVERYWHERE, except: &["metadata-server/namespace/src/"], instead: ONE_FORMAT },
    Ban {
        word: "Filesystem",
        within: &["client/transfer/", "s3-gateway/src/", "csi-driver/src/", "control/src/"],
        except: &[],
        instead: "cairn_client::api::Client",
    },
    // One-way directions inside a crate.
    Ban {
        word: "crate::service",
        within: &["metadata-server/src/"],
        except: &["metadata-server/src/service/", "metadata-server/src/program.rs"],
        instead: METADATA_LAYERS,
    },
    Ban {
        word: "crate::leader",
        within: &["metadata-server/src/"],
        except: &["metadata-server/src/service/", "metadata-server/src/leader/"],
        instead: METADATA_LAYERS,
    },
    Ban { word: "crate::raft", within: &["metadata-server/src/placement/"], except: &[], instead: METADATA_LAYERS },
    Ban { word: "crate::", within: &["metadata-server/namespace/src/storage/"], except: &[], instead: METADATA_LAYERS },
    Ban {
        word: "crate::service",
        within: &["chunk-server/src/block_store/"],
        except: &[],
        instead: "service → block store → disk",
    },
    Ban {
        word: "crate::fuse_adapter",
        within: &["fuse-client/src/"],
        except: &["fuse-client/src/fuse_adapter", "fuse-client/src/program.rs", "fuse-client/src/lib.rs"],
        instead: MOUNT_LAYERS,
    },
    Ban {
        word: "crate::filesystem",
        within: &["client/src/"],
        except: &[
            "client/src/api",
            "client/src/filesystem",
            "client/src/lifecycle/request.rs",
            "client/src/lifecycle/serving.rs",
            "client/src/lifecycle/startup.rs",
        ],
        instead: MOUNT_LAYERS,
    },
    Ban { word: "crate::backend", within: &["client/src/cluster/"], except: &[], instead: MOUNT_LAYERS },
    Ban {
        word: "crate::open_files",
        within: &["client/src/blocks/", "client/src/lease/", "client/src/backend.rs"],
        except: &[],
        instead: MOUNT_LAYERS,
    },
    Ban { word: "crate::lease", within: &["client/src/blocks/"], except: &[], instead: MOUNT_LAYERS },
    Ban { word: "crate::blocks", within: &["client/src/backend.rs"], except: &[], instead: MOUNT_LAYERS },
    Ban {
        word: "serving.ready(",
        within: &["fuse-client/src/"],
        except: &[],
        instead: "FuseAdapter::run, whose Admission waits under the request's deadline and in its order",
    },
    // Durable files are made in one way.
    Ban {
        word: "fs::write(",
        within: SERVERS_AND_MOUNT,
        // The mount sets its read-ahead in /sys, which is no file to be kept.
        except: &["common/runtime/src/durable_file", "fuse-client/src/fuse_adapter/mounting/mount.rs"],
        instead: "cairn_runtime::durable_file (write, fsync, rename, fsync of the folder)",
    },
    Ban {
        word: "fs::rename(",
        within: SERVERS_AND_MOUNT,
        except: &["common/runtime/src/durable_file"],
        instead: "cairn_runtime::durable_file (a rename is durable only after fsync of the folder)",
    },
    Ban {
        word: "File::create(",
        within: SERVERS_AND_MOUNT,
        except: &["common/runtime/src/durable_file"],
        instead: "cairn_runtime::durable_file, or OpenOptions in the room that syncs the file and its folder itself",
    },
    Ban {
        word: "spawn_blocking(",
        within: SERVERS_AND_MOUNT,
        except: &["common/runtime/src/blocking.rs"],
        instead: "cairn_runtime::blocking::run, which a simulation runs on its only thread",
    },
    Ban {
        word: "tokio::spawn(",
        within: SERVERS_AND_MOUNT,
        // These box the future themselves.
        except: &["common/runtime/src/task.rs", "common/runtime/src/blocking.rs", "client/src/calls/detached_call.rs"],
        instead: "cairn_runtime::task::spawn, which generates less code",
    },
    Ban { word: "process::exit(", within: SERVERS_AND_MOUNT, except: OUTERMOST_LAYER, instead: "an error up to main" },
    Ban {
        word: "unbounded_channel(",
        within: SERVERS_AND_MOUNT,
        // Flush requests of the leader: one a file that is open for writing, handed out again every 2 s.
        except: &["client/src/lifecycle/startup.rs"],
        instead: "tokio::sync::mpsc::channel with a named limit: a queue without a bound hides overload",
    },
];

/// Words that have one meaning in `docs/glossary.md`, and the only paths in which a name may contain them.
const RESERVED_WORDS: &[(&str, &[&str])] = &[
    ("barrier", &["client/src/"]),
    (
        "fence",
        &["metadata-server/src/", "metadata-server/namespace/src/", "metadata-server/raft/src/command_counts.rs"],
    ),
];

const fn pure(word: &'static str, instead: &'static str) -> Ban {
    Ban { word, within: PURE, except: &["metadata-server/namespace/src/storage/"], instead }
}

pub(crate) fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the workspace").to_owned()
}

fn sources() -> Vec<SourceFile> {
    let files = SourceFile::read_all(&root(), CRATES).expect("sources are readable");
    assert!(files.len() > 30, "the sources were not found");
    files
}

fn fail_if_any(faults: &[String]) {
    assert!(faults.is_empty(), "{} house rules broken:\n{}", faults.len(), faults.join("\n"));
}

/// Whether the word stands in the code and is not just the tail of a longer name.
fn contains_word(code: &str, word: &str) -> bool {
    code.match_indices(word).any(|(at, _)| {
        let before = code[..at].chars().next_back();
        let joined = |c: char| c.is_alphanumeric() || c == '_';
        let after = code[at + word.len()..].chars().next();
        let open_end = word.ends_with(|c: char| !joined(c));
        !before.is_some_and(joined) && (open_end || !after.is_some_and(joined))
    })
}

fn bans_broken(file: &SourceFile) -> Vec<String> {
    let mut faults = Vec::new();
    for ban in BANS {
        let is_in = |prefixes: &[&str]| prefixes.iter().any(|prefix| file.path.starts_with(prefix));
        if !is_in(ban.within) || is_in(ban.except) {
            continue;
        }
        for (number, line) in file.production().filter(|(_, line)| contains_word(&line.code, ban.word)) {
            let text = line.text.trim();
            faults.push(format!(
                "{}:{number}: `{}` does not belong here; use instead: {}\n    {text}",
                file.path, ban.word, ban.instead
            ));
        }
    }
    faults
}

fn misused_words(file: &SourceFile) -> Vec<String> {
    let mut faults = Vec::new();
    for (word, _) in RESERVED_WORDS.iter().filter(|(_, homes)| !homes.iter().any(|home| file.path.starts_with(home))) {
        for (number, _) in file.production().filter(|(_, line)| line.code.to_lowercase().contains(word)) {
            faults.push(format!(
                "{}:{number}: `{word}` has one meaning in docs/glossary.md; choose another name",
                file.path
            ));
        }
    }
    faults
}

fn unexplained_unwraps(file: &SourceFile) -> Vec<String> {
    let mut faults = Vec::new();
    for (number, line) in file.production() {
        // `expect` with a sentence states its invariant; `unwrap` needs a comment that does.
        let expects = line.code.contains(".expect(\"")
            && line
                .text
                .split(".expect(\"")
                .nth(1)
                .and_then(|rest| rest.split('"').next())
                .is_some_and(|s| s.len() < 8);
        let unwraps = line.code.contains(".unwrap()") || line.code.contains(".unwrap_err()");
        if expects || (unwraps && !file.is_commented(number)) {
            faults.push(format!(
                "{}:{number}: unwrap without an invariant; use instead: an error, or `.expect(\"why it cannot fail\")`\n    {}",
                file.path,
                line.text.trim()
            ));
        }
    }
    faults
}

#[test]
fn every_file_opens_with_what_it_is_for() {
    let silent = |file: &&SourceFile| !file.lines.first().is_some_and(|line| line.text.starts_with("//! "));
    let faults: Vec<String> =
        sources().iter().filter(silent).map(|file| format!("{}:1: opens without `//!`", file.path)).collect();
    fail_if_any(&faults);
}

#[test]
fn files_are_short() {
    let files = sources();
    let mut lengths: Vec<usize> = Vec::new();
    let mut faults = Vec::new();
    for file in &files {
        // A test program is measured whole: it is what people read, too.
        let all_test = file.lines.iter().all(|line| line.is_test);
        let length = if all_test { file.lines.len() } else { file.production().count() };
        lengths.push(length);
        if length > MAX_LINES {
            faults.push(format!("{}: {length} lines, at most {MAX_LINES}; take a type out of it", file.path));
        }
    }
    lengths.sort_unstable();
    let median = lengths[lengths.len() / 2];
    if median > MAX_MEDIAN_LINES {
        faults.push(format!("the median file has {median} lines, at most {MAX_MEDIAN_LINES}"));
    }
    fail_if_any(&faults);
}

/// Each crate's directory, and the other Cairn crates that it may depend on. `cluster-tests` and `cairn` may use all.
const DEPENDENCIES: &[(&str, &[&str])] = &[
    ("common/commit-id", &[]),
    ("common/proto", &[]),
    ("common/testing", &[]),
    ("common/admin", &["proto"]),
    ("common/runtime", &["proto", "commit-id"]),
    ("common/net", &["proto", "runtime"]),
    ("client", &["proto", "runtime", "net"]),
    ("client/transfer", &["proto", "runtime", "client"]),
    ("metadata-server/namespace", &["proto", "runtime"]),
    ("metadata-server/raft", &["proto", "runtime", "net", "admin", "meta-namespace"]),
    ("metadata-server", &["proto", "runtime", "net", "admin", "meta-namespace", "meta-raft"]),
    ("chunk-server", &["proto", "runtime", "net"]),
    ("fuse-client", &["proto", "runtime", "net", "client"]),
    ("s3-gateway", &["proto", "runtime", "net", "client"]),
    ("csi-driver", &["proto", "runtime", "net", "client", "transfer"]),
    ("control", &["proto", "runtime", "net", "admin", "client", "transfer"]),
];

#[test]
fn crates_have_only_the_allowed_dependencies() {
    let mut faults = Vec::new();
    for entry in std::fs::read_dir(root().join("common")).expect("a directory") {
        let directory = format!("common/{}", entry.expect("an entry").file_name().to_string_lossy());
        if !DEPENDENCIES.iter().any(|(listed, _)| *listed == directory) {
            faults.push(format!("{directory} is missing from the table of dependencies"));
        }
    }
    for (directory, allowed) in DEPENDENCIES {
        let path = format!("{directory}/Cargo.toml");
        let manifest: toml::Table =
            std::fs::read_to_string(root().join(&path)).expect("manifest").parse().expect("manifest is TOML");
        for section in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let Some(toml::Value::Table(dependencies)) = manifest.get(section) else { continue };
            for name in dependencies.keys().filter_map(|name| name.strip_prefix("cairn-")) {
                // A crate depends on itself in order to switch on its test support.
                let is_itself = manifest["package"]["name"].as_str() == Some(&format!("cairn-{name}"));
                if !allowed.contains(&name) && !is_itself && (section, name) != ("dev-dependencies", "testing") {
                    faults.push(format!("{path}: [{section}] cairn-{name} is not allowed, only {allowed:?}"));
                }
            }
        }
    }
    fail_if_any(&faults);
}

#[test]
fn no_type_of_the_client_is_spread_over_many_files() {
    let files = sources();
    fail_if_any(&scattered_types(files.iter().filter(|file| file.path.starts_with("client/")), 3));
}

#[test]
fn libraries_and_calls_stay_in_their_rooms() {
    let files = sources();
    fail_if_any(&files.iter().flat_map(bans_broken).collect::<Vec<_>>());
}

#[test]
fn reserved_words_keep_their_meaning() {
    let files = sources();
    let production = files.iter().filter(|file| !file.path.starts_with(TESTS));
    fail_if_any(&production.flat_map(misused_words).collect::<Vec<_>>());
}

#[test]
fn no_files_import_each_other() {
    fail_if_any(&circles(&sources()));
    fail_if_any(&circles_of_siblings(&SourceFile::read_all(&root(), &["control"]).expect("sources are readable")));
}

#[test]
fn unwraps_state_their_invariant() {
    let files = sources();
    let production = files.iter().filter(|file| !file.path.starts_with(TESTS));
    fail_if_any(&production.flat_map(unexplained_unwraps).collect::<Vec<_>>());
}

#[test]
fn no_test_is_switched_off() {
    let mut faults = Vec::new();
    for file in &sources() {
        for (index, line) in file.lines.iter().enumerate() {
            if line.code.trim_start().starts_with("#[ignore") {
                faults.push(format!("{}:{}: `#[ignore]`; make the test fit, or delete it", file.path, index + 1));
            }
        }
    }
    fail_if_any(&faults);
}

/// Metrics of the list that no program sets, or that nobody can read about.
fn untold_metrics(list: &SourceFile, files: &[SourceFile], page: &str) -> Vec<String> {
    let mut faults = Vec::new();
    for (number, line) in list.production() {
        let Some((constant, rest)) = line.text.trim().split_once(" = \"cairn_") else { continue };
        let name = format!("cairn_{}", rest.split('"').next().unwrap_or_default());
        let records = |file: &SourceFile| {
            let is_list = file.path == list.path;
            let mut lines = file.production().filter(|(at, _)| !is_list || *at != number);
            lines.any(|(_, line)| {
                let code = line.code.trim_start();
                contains_word(code, constant)
                    && ["counter!(", "gauge!(", "histogram!("].iter().any(|m| code.contains(m))
            })
        };
        if !files.iter().any(records) {
            faults.push(format!("{}:{number}: {name} is never recorded", list.path));
        }
        if !page.contains(&format!("`{name}`")) {
            faults.push(format!("{}:{number}: {name} is not in docs/metrics.md", list.path));
        }
    }
    faults
}

#[test]
fn every_metric_is_recorded_and_explained() {
    let files = sources();
    let list = files.iter().find(|file| file.path.ends_with("telemetry/metric_names.rs")).expect("the list");
    let page = std::fs::read_to_string(root().join("docs/metrics.md")).expect("the page");
    fail_if_any(&untold_metrics(list, &files, &page));
    assert_eq!(untold_metrics(list, &[], "").len(), 2 * cairn_runtime::telemetry::metric_names::all().count());
}

/// The rules can fail: each of these breaks one.
#[test]
fn the_rules_bite() {
    let broken: BTreeMap<&str, &str> = BTreeMap::from([
        ("metadata-server/namespace/src/x.rs", "//! X.\nuse std::collections::HashMap;\n"),
        ("metadata-server/src/placement/x.rs", "//! X.\nfn f() { let now = std::time::Instant::now(); }\n"),
        ("metadata-server/namespace/src/storage/x.rs", "//! X.\nuse crate::keys::Table;\n"),
        ("control/src/x.rs", "//! X.\nuse rocksdb::DB;\n"),
        ("s3-gateway/src/x.rs", "//! X.\nuse cairn_client::filesystem::Filesystem;\n"),
        ("client/src/x.rs", "//! X.\nfn f(e: E) -> bool { matches!(e, E::TooOld { .. }) }\n"),
        ("common/net/src/lib.rs", "//! X.\npub mod compat;\n"),
        ("metadata-server/src/x.rs", "//! X.\nfn f() -> bool { has(Feature::Trash) }\n"),
        ("fuse-client/src/x.rs", "//! X.\nuse fuser::FileAttr;\n"),
        ("chunk-server/src/x.rs", "//! X.\nfn f() { std::fs::write(\"a\", b\"b\"); }\n"),
        ("metadata-server/raft/src/x.rs", "//! X.\nfn f() { tokio::task::spawn_blocking(g); }\n"),
        ("common/net/src/x.rs", "//! X.\nfn f() -> anyhow::Result<()> { todo!() }\n"),
    ]);
    for (path, text) in broken {
        assert!(!bans_broken(&SourceFile::parse(path, text)).is_empty(), "{path} should be refused: {text}");
    }
    let names = "//! X.\nstruct ReadBarrier;\nfn is_fenced() {}\n";
    for (path, count) in [("metadata-server/raft/src/x.rs", 2), ("metadata-server/src/x.rs", 1), ("client/src/x.rs", 1)]
    {
        assert_eq!(misused_words(&SourceFile::parse(path, names)).len(), count, "{path}");
    }
    let unwrap = SourceFile::parse("common/net/src/x.rs", "//! X.\nfn f() { g().unwrap(); }\n");
    assert_eq!(unexplained_unwraps(&unwrap).len(), 1);
    let explained =
        SourceFile::parse("common/net/src/x.rs", "//! X.\n// Never empty: pushed above.\nfn f() { g().unwrap(); }\n");
    assert!(unexplained_unwraps(&explained).is_empty());
    let fine = "//! rocksdb::DB in a comment.\nfn f() { let s = \"todo!()\"; }\n#[cfg(test)]\nmod tests { use rocksdb::DB; }\n";
    assert!(bans_broken(&SourceFile::parse("control/src/x.rs", fine)).is_empty());
}
