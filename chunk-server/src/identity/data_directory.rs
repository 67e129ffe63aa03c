//! Opens the data directory (`DataDirectory`): locks it, formats it if it is empty, and finds the disks that belong to it.

use std::path::{Path, PathBuf};

use cairn_proto::ids::{ClusterId, DiskUuid, Incarnation};
use cairn_runtime::durable_file;
use cairn_runtime::locked_storage::{self, Locked};

use super::DirectoryError;
use super::disk_directory::{DiskDirectory, DiskIdentity, holds_segments, identity_of};
use super::identity_file::{DiskLine, IdentityFile};
use super::lock::DirectoryLock;

const IDENTITY_FILE: &str = "identity.toml";

/// A data directory that this process has locked.
#[derive(Debug)]
pub struct DataDirectory {
    incarnation: Incarnation,
    disks: Vec<KnownDisk>,
    _lock: DirectoryLock,
}

/// A disk that belongs to this server.
#[derive(Debug)]
pub struct KnownDisk {
    /// The UUID that the disk was given when it was formatted.
    pub uuid: DiskUuid,
    /// The size of the disk when it was formatted, in bytes.
    pub capacity_bytes: u64,
    /// The directory in the configuration.
    pub path: PathBuf,
    /// Whether the disk is present.
    pub state: DiskState,
}

/// Whether a disk is present.
#[derive(Debug)]
pub enum DiskState {
    /// The disk is present, and this process has locked it.
    Present(DiskDirectory),
    /// The disk is missing or unusable, for the given reason.
    Failed(String),
}

/// An empty directory, which may be the mount point of a missing volume.
#[derive(Debug, PartialEq, Eq)]
pub struct Unformatted {
    /// The data directory or a disk directory.
    pub path: PathBuf,
    /// For a disk directory, the server's incarnation and all disks that the server knows.
    pub known: Option<(Incarnation, Vec<DiskUuid>)>,
}

impl DataDirectory {
    /// Fails if a directory is on encrypted storage that is still locked. [`Self::open`] would wrongly treat such a
    /// directory as empty. If a previously formatted disk is not mounted, the check still succeeds. That disk may have
    /// failed permanently, and the other disks must still serve requests. Such a disk is never formatted again.
    pub fn check_unlocked(data: &Path, disks: &[PathBuf]) -> Result<(), Locked> {
        locked_storage::check(data)?;
        // If the file cannot be read, `open` will report the error.
        let Ok(identity) = IdentityFile::read(&data.join(IDENTITY_FILE)) else { return Ok(()) };
        let formatted = identity.map(|identity| identity.disks).unwrap_or_default();
        disks.iter().try_for_each(|disk| match formatted.iter().any(|line| line.path == *disk) {
            true => locked_storage::check_key(disk),
            false => locked_storage::check(disk),
        })
    }

    /// Returns the first directory that [`Self::open`] would format, and changes nothing. Fails if the data directory
    /// is empty although a disk contains blocks.
    pub fn unformatted(data: &Path, disks: &[PathBuf]) -> Result<Option<Unformatted>, DirectoryError> {
        let Some(identity) = IdentityFile::read(&data.join(IDENTITY_FILE))? else {
            Self::check_no_blocks(data, disks)?;
            return Ok(Some(Unformatted { path: data.to_path_buf(), known: None }));
        };
        let (mut known, mut empty) = (Vec::from_iter(identity.disks.iter().map(|line| line.uuid)), None);
        for path in disks.iter().filter(|path| identity.disks.iter().all(|line| line.path != **path)) {
            match identity_of(path)? {
                Some(found) => known.push(found.uuid),
                None if empty.is_none() && !holds_segments(path)? => empty = Some(path.clone()),
                None => {}
            }
        }
        Ok(empty.map(|path| Unformatted { path, known: Some((identity.incarnation, known)) }))
    }

