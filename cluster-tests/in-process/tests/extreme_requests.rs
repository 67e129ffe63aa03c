//! No value that a program can pass to a call ends a mount, or a thread of it: every request of the kernel's with
//! the most extreme values in every field, in any order, on files that such requests have made. `CAIRN_SEED` repeats
//! a run.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::memory_cluster::{Kernel, one_mount};
use cairn_cluster_tests::harness::{Seed, size};
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

/// What a field of a request holds.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Field {
    /// A number of 64 bits: an offset, a length, a cookie, a time, an owner of locks.
    Long,
    /// One of 32 bits: a mode, flags, a user, whence.
    Word,
    /// A word that is 0 or 1, because the library rejects other values.
    Flag,
    /// Nanoseconds.
    Nanos,
    /// An open file or directory.
    Handle,
    /// An inode.
    Inode,
    /// Room for an answer: the kernel has that much.
    Room,
    /// A name, with its end.
    Name,
    /// How long the bytes are that end the request, and these bytes. Such a request ends with them.
    Length,
    Bytes,
}

use Field::{Bytes, Flag, Handle, Inode, Length, Long, Name, Nanos, Room, Word};

const READ: &[Field] = &[Handle, Long, Room, Word, Long, Word, Word];
const LOCK: &[Field] = &[Handle, Long, Long, Long, Word, Word, Word, Word];
const RELEASE: &[Field] = &[Handle, Word, Word, Long];

/// Every request of Linux's <linux/fuse.h> that is answered, with its fields.
const REQUESTS: &[(&str, u32, &[Field])] = &[
    ("LOOKUP", 1, &[Name]),
    ("GETATTR", 3, &[Word, Word, Handle]),
    (
        "SETATTR",
        4,
        &[Word, Word, Handle, Long, Long, Long, Long, Long, Nanos, Nanos, Nanos, Word, Word, Word, Word, Word],
    ),
    ("READLINK", 5, &[]),
    ("SYMLINK", 6, &[Name, Name]),
    ("MKNOD", 8, &[Word, Word, Word, Word, Name]),
    ("MKDIR", 9, &[Word, Word, Name]),
    ("UNLINK", 10, &[Name]),
    ("RMDIR", 11, &[Name]),
    ("RENAME", 12, &[Inode, Name, Name]),
    ("LINK", 13, &[Inode, Name]),
    ("OPEN", 14, &[Word, Word]),
    ("READ", 15, READ),
    ("WRITE", 16, &[Handle, Long, Length, Word, Long, Word, Word, Bytes]),
    ("STATFS", 17, &[]),
    ("RELEASE", 18, RELEASE),
    ("FSYNC", 20, &[Handle, Word, Word]),
    ("SETXATTR", 21, &[Length, Word, Flag, Word, Name, Bytes]),
    ("GETXATTR", 22, &[Word, Word, Name]),
    ("LISTXATTR", 23, &[Word, Word]),
    ("REMOVEXATTR", 24, &[Name]),
    ("FLUSH", 25, &[Handle, Word, Word, Long]),
    ("OPENDIR", 27, &[Word, Word]),
    ("READDIR", 28, READ),
    ("RELEASEDIR", 29, RELEASE),
    ("FSYNCDIR", 30, &[Handle, Word, Word]),
    ("GETLK", 31, LOCK),
    ("SETLK", 32, LOCK),
    ("SETLKW", 33, LOCK),
    ("ACCESS", 34, &[Word, Word]),
    ("CREATE", 35, &[Word, Word, Word, Word, Name]),
    ("BMAP", 37, &[Long, Word, Word]),
    ("IOCTL", 39, &[Handle, Word, Word, Long, Length, Word, Bytes]),
    ("POLL", 40, &[Handle, Long, Word, Word]),
    ("FALLOCATE", 43, &[Handle, Long, Long, Word, Word]),
    ("READDIRPLUS", 44, READ),
    ("RENAME2", 45, &[Inode, Word, Word, Name, Name]),
    ("LSEEK", 46, &[Handle, Long, Word, Word]),
    ("COPY_FILE_RANGE", 47, &[Handle, Long, Inode, Handle, Long, Long, Long]),
    ("SYNCFS", 50, &[Long]),
    ("TMPFILE", 51, &[Word, Word, Word, Word, Name]),
    ("STATX", 52, &[Word, Word, Handle, Word, Word]),
];

const INTERRUPT: u32 = 36;
const LAST: u64 = i64::MAX as u64;
const LONGS: &[u64] = &[
    0,
    1,
    2,
    4095,
    4096,
    4 << 20,
    u32::MAX as u64,
    1 << 32,
    LAST / 2,
    LAST - 4096,
    LAST - 1,
    LAST,
    LAST + 1,
    u64::MAX,
];
const WORDS: &[u32] = &[
    0,
    1,
    2,
    3,
    4,
    16,
    48,
    56,
    0o100644,
    0o40755,
    0o107777,
    0o2102,
    999_999_999,
    1 << 30,
    i32::MAX as u32,
    1 << 31,
    u32::MAX,
];
const NANOS: &[u32] = &[0, 0, 999_999_999, u32::MAX];
const ROOMS: &[u32] = &[0, 1, 4096, 65_536, 131_072];
const NAMES: &[&[u8]] = &[
    b"a",
    b"b",
    b"c",
    b"a",
    b"b",
    b"c",
    b"",
    b".",
    b"..",
    b"a/b",
    &[0xff; 255],
    &[b'x'; 256],
    b"user.a",
    b"system.posix_acl_access",
    b"security.capability",
];

