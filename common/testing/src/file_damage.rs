//! Deletes, truncates and damages each file of a directory in turn.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// What happens to a file. A position is a percentage of its length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    /// The file or directory is deleted.
    Delete,
    /// The file ends at this position.
    Truncate(usize),
    /// The lowest bit of the byte at this position is flipped.
    Flip(usize),
    /// Up to 512 bytes from this position on become zeros.
    Zero(usize),
}

/// The contents of all files below a directory, by their relative paths. A directory has `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files(pub BTreeMap<PathBuf, Option<Vec<u8>>>);

impl Files {
    /// Reads a directory.
    pub fn read(root: &Path) -> io::Result<Self> {
        let (mut files, mut pending) = (BTreeMap::new(), vec![PathBuf::new()]);
        while let Some(directory) = pending.pop() {
            for entry in fs::read_dir(root.join(&directory))? {
                let entry = entry?;
                let (path, is_directory) = (directory.join(entry.file_name()), entry.file_type()?.is_dir());
                pending.extend(is_directory.then(|| path.clone()));
                files.insert(path, (!is_directory).then(|| fs::read(entry.path())).transpose()?);
            }
        }
        Ok(Self(files))
    }

    /// Replaces the contents of a directory with these files.
    pub fn write(&self, root: &Path) -> io::Result<()> {
        fs::remove_dir_all(root)?;
        fs::create_dir(root)?;
        self.0.iter().try_for_each(|(path, contents)| match contents {
            Some(bytes) => io::Write::write_all(&mut fs::File::create_new(root.join(path))?, bytes),
            None => fs::create_dir(root.join(path)),
        })
    }

    /// Returns each path with each harm that suits it. RocksDB never reads its files `LOG` and `OPTIONS`, so one harm
    /// is enough for them.
    pub fn cases(&self) -> Vec<(&Path, Harm)> {
        use Harm::{Delete, Flip, Truncate, Zero};
        let all = [Delete, Truncate(0), Truncate(50), Truncate(90), Flip(0), Flip(40), Flip(90), Zero(0), Zero(60)];
        let mut cases = Vec::new();
        for (path, contents) in &self.0 {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let is_unread = name.starts_with("LOG") || name.starts_with("OPTIONS");
            let count = if is_unread || contents.as_ref().is_none_or(Vec::is_empty) { 1 } else { all.len() };
            cases.extend(all[..count].iter().map(|harm| (path.as_path(), *harm)));
        }
        cases
    }

    /// Returns the files after one harm.
    #[must_use]
    pub fn after(&self, path: &Path, harm: Harm) -> Self {
        let mut files = self.0.clone();
        match (harm, files.get_mut(path).and_then(Option::as_mut)) {
            (Harm::Truncate(percent), Some(bytes)) => bytes.truncate(bytes.len() * percent / 100),
            (Harm::Flip(percent), Some(bytes)) => {
                let at = bytes.len() * percent / 100;
                bytes[at] ^= 1;
            }
            (Harm::Zero(percent), Some(bytes)) => {
                let at = bytes.len() * percent / 100;
                bytes.iter_mut().skip(at).take(512).for_each(|byte| *byte = 0);
            }
            _ => files.retain(|other, _| !other.starts_with(path)),
        }
        Self(files)
    }
}
