//! Clusters that another build of the programs has stored: an archive of a local cluster's folder.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::{DevCluster, Shape, run};

impl DevCluster {
    /// Starts, with the programs of this build, what an archive (`.tar.gz`) of a local cluster's folder holds.
    /// Its first mount goes to this test's mount point.
    pub fn of_archive(archive: &Path, shape: Shape) -> Self {
        Self::on_data(shape, |data, mount| {
            run(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(data));
            let file = data.join("cluster.toml");
            let text = fs::read_to_string(&file).expect("the settings of the cluster");
            let mut settings: toml::Table = text.parse().expect("settings are TOML");
            let first = settings["mount"].as_array_mut().and_then(|mounts| mounts.first_mut()).expect("a mount");
            let path = mount.to_str().expect("paths of tests are UTF-8").to_owned();
            first.as_table_mut().expect("a table").insert("path".to_owned(), path.into());
            fs::write(&file, settings.to_string()).expect("settings");
        })
    }
}