    /// Opens the data directory `data` and the disk directories `disks` for the server `name` of `cluster`. Formats the
    /// data directory if it is empty. Also formats every disk directory that is new in the configuration.
    pub fn open(data: &Path, disks: &[PathBuf], cluster: ClusterId, name: &str) -> Result<Self, DirectoryError> {
        durable_file::create_private_directory(data)?;
        let lock = DirectoryLock::take(data)?;
        let file = data.join(IDENTITY_FILE);
        let (mut identity, is_new) = match IdentityFile::read(&file)? {
            Some(identity) => (identity, false),
            None => (Self::fresh(data, disks, cluster, name)?, true),
        };
        if identity.cluster != cluster || identity.name != name {
            return Err(DirectoryError::Foreign {
                path: file,
                owner: format!("{} of cluster {}", identity.name, identity.cluster),
                expected: format!("{name} of cluster {cluster}"),
            });
        }
        let mut known = Vec::new();
        let mut changed = is_new;
        for path in disks {
            let line = identity.disks.iter().find(|line| line.path == *path).cloned();
            known.push(match (Self::disk(&mut identity, path, is_new, &mut changed), line) {
                // Mark this disk as failed, so that the other disks can still serve.
                (Err(error @ (DirectoryError::Io { .. } | DirectoryError::File(_))), Some(line)) => KnownDisk {
                    uuid: line.uuid,
                    capacity_bytes: line.capacity_bytes,
                    path: path.clone(),
                    state: DiskState::Failed(error.to_string()),
                },
                (disk, _) => disk?,
            });
        }
        // If a disk has moved, record its new path. This protects the new path: if the disk is later unmounted, the
        // server does not format the empty mount point.
        for (path, disk) in disks.iter().zip(&known) {
            let has_moved = |line: &DiskLine| line.uuid == disk.uuid && !disks.contains(&line.path);
            if let Some(index) = identity.disks.iter().position(has_moved) {
                // The identity file may still list a former disk at the same path. A lookup by path returns the first
                // match, so put the moved disk's entry first.
                let moved = DiskLine { path: path.clone(), ..identity.disks.remove(index) };
                identity.disks.insert(0, moved);
                changed = true;
            }
        }
        for line in identity.disks.iter().filter(|line| !known.iter().any(|disk| disk.uuid == line.uuid)) {
            // The disk stays in the identity file in case it is configured again.
            tracing::warn!(
                disk = %line.uuid,
                last_at = %line.path.display(),
                "a known disk is not in any configured directory; the cluster recreates its replicas on other disks"
            );
        }
        if changed {
            identity.write(&file)?;
        }
        Ok(Self { incarnation: identity.incarnation, disks: known, _lock: lock })
    }

    /// Returns the incarnation, which identifies the data directory since it was last formatted.
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Moves the list of configured disks, including missing disks, out of this value and returns it. The data
    /// directory stays locked.
    pub fn take_disks(&mut self) -> Vec<KnownDisk> {
        std::mem::take(&mut self.disks)
    }

    fn check_no_blocks(data: &Path, disks: &[PathBuf]) -> Result<(), DirectoryError> {
        for disk in disks {
            if holds_segments(disk)? {
                return Err(DirectoryError::Orphaned { disk: disk.clone(), data: data.to_path_buf() });
            }
        }
        Ok(())
    }

    fn fresh(data: &Path, disks: &[PathBuf], cluster: ClusterId, name: &str) -> Result<IdentityFile, DirectoryError> {
        Self::check_no_blocks(data, disks)?;
        let incarnation = Incarnation::random();
        tracing::info!(data = %data.display(), %incarnation, "formatting an empty data directory");
        Ok(IdentityFile { cluster, name: name.to_owned(), incarnation, disks: Vec::new() })
    }

