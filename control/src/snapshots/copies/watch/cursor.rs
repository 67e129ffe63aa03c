//! The cursor file, and the locks that keep two watchers or two consumers from using it at once.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use cairn_runtime::durable_file;
use cairn_transfer::watch::{Position, Store};
use serde::{Deserialize, Serialize};

use crate::error::{ControlError, FileContext};
use crate::output;

const VERSION: u32 = 1;

/// The JSON in a cursor file.
#[derive(Serialize, Deserialize)]
struct Contents {
    version: u32,
    holder: String,
    position: Position,
}

/// A cursor file that this process has locked.
pub(super) struct Cursor {
    pub(super) path: PathBuf,
    /// The certificate and the cluster to which the holds belong.
    holder: String,
    /// The cursor is replaced at each change, so another file carries the lock.
    _lock: File,
}

impl Cursor {
    /// Locks a cursor, which need not exist yet, and waits for the consumer that a killed watcher has left running.
    pub(super) fn lock(path: &Path, holder: String) -> Result<Self, ControlError> {
        let path = path.canonicalize().or_else(|_| std::path::absolute(path)).doing("find", path)?;
        let name = path.with_added_extension("lock");
        let lock = open(&name)?;
        match lock.try_lock() {
            Err(TryLockError::Error(error)) => return Err(error).doing("lock", &name),
            Ok(()) if lock.metadata().doing("read", &name)?.nlink() > 0 => {}
            _ => {
                return Err(ControlError::unusable(path, "another watcher uses it: stop that, or choose another file"));
            }
        }
        let cursor = Self { path, holder, _lock: lock };
        cursor.batch_file()?;
        cursor.remove_batch_file()?;
        Ok(cursor)
    }

    /// Returns the job of the session. The lock proves that an earlier session with this job has lost its process.
    pub(super) fn job(&self) -> (&'static str, String) {
        ("watch", self.path.display().to_string())
    }

    /// Returns the stored position, or `None` if the file does not exist.
    pub(super) fn load(&self) -> Result<Option<Position>, ControlError> {
        let bytes = match durable_file::read_settled(&self.path) {
            Err(error) if error.is_not_found() => return Ok(None),
            bytes => bytes?,
        };
        let reason = match serde_json::from_slice::<Contents>(&bytes).ok().filter(|found| found.version == VERSION) {
            Some(found) if found.holder == self.holder => return Ok(Some(found.position)),
            Some(found) => format!("it belongs to the client {}: select that with --client-config FILE", found.holder),
            None => "it is not a cursor that this release can read: name a file that does not exist yet".to_owned(),
        };
        Err(ControlError::unusable(&self.path, reason))
    }

    /// Returns a locked file for the consumer's input. The consumer inherits the lock, which thus outlasts the watcher.
    pub(super) fn batch_file(&self) -> Result<File, ControlError> {
        let name = self.path.with_added_extension("batch");
        let file = open(&name)?;
        if file.try_lock().is_err() {
            output::remark(format!(
                "Waiting for the program of an earlier watcher; to skip that, remove {} and start again",
                name.display()
            ));
            file.lock().doing("lock", &name)?;
        }
        Ok(file)
    }

    pub(super) fn remove_batch_file(&self) -> Result<(), ControlError> {
        Ok(durable_file::remove(&self.path.with_added_extension("batch"))?)
    }

    pub(super) fn remove(&self) -> Result<(), ControlError> {
        durable_file::remove(&self.path)?;
        Ok(durable_file::remove(&self.path.with_added_extension("lock"))?)
    }
}

impl Store for Cursor {
    fn save(&self, position: &Position) -> io::Result<()> {
        let contents = Contents { version: VERSION, holder: self.holder.clone(), position: position.clone() };
        durable_file::write(&self.path, &serde_json::to_vec(&contents)?).map_err(io::Error::other)
    }
}

fn open(path: &Path) -> Result<File, ControlError> {
    OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path).doing("create", path)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORED: &str = concat!(
        r#"{"version":1,"holder":"a","position":{"tag":"t","top":3,"owner":2,"done":{"id":7,"#,
        r#""uuid":268623417826931224520146539843127361537,"name":"n","created":{"seconds":5,"nanos":6}},"#,
        r#""pending":null}}"#
    );

    #[test]
    fn a_cursor_keeps_its_format_and_other_files_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let cursor = Cursor::lock(&directory.path().join("cursor"), "a".to_owned()).unwrap();
        assert_eq!(cursor.load().unwrap(), None);
        std::fs::write(&cursor.path, STORED).unwrap();
        cursor.save(&cursor.load().unwrap().unwrap()).unwrap();
        assert_eq!(std::fs::read_to_string(&cursor.path).unwrap(), STORED);
        for (text, reason) in [
            (String::new(), "not a cursor"),
            (STORED.replace(":1,", ":2,"), "not a cursor"),
            (STORED.replace("\"a\"", "\"b\""), "belongs to the client b"),
        ] {
            std::fs::write(&cursor.path, text).unwrap();
            assert!(cursor.load().unwrap_err().to_string().contains(reason), "{reason}");
        }
        cursor.remove().unwrap();
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    }
}
