//! Keeping and restoring a checkpoint, with interruptions.

use cairn_meta_namespace::command::Action;
use cairn_testing::file_damage::Files;

use super::*;
use crate::test_directory::{append, of_earlier_release};

/// Returns the files that matter to a database.
fn files(directory: &Path) -> BTreeMap<PathBuf, Option<Vec<u8>>> {
    let mut files = Files::read(directory).unwrap().0;
    files.retain(|path, _| !path.ends_with("LOCK"));
    files
}

#[tokio::test]
async fn a_checkpoint_is_kept_once_and_restores_every_byte() {
    let data = of_earlier_release(1, 1).await;
    let (data, before) = (data.path(), files(data.path()));
    keep(data).unwrap();
    assert!(!node_identity::is_of_earlier_release(data).unwrap());
    for entry in data.join("checkpoint/log").read_dir().unwrap().map(Result::unwrap) {
        let is_table = entry.path().extension().is_some_and(|extension| extension == "sst");
        assert_eq!(entry.metadata().unwrap().nlink(), if is_table { 2 } else { 1 }, "{entry:?}");
    }
    assert!(before.keys().any(|path| path.extension().is_some_and(|extension| extension == "sst")));

    append(data, 1, [Action::no_op()]).await;
    durable_file::write(&data.join(ACCESS_FILE), b"newer").unwrap();
    durable_file::write(&data.join(elapsed::FILE), b"periods").unwrap();
    keep(data).unwrap();
    assert!(Checkpoint::open(data).unwrap().bytes().is_some_and(|bytes| bytes > 0));
    restore(data).unwrap();
    assert!(files(data) == before);
}

#[tokio::test]
async fn without_room_or_with_damage_nothing_changes() {
    let data = of_earlier_release(1, 1).await;
    let (data, before) = (data.path(), files(data.path()));
    let (capacity, bytes) = (1 << 30, size_of_parts(data).unwrap());
    let needed = bytes + floor(capacity, bytes);
    let refusal = keep_on(data, || Some((capacity, needed - 1))).unwrap_err();
    assert!(matches!(&refusal, GroupError::Refused(reason) if reason.contains("Nothing was changed")), "{refusal}");
    assert!(files(data) == before);

    let (file, moved) = (data.join("log/CURRENT"), data.join("moved"));
    durable_file::rename(&file, &moved).unwrap();
    assert!(keep(data).unwrap_err().to_string().contains("CURRENT"));
    durable_file::rename(&moved, &file).unwrap();
    assert!(files(data) == before);
    keep_on(data, || Some((capacity, needed))).unwrap();
}

#[tokio::test]
async fn each_step_can_be_interrupted() {
    let data = of_earlier_release(1, 1).await;
    let (data, before) = (data.path(), files(data.path()));
    durable_file::create_directory(&data.join("checkpoint/log")).unwrap();
    durable_file::write(&data.join("checkpoint").join(IDENTITY_FILE), b"half").unwrap();
    keep(data).unwrap();

    decide(data).unwrap();
    assert!(keep(data).unwrap_err().to_string().contains(DECIDED_FILE));
    durable_file::write(&data.join("checkpoint").join(RESTORING_FILE), b"").unwrap();
    remove(&data.join("state")).unwrap();
    assert!(!keep(data).unwrap_err().to_string().contains("delete"), "the upgraded metadata is gone");
    restore(data).unwrap();
    assert!(files(data) == before);

    keep(data).unwrap();
    remove(&data.join("checkpoint").join(IDENTITY_FILE)).unwrap();
    keep(data).unwrap();
    assert_eq!(Checkpoint::open(data).unwrap().bytes(), None, "a half-removed checkpoint is not made again");
    assert!(!data.join(DIRECTORY).exists());
}