    /// Finds or formats the disk in a configured directory. `is_new` means that the data directory is being formatted.
    /// In that case, a disk directory without blocks is formatted again, because it may be left over from an
    /// interrupted format. Otherwise, a disk of this server that the identity file lacks is added to it as it is: the
    /// data directory has gone back to an earlier state, or a crash has interrupted the addition of the disk.
    fn disk(
        identity: &mut IdentityFile,
        path: &Path,
        is_new: bool,
        changed: &mut bool,
    ) -> Result<KnownDisk, DirectoryError> {
        let found = if is_new { None } else { identity_of(path)? };
        if let Some(found) = found {
            let line = identity.disks.iter().find(|line| line.uuid == found.uuid);
            let is_own = found.incarnation == identity.incarnation;
            let is_unlisted = line.is_none() && identity.disks.iter().all(|line| line.path != path);
            if line.is_some() != is_own && !is_unlisted && holds_segments(path)? {
                let reason =
                    format!("it does not match {IDENTITY_FILE} in the data directory, so one of them is damaged");
                return Err(DirectoryError::Broken { path: path.join("disk.toml"), reason });
            }
            if let Some(line) = line {
                let state = DiskState::Present(DiskDirectory::open(path)?);
                return Ok(KnownDisk {
                    uuid: line.uuid,
                    capacity_bytes: line.capacity_bytes,
                    path: path.to_owned(),
                    state,
                });
            }
            if !is_own {
                return Err(DirectoryError::Foreign {
                    path: path.join("disk.toml"),
                    owner: format!("the server with incarnation {}", found.incarnation),
                    expected: format!("{} with incarnation {}", identity.name, identity.incarnation),
                });
            }
        } else if let Some(line) = identity.disks.iter().find(|line| line.path == path) {
            // The disk is unmounted or was wiped. It is never reformatted automatically.
            let reason = format!(
                "{} used to contain disk {} but is not formatted now: mount the disk, or restore its disk.toml. If the \
                 disk is lost, configure a new directory for its replacement",
                path.display(),
                line.uuid
            );
            return Ok(KnownDisk {
                uuid: line.uuid,
                capacity_bytes: line.capacity_bytes,
                path: path.to_owned(),
                state: DiskState::Failed(reason),
            });
        } else if holds_segments(path)? {
            return Err(DirectoryError::Broken { path: path.join("disk.toml"), reason: "it is missing".to_owned() });
        }
        *changed = true;
        let uuid = found.map_or_else(DiskUuid::random, |found| found.uuid);
        let directory = if found.is_some() {
            tracing::info!(path = %path.display(), %uuid, "found a disk that the data directory did not list");
            DiskDirectory::open(path)?
        } else {
            let new = DiskIdentity { uuid, cluster: identity.cluster, incarnation: identity.incarnation };
            let directory = DiskDirectory::format(path, &new)?;
            tracing::info!(path = %path.display(), %uuid, "formatted a disk directory");
            directory
        };
        let stat = rustix::fs::statvfs(path).map_err(|error| DirectoryError::Io {
            action: "measure",
            path: path.to_path_buf(),
            error: error.into(),
        })?;
        let capacity_bytes = stat.f_blocks * stat.f_frsize;
        identity.disks.push(DiskLine { uuid, path: path.to_path_buf(), capacity_bytes });
        Ok(KnownDisk { uuid, capacity_bytes, path: path.to_owned(), state: DiskState::Present(directory) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Place {
        root: tempfile::TempDir,
        cluster: ClusterId,
    }

    impl Place {
        fn new() -> Self {
            Self { root: tempfile::tempdir().unwrap(), cluster: ClusterId::random() }
        }
        fn data(&self) -> PathBuf {
            self.root.path().join("data")
        }
        fn disk(&self, name: &str) -> PathBuf {
            self.root.path().join(name)
        }
        fn open(&self, disks: &[&str]) -> Result<DataDirectory, DirectoryError> {
            let disks: Vec<PathBuf> = disks.iter().map(|name| self.disk(name)).collect();
            DataDirectory::open(&self.data(), &disks, self.cluster, "chunk1")
        }
    }

    fn uuids(directory: &DataDirectory) -> Vec<DiskUuid> {
        directory.disks.iter().map(|disk| disk.uuid).collect()
    }

    #[test]
    fn the_empty_mount_point_of_a_moved_disk_is_not_formatted() {
        let place = Place::new();
        let disks = uuids(&place.open(&["a", "b"]).unwrap());
        std::fs::rename(place.disk("b"), place.disk("c")).unwrap();
        assert_eq!(uuids(&place.open(&["a", "c"]).unwrap()), disks);
        std::fs::rename(place.disk("c"), place.disk("unmounted")).unwrap();
        std::fs::create_dir(place.disk("c")).unwrap();
        let directory = place.open(&["a", "c"]).unwrap();
        assert_eq!(uuids(&directory), disks);
        assert!(matches!(directory.disks[1].state, DiskState::Failed(_)));
        assert_eq!(std::fs::read_dir(place.disk("c")).unwrap().count(), 0);
    }

    #[test]
    fn keeps_its_identity_and_takes_new_disks() {
        let place = Place::new();
        let first = place.open(&["a", "b"]).unwrap();
        let (incarnation, disks) = (first.incarnation(), uuids(&first));
        drop(first);
        let file = place.data().join(IDENTITY_FILE);
        let without_c = std::fs::read(&file).unwrap();
        let unformatted = |names: &[&str]| {
            let disks = Vec::from_iter(names.iter().map(|name| place.disk(name)));
            DataDirectory::unformatted(&place.data(), &disks).unwrap()
        };
        let asks = |name: &str, known: &[DiskUuid]| {
            Some(Unformatted { path: place.disk(name), known: Some((incarnation, known.to_vec())) })
        };
        assert_eq!(unformatted(&["a", "b"]), None);
        assert_eq!(unformatted(&["a", "c"]), asks("c", &disks));
        let second = place.open(&["b", "a", "c"]).unwrap();
        assert_eq!(second.incarnation(), incarnation);
        assert_eq!(uuids(&second)[..2], [disks[1], disks[0]], "a disk is known by its UUID, not by its place");
        let with_c = uuids(&second);
        drop(second);
        assert_eq!(uuids(&place.open(&["b", "a", "c"]).unwrap()), with_c);

        // The data directory goes back to before the disk was added.
        std::fs::write(place.disk("c").join("segments/0000000000000001.segment"), b"x").unwrap();
        std::fs::write(&file, without_c).unwrap();
        assert_eq!(unformatted(&["a", "b", "c"]), None);
        assert_eq!(unformatted(&["d", "c"]), asks("d", &[disks[0], disks[1], with_c[2]]));
        assert_eq!(uuids(&place.open(&["b", "a", "c"]).unwrap()), with_c);
    }

    #[test]
    fn two_processes_never_open_one_folder() {
        let place = Place::new();
        let _first = place.open(&["a"]).unwrap();
        assert!(matches!(place.open(&["a"]), Err(DirectoryError::Locked { .. })));
        let disks = [place.disk("a")];
        let other = DataDirectory::open(&place.root.path().join("data2"), &disks, place.cluster, "chunk2");
        assert!(matches!(other, Err(DirectoryError::Locked { .. })), "nor one disk: {other:?}");
    }

    #[test]
    fn a_vanished_disk_is_failed_and_not_made_anew() {
        let place = Place::new();
        let disks = uuids(&place.open(&["a", "b"]).unwrap());
        std::fs::remove_dir_all(place.disk("b")).unwrap();
        for attempt in 0..2 {
            let directory = place.open(&["a", "b"]).unwrap();
            assert_eq!(uuids(&directory), disks);
            assert!(
                matches!(&directory.disks[1].state, DiskState::Failed(reason) if reason.contains("mount")),
                "{attempt}"
            );
            assert!(matches!(directory.disks[0].state, DiskState::Present(_)));
            drop(directory);
            // An empty mount point must be treated like a missing directory.
            let _ = std::fs::create_dir(place.disk("b"));
        }
    }

    #[test]
    fn a_disk_that_cannot_be_read_does_not_keep_the_others_from_serving() {
        let place = Place::new();
        let disks = uuids(&place.open(&["a", "b"]).unwrap());
        let file = place.disk("b").join("disk.toml");
        let good = std::fs::read(&file).unwrap();
        std::fs::remove_file(&file).unwrap();
        // Make reading the file fail with an error other than "not found".
        std::fs::create_dir(&file).unwrap();
        let directory = place.open(&["a", "b"]).unwrap();
        assert_eq!(uuids(&directory), disks);
        assert!(matches!(directory.disks[0].state, DiskState::Present(_)));
        assert!(matches!(&directory.disks[1].state, DiskState::Failed(reason) if reason.contains("disk.toml")));
        drop(directory);
        std::fs::remove_dir(&file).unwrap();
        std::fs::write(&file, good).unwrap();
        assert!(place.open(&["a", "b"]).unwrap().disks.iter().all(|disk| matches!(disk.state, DiskState::Present(_))));
    }

    #[test]
    fn a_disk_that_left_the_configuration_is_gone_until_it_comes_back() {
        let place = Place::new();
        let disks = uuids(&place.open(&["a", "b"]).unwrap());
        assert_eq!(uuids(&place.open(&["a"]).unwrap()), disks[..1]);
        let replaced = uuids(&place.open(&["a", "c"]).unwrap());
        assert!(replaced[0] == disks[0] && replaced[1] != disks[1], "another disk");
        let back = place.open(&["a", "b", "c"]).unwrap();
        assert_eq!(uuids(&back), [disks[0], disks[1], replaced[1]]);
        assert!(back.disks.iter().all(|disk| matches!(disk.state, DiskState::Present(_))));
    }

    #[test]
    fn broken_foreign_and_lost_identities_are_refused() {
        let place = Place::new();
        drop(place.open(&["a"]).unwrap());
        let other = DataDirectory::open(&place.data(), &[place.disk("a")], ClusterId::random(), "chunk1");
        assert!(matches!(other, Err(DirectoryError::Foreign { .. })), "{other:?}");

        let file = place.data().join("identity.toml");
        let good = std::fs::read(&file).unwrap();
        std::fs::write(&file, &good[..good.len() / 2]).unwrap();
        let text = place.open(&["a"]).unwrap_err().to_string();
        assert!(text.contains("identity.toml is broken") && text.contains("backup"), "{text}");

        std::fs::write(place.disk("a").join("segments/0000000000000001.segment"), b"x").unwrap();
        std::fs::remove_file(&file).unwrap();
        let text = place.open(&["a"]).unwrap_err().to_string();
        assert!(text.contains("has no identity"), "{text}");
        std::fs::write(&file, &good).unwrap();
        assert!(place.open(&["a"]).is_ok());
    }

    #[test]
    fn an_interrupted_format_is_begun_again() {
        let place = Place::new();
        drop(place.open(&["a"]).unwrap());
        // Simulate a crash before identity.toml was written.
        std::fs::remove_file(place.data().join("identity.toml")).unwrap();
        let directory = place.open(&["a"]).unwrap();
        assert!(matches!(directory.disks[0].state, DiskState::Present(_)));
    }
}