/// Requests with what earlier ones have brought.
struct Requests {
    random: StdRng,
    handles: Vec<u64>,
}

impl Requests {
    fn inode(&mut self) -> u64 {
        if self.random.random_ratio(1, 16) {
            *LONGS.choose(&mut self.random).unwrap()
        } else {
            self.random.random_range(1..9)
        }
    }

    fn body(&mut self, fields: &[Field]) -> Vec<u8> {
        let random = &mut self.random;
        let bytes = vec![7; *[0, 1, 4096, 4097, 65_536].choose(random).unwrap()];
        let mut body = Vec::new();
        for field in fields {
            let random = &mut self.random;
            match field {
                Long => body.extend(LONGS.choose(random).unwrap().to_ne_bytes()),
                Word => body.extend(WORDS.choose(random).unwrap().to_ne_bytes()),
                Flag => body.extend(u32::from(random.random::<bool>()).to_ne_bytes()),
                Nanos => body.extend(NANOS.choose(random).unwrap().to_ne_bytes()),
                Room => body.extend(ROOMS.choose(random).unwrap().to_ne_bytes()),
                Length => body.extend((bytes.len() as u32).to_ne_bytes()),
                Bytes => body.extend(&bytes),
                Handle => {
                    let odd = random.random_ratio(1, 16);
                    let known = self.handles.choose(random).filter(|_| !odd);
                    body.extend(known.unwrap_or(LONGS.choose(random).unwrap()).to_ne_bytes());
                }
                Inode => body.extend(self.inode().to_ne_bytes()),
                Name => {
                    body.extend(*NAMES.choose(random).unwrap());
                    body.push(0);
                }
            }
        }
        body
    }
}

/// What a request has opened, by its answer: alone, or behind what is told of a new name.
fn opened(name: &str, answer: &[u8]) -> Option<u64> {
    let at = match name {
        "OPEN" | "OPENDIR" => 0,
        "CREATE" | "TMPFILE" => 128,
        _ => return None,
    };
    Some(u64::from_ne_bytes(answer.get(at..at + 8)?.try_into().expect("eight bytes")))
}

/// Where and why threads of this process have panicked, for as long as it lasts.
fn note_panics() -> Arc<Mutex<Vec<String>>> {
    let panics = Arc::<Mutex<Vec<String>>>::default();
    let noted = panics.clone();
    std::panic::set_hook(Box::new(move |info| {
        eprintln!("{info}");
        noted.lock().push(info.to_string());
    }));
    panics
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_request_is_answered_whatever_it_says() {
    if cairn_testing::passed_in_own_process() {
        return;
    }
    let panics = note_panics();
    let seed = Seed::new("extreme_requests");
    let (_cluster, filesystem) = one_mount().await;
    let kernel = Kernel::mount(filesystem.clone());
    let requests = size(20_000, 20_000, 1_000_000);
    let asking = tokio::task::spawn_blocking(move || {
        let mut made = Requests { random: seed.rng(0), handles: Vec::new() };
        let mut waiting = Vec::new();
        let mut done: BTreeMap<&str, u32> = BTreeMap::new();
        for _ in 0..requests {
            let (name, operation, fields) = REQUESTS.choose(&mut made.random).unwrap();
            let (inode, body) = (made.inode(), made.body(fields));
            let unique = kernel.send(*operation, inode, &body);
            if opened(name, &[0; 136]).is_some() {
                let (error, answer) = kernel.answer(unique).unwrap_or_else(|| panic!("{name} has no answer"));
                made.handles.extend(opened(name, &answer));
                *done.entry(name).or_default() += u32::from(error == 0);
            } else {
                waiting.push((*name, unique));
            }
            if *name == "SETLKW" {
                // Only an interrupt ends the wait for a lock that is never released.
                kernel.send(INTERRUPT, 0, &unique.to_ne_bytes());
            }
        }
        for (name, unique) in waiting {
            let (error, _) = kernel.answer(unique).unwrap_or_else(|| panic!("{name} has no answer"));
            *done.entry(name).or_default() += u32::from(error == 0);
        }
        (done, kernel.unmount())
    });
    let (done, ended) = asking.await.expect("all are answered");
    ended.expect("it ends as an unmount does");
    eprintln!("requests that succeeded: {done:?}");
    let kinds = done.values().filter(|done| **done > 0).count();
    assert!(kinds >= 25 || requests < 20_000, "hardly any request gets past the first look at its values: {done:?}");
    // Taken out first: the hook takes the lock when the assertion fails.
    let panics = std::mem::take(&mut *panics.lock());
    assert!(panics.is_empty(), "{panics:#?}");
    drop(filesystem);
}
