//! Lists a directory tree as text, with one line per path that covers everything a file system stores about it. The
//! listing of data written by one release is compared with what later releases read. Only atime is left out, because
//! reading changes it.

use std::fmt::Write as _;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, SeekFrom, StatxFlags, lgetxattr, llistxattr, seek, statx};
use rustix::io::Errno;

/// Files are read in pieces of this size. A piece of zeros is treated as a hole.
const PIECE: usize = 64 << 10;
/// Linux's size limit for a list of extended attribute names, and for one value.
const ATTRIBUTE_BYTES: usize = 64 << 10;

/// Returns one line for `root` and one for each path below it, sorted by name:
///
/// `path mode inode links owner:group bytes blocks mtime ctime btime content attributes…`
///
/// `content` is a hash of a file's bytes (wherever its holes are), a link's target, or a device's number.
pub fn lines(root: &Path) -> io::Result<Vec<String>> {
    let mut lines = Vec::new();
    let mut paths = vec![PathBuf::new()];
    while let Some(path) = paths.pop() {
        let full = if path.as_os_str().is_empty() { root.to_owned() } else { root.join(&path) };
        let metadata = fs::symlink_metadata(&full)?;
        lines.push(line(&path, &full, &metadata)?);
        if metadata.is_dir() {
            let mut names = fs::read_dir(&full)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
            names.sort();
            paths.extend(names.into_iter().rev().map(|name| path.join(name)));
        }
    }
    Ok(lines)
}

/// Returns the lines that occur in only one of the listings, except for paths for which `ignored` is true.
pub fn differences(expected: &[String], found: &[String], ignored: impl Fn(&str) -> bool) -> Vec<String> {
    let only_in = |these: &[String], others: &[String], sign: &str| -> Vec<String> {
        let others: std::collections::HashSet<&String> = others.iter().collect();
        let path = |line: &str| line.split(' ').next().unwrap_or_default().to_owned();
        let missing = these.iter().filter(|line| !others.contains(*line) && !ignored(&path(line)));
        missing.map(|line| format!("{sign} {line}")).collect()
    };
    let mut all = only_in(expected, found, "-");
    all.extend(only_in(found, expected, "+"));
    all.sort_by(|a, b| a[2..].cmp(&b[2..]));
    all
}

/// Fills the buffer from a file, and returns the number of bytes read. Beyond the end of the file, the buffer stays as it is.
pub fn read_fully(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
    let mut done = 0;
    while done < buffer.len() {
        match file.read_at(&mut buffer[done..], offset + done as u64)? {
            0 => break,
            count => done += count,
        }
    }
    Ok(done)
}

fn line(path: &Path, full: &Path, metadata: &Metadata) -> io::Result<String> {
    let kind = metadata.file_type();
    let content = if kind.is_file() {
        hash(full)?
    } else if kind.is_symlink() {
        escaped(fs::read_link(full)?.as_os_str().as_bytes())
    } else {
        metadata.rdev().to_string()
    };
    let born = statx(CWD, full, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BTIME)?.stx_btime;
    let mut line = format!(
        "/{} {:o} {} {} {}:{} {} {} {}.{:09} {}.{:09} {}.{:09} {content}",
        escaped(path.as_os_str().as_bytes()),
        metadata.mode(),
        metadata.ino(),
        metadata.nlink(),
        metadata.uid(),
        metadata.gid(),
        metadata.len(),
        metadata.blocks(),
        metadata.mtime(),
        metadata.mtime_nsec(),
        metadata.ctime(),
        metadata.ctime_nsec(),
        born.tv_sec,
        born.tv_nsec,
    );
    for (name, value) in attributes(full)? {
        // Writing into a String does not fail.
        let _ = write!(line, " {}={}", escaped(&name), escaped(&value));
    }
    Ok(line)
}

/// Hashes a file's data and offsets, skipping zeros, so that a sparse file and its dense copy have the same hash.
fn hash(path: &Path) -> io::Result<String> {
    let file = File::open(path)?;
    let (mut hasher, mut piece, mut at) = (blake3::Hasher::new(), vec![0; PIECE], 0);
    loop {
        at = match seek(&file, SeekFrom::Data(at)) {
            // Pieces are aligned to their size, regardless of where the data begins.
            Ok(data) => data / PIECE as u64 * PIECE as u64,
            Err(Errno::NXIO) => break,
            Err(error) => return Err(error.into()),
        };
        let filled = read_fully(&file, at, &mut piece)?;
        let bytes = &piece[..filled];
        if let Some(last) = bytes.iter().rposition(|byte| *byte != 0) {
            hasher.update(&at.to_le_bytes()).update(&bytes[..=last]);
        }
        at += PIECE as u64;
    }
    Ok(hasher.finalize().to_hex()[..32].to_owned())
}

fn attributes(path: &Path) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
    let mut names = vec![0; ATTRIBUTE_BYTES];
    let length = llistxattr(path, &mut names)?;
    let mut found = Vec::new();
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let mut value = vec![0; ATTRIBUTE_BYTES];
        let length = lgetxattr(path, name, &mut value)?;
        found.push((name.to_owned(), value[..length].to_owned()));
    }
    found.sort();
    Ok(found)
}

/// Escapes arbitrary bytes as one word without spaces.
fn escaped(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string().replace(' ', "\\x20")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn holes_do_not_count_and_every_byte_does() {
        let folder = tempfile::tempdir().expect("folder");
        let (a, b) = (folder.path().join("a"), folder.path().join("b"));
        let mut bytes = vec![0_u8; 300_000];
        bytes[200_001] = 7;
        fs::write(&a, &bytes).expect("write");
        let file = File::create(&b).expect("create");
        file.set_len(300_000).expect("a hole");
        file.write_all_at(&[7], 200_001).expect("write");
        assert_eq!(hash(&a).expect("hash"), hash(&b).expect("hash"));
        file.write_all_at(&[7], 200_002).expect("write");
        assert_ne!(hash(&a).expect("hash"), hash(&b).expect("hash"));
    }

    #[test]
    fn what_differs_is_told_by_its_path() {
        let folder = tempfile::tempdir().expect("folder");
        fs::write(folder.path().join("with blank"), "x").expect("write");
        symlink("target", folder.path().join("link")).expect("symlink");
        let before = lines(folder.path()).expect("listing");
        assert_eq!(before.len(), 3);
        fs::write(folder.path().join("with blank"), "y").expect("write");
        let found = differences(&before, &lines(folder.path()).expect("listing"), |_| false);
        assert!(found.len() == 2 && found.iter().all(|line| line[2..].starts_with("/with\\x20blank ")), "{found:?}");
        let ignored = |path: &str| path == "/with\\x20blank";
        assert!(differences(&before, &lines(folder.path()).expect("listing"), ignored).is_empty());
    }
}
