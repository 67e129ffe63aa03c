//! Parses the source of a mount as it is written in `/etc/fstab`, such as `work:/` or `work:/projects/a`. The path of a
//! configuration file can replace the name before the colon.

use std::path::{Path, PathBuf};

use cairn_runtime::config::check_name;

/// The directory that contains the named configuration files.
const FOLDER: &str = "/etc/cairn";

/// A configuration file, and the directory to mount from the cluster that the file describes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Source {
    pub(super) config: PathBuf,
    pub(super) folder: PathBuf,
}

impl Source {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (config, folder) = match text.rsplit_once(":/") {
            Some((config, folder)) => (config, Path::new("/").join(folder.trim_start_matches('/'))),
            None => (text.strip_suffix(':').unwrap_or(text), PathBuf::from("/")),
        };
        let config = if config.contains('/') {
            PathBuf::from(config)
        } else {
            check_name(config).map_err(|reason| format!("the name before the colon {reason}"))?;
            Path::new(FOLDER).join(format!("{config}.toml"))
        };
        if config.is_dir() {
            let (shown, name) = (config.display(), config.file_name().unwrap_or_default().display());
            return Err(format!(
                "{shown} is a directory, not a configuration file; to use {FOLDER}/{name}.toml, write {name}:/ with \
                 the colon"
            ));
        }
        let config = std::path::absolute(&config).map_err(|error| format!("{}: {error}", config.display()))?;
        Ok(Self { config, folder })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> (String, String) {
        let source = Source::parse(text).unwrap();
        (source.config.display().to_string(), source.folder.display().to_string())
    }

    #[test]
    fn a_name_or_a_path_and_a_folder() {
        let of = |config: &str, folder: &str| (config.to_owned(), folder.to_owned());
        assert_eq!(parsed("work"), of("/etc/cairn/work.toml", "/"));
        assert_eq!(parsed("work:"), of("/etc/cairn/work.toml", "/"));
        assert_eq!(parsed("work:/"), of("/etc/cairn/work.toml", "/"));
        assert_eq!(parsed("work:/projects/a b"), of("/etc/cairn/work.toml", "/projects/a b"));
        assert_eq!(parsed("/srv/x.toml:/a"), of("/srv/x.toml", "/a"));
        assert_eq!(parsed("/srv/x.toml"), of("/srv/x.toml", "/"));
    }

    #[test]
    fn what_is_no_configuration_is_refused_with_what_to_write() {
        assert!(Source::parse("").unwrap_err().contains("1 to 63 letters"));
        assert!(Source::parse("a b:/x").unwrap_err().contains("before the colon"));
        // mount(8) turns the source `tmp` into `/tmp` when it runs in `/`.
        let refused = Source::parse("/tmp").unwrap_err();
        assert!(refused.contains("write tmp:/"), "{refused}");
    }
}
