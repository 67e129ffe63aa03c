//! Tells lost or damaged files from other failures, such as a lack of permission. Only damage is a reason to replace a
//! server. Such errors have the kind `InvalidData`.

use std::io;
use std::path::{Path, PathBuf};

use rocksdb::{ColumnFamilyDescriptor, DB, DEFAULT_COLUMN_FAMILY_NAME, ErrorKind, Options};

/// The most table files that an error lists.
const NAMED_TABLES: usize = 8;

/// Returns an error that reports damage.
pub(crate) fn damage(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

pub(crate) fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}

/// Reports damage unless the file exists.
pub(crate) fn require(file: &Path) -> io::Result<()> {
    if file.try_exists()? { Ok(()) } else { Err(damage(format!("{} is missing", file.display()))) }
}

/// Adds a path to an error, and keeps its kind.
pub(crate) fn within(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Classifies an error of RocksDB, which reports some failures of the system as corruption.
pub(crate) fn of_database(error: rocksdb::Error) -> io::Error {
    let text = error.to_string();
    let is_refused = ["Too many open files", "Permission denied", "Cannot allocate memory"];
    let has_failed = is_refused.iter().any(|refusal| text.contains(refusal))
        || (error.kind() == ErrorKind::IOError && !text.contains("No such file or directory"));
    if has_failed { io::Error::other(text) } else { damage(text) }
}

/// Opens a database without changing any file. An ordinary open deletes all files that a damaged manifest omits.
pub(crate) fn open_read_only(options: &Options, directory: &Path) -> io::Result<DB> {
    let family = ColumnFamilyDescriptor::new(DEFAULT_COLUMN_FAMILY_NAME, options.clone());
    DB::open_cf_descriptors_read_only(options, directory, [family], false).map_err(of_database)
}

/// Adds the files that describe a database to an error, because RocksDB does not always name the damaged file.
pub(crate) fn in_database(directory: &Path, error: &io::Error) -> io::Error {
    let mut text = format!("the database with {} and its CURRENT: {error}", manifest(directory).display());
    if text.contains("Corruption") && !text.contains(".sst") {
        let names = std::fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.file_name());
        let tables = names.filter_map(|name| name.into_string().ok()).filter(|name| name.ends_with(".sst"));
        let tables = Vec::from_iter(tables.take(NAMED_TABLES));
        if !tables.is_empty() {
            text += &format!(" The damage may also be in a table file, such as {}", tables.join(", "));
        }
    }
    io::Error::new(error.kind(), text)
}

/// Returns the path of the manifest of a database, for a message.
pub(crate) fn manifest(directory: &Path) -> PathBuf {
    let text = std::fs::read_to_string(directory.join("CURRENT")).unwrap_or_default();
    let name = text.strip_suffix('\n').filter(|name| name.bytes().all(|byte| byte.is_ascii_graphic()));
    directory.join(name.unwrap_or("MANIFEST-*"))
}
