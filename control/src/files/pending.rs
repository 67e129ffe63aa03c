//! Lets a command that writes several files resume after an interruption. The command first plans all its changes, and
//! stores the plan atomically in a file, which is called the record. If the command is interrupted after that point,
//! the next run finds the record and continues with the stored plan.

use std::path::{Path, PathBuf};

use cairn_runtime::durable_file::{self, Access};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::ControlError;

/// A file that a command will write.
#[derive(Serialize, Deserialize)]
pub(crate) struct NewFile {
    /// The path of the file. A relative path is resolved against the directory of the record.
    name: PathBuf,
    text: String,
    is_secret: bool,
}

impl NewFile {
    /// Returns a file that all users may read.
    pub(crate) fn public(name: impl Into<PathBuf>, text: impl Into<String>) -> Self {
        Self { name: name.into(), text: text.into(), is_secret: false }
    }

    /// Returns a file that only its owner may read.
    pub(crate) fn secret(name: impl Into<PathBuf>, text: impl Into<String>) -> Self {
        Self { name: name.into(), text: text.into(), is_secret: true }
    }
}

/// Fails if any of the files already exists or is listed twice. The error names all existing files.
pub(crate) fn check_new(directory: &Path, files: &[NewFile]) -> Result<(), ControlError> {
    let paths: Vec<PathBuf> = files.iter().map(|file| directory.join(&file.name)).collect();
    if let Some((_, twice)) = paths.iter().enumerate().find(|(index, path)| paths[..*index].contains(path)) {
        return Err(ControlError::unusable(twice, "two files would have this name: choose a different name"));
    }
    check_absent(paths)
}

/// Fails if any of the paths exists. The error names all existing paths.
pub(crate) fn check_absent(mut paths: Vec<PathBuf>) -> Result<(), ControlError> {
    paths.retain(|path| path.symlink_metadata().is_ok());
    if paths.is_empty() { Ok(()) } else { Err(ControlError::FilesExist { paths }) }
}

#[derive(Serialize, Deserialize)]
struct Content<T> {
    options: String,
    /// The files to write. The list is emptied once the files have been installed.
    files: Vec<NewFile>,
    plan: T,
}

/// A command that has begun and is not finished. `T` is the data that the command needs in addition to its files.
pub(crate) struct Pending<T> {
    directory: PathBuf,
    record: PathBuf,
    content: Content<T>,
}

impl<T: Serialize + DeserializeOwned> Pending<T> {
    /// Returns the interrupted command with this name, if there is one. Fails if that command was run with different
    /// options.
    pub(crate) fn find(directory: &Path, name: &str, options: &str) -> Result<Option<Self>, ControlError> {
        let record = record_path(directory, name);
        if !record.exists() {
            return Ok(None);
        }
        let content: Content<T> = serde_json::from_slice(&durable_file::read_settled(&record)?)
            .map_err(|error| ControlError::BadFile { path: record.clone(), reason: error.to_string() })?;
        if content.options != options {
            return Err(ControlError::OtherOptions { options: content.options, record });
        }
        Ok(Some(Self { directory: directory.to_owned(), record, content }))
    }

    /// Stores the record. A command calls this function before it changes anything else.
    pub(crate) fn begin(
        directory: &Path,
        name: &str,
        options: &str,
        files: Vec<NewFile>,
        plan: T,
    ) -> Result<Self, ControlError> {
        let content = Content { options: options.to_owned(), files, plan };
        let pending = Self { directory: directory.to_owned(), record: record_path(directory, name), content };
        durable_file::create_directory(directory)?;
        pending.store().map(|()| pending)
    }

    pub(crate) fn plan(&self) -> &T {
        &self.content.plan
    }

    /// Returns whether [`Self::mark_installed`] was called, by this process or an earlier one.
    pub(crate) fn is_installed(&self) -> bool {
        self.content.files.is_empty()
    }

    /// Writes the files in the order in which they are listed. Missing subdirectories are created with access for the
    /// owner only.
    pub(crate) fn write_files(&self) -> Result<(), ControlError> {
        for file in &self.content.files {
            let path = self.directory.join(&file.name);
            if let Some(parent) = path.parent().filter(|parent| !parent.exists()) {
                durable_file::create_private_directory(parent)?;
            }
            let access = if file.is_secret { Access::Owner } else { Access::Everybody };
            durable_file::write_with(&path, file.text.as_bytes(), access)?;
        }
        Ok(())
    }

    /// Removes the list of files from the record. A resumed run then does not write the files again, so later edits to
    /// them are preserved.
    pub(crate) fn mark_installed(&mut self) -> Result<(), ControlError> {
        self.content.files.clear();
        self.store()
    }

    /// Removes the record if the command succeeded. If the command failed, extends its error with instructions on how
    /// to resume.
    pub(crate) fn finish(self, outcome: Result<(), ControlError>) -> Result<(), ControlError> {
        match outcome {
            Ok(()) => Ok(durable_file::remove(&self.record)?),
            Err(cause) => Err(ControlError::Unfinished { cause: Box::new(cause), record: self.record }),
        }
    }

    fn store(&self) -> Result<(), ControlError> {
        let bytes = serde_json::to_vec(&self.content)
            .map_err(|error| ControlError::unusable(&self.record, error.to_string()))?;
        Ok(durable_file::write_with(&self.record, &bytes, Access::Owner)?)
    }
}

/// Runs a command that only writes files. `decide` is not called when an interrupted command is resumed.
pub(crate) fn write_all(
    directory: &Path,
    name: &str,
    options: &str,
    decide: impl FnOnce() -> Result<Vec<NewFile>, ControlError>,
) -> Result<(), ControlError> {
    let pending = match Pending::find(directory, name, options)? {
        Some(pending) => pending,
        None => Pending::begin(directory, name, options, decide()?, ())?,
    };
    let outcome = pending.write_files();
    pending.finish(outcome)
}

fn record_path(directory: &Path, name: &str) -> PathBuf {
    directory.join(format!("{name}.unfinished"))
}
