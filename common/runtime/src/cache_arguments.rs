//! The flags for the cache on a client's disk, which `cairn-mount`, `cairn-s3` and `cairn-csi` share.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;

use crate::cache_options::{CacheFree, CacheSize};
use crate::config::NodeConfig;

/// The flags, each of which overrides the configuration key of the same name.
#[derive(Args, Clone, Debug, Default)]
#[group(skip)]
pub struct CacheArguments {
    /// Keep data that was read from the network in this local directory, unencrypted. The directory is created if it is
    /// missing. It must belong to the client's user and have mode 0700 [default: `cache_dir` in the configuration, or
    /// no disk cache]
    #[arg(long, value_name = "DIR", value_parser = absolute, help_heading = "Caching")]
    pub cache_dir: Option<PathBuf>,
    /// Keep at most this much data in the cache directory, such as 500G. Clients that share the directory share this
    /// limit [default: `cache_size` in the configuration]
    #[arg(long, value_name = "SIZE", help_heading = "Caching")]
    pub cache_size: Option<CacheSize>,
    /// Leave this share of the bytes and inodes of the cache's file system free [default: `cache_free` in the
    /// configuration, or 20%]
    #[arg(long, value_name = "PERCENT", help_heading = "Caching")]
    pub cache_free: Option<CacheFree>,
}

/// A disk cache as the administrator has chosen it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChosenCache {
    /// The absolute path of the directory.
    pub directory: PathBuf,
    /// The most that the directory may hold.
    pub size: CacheSize,
    /// The share of the file system that stays free.
    pub free: CacheFree,
}

impl CacheArguments {
    /// Combines the flags with the configuration. Returns `None` if neither asks for a cache.
    pub fn choose(&self, config: &NodeConfig) -> Result<Option<ChosenCache>, String> {
        let directory = self.cache_dir.as_ref().or(config.cache_dir.as_ref());
        match (directory, self.cache_size.or(config.cache_size), self.cache_free.or(config.cache_free)) {
            (None, None, None) => Ok(None),
            (None, ..) => Err("the disk cache has a limit but no directory; set --cache-dir or cache_dir".to_owned()),
            (_, None, _) => Err("the disk cache has no size; set --cache-size or cache_size, such as 500G".to_owned()),
            (Some(directory), Some(size), free) => {
                let directory = std::path::absolute(directory).map_err(|error| format!("cache_dir: {error}"))?;
                Ok(Some(ChosenCache { directory, size, free: free.unwrap_or_default() }))
            }
        }
    }

    /// Returns the flags that were given, for the command line of another program.
    pub fn flags(&self) -> Vec<OsString> {
        let directory = self.cache_dir.iter().map(|directory| ["--cache-dir".into(), directory.into()]);
        let size = self.cache_size.map(|size| ["--cache-size".into(), size.to_string().into()]);
        let free = self.cache_free.map(|free| ["--cache-free".into(), free.to_string().into()]);
        directory.chain(size).chain(free).flatten().collect()
    }
}

/// Refuses a relative path, because a client and its successors may have different working directories.
fn absolute(text: &str) -> Result<PathBuf, &'static str> {
    Some(PathBuf::from(text)).filter(|path| path.is_absolute()).ok_or("expected a full path, such as /var/cache/cairn")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use clap::Parser;

    use super::*;
    use crate::config;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        cache: CacheArguments,
    }

    fn choose(flags: &str, keys: &str) -> Result<String, String> {
        let identity = "identity = { ca = 'a', certificate = 'b', key = 'c' }";
        let text = format!("name = 'a'\nmetadata = ['127.0.0.1:1']\n{identity}\n{keys}");
        let config = config::parse(&text, Path::new("/etc/a.toml")).map_err(|error| error.to_string())?;
        let given = Program::try_parse_from(format!("a {flags}").split_whitespace());
        let given = given.map_err(|error| error.to_string())?.cache;
        let passed_on = Program::parse_from([vec!["a".into()], given.flags()].concat()).cache;
        let chosen = passed_on.choose(&config)?;
        Ok(chosen
            .map(|cache| format!("{} {} {}", cache.directory.display(), cache.size, cache.free))
            .unwrap_or_default())
    }

    #[test]
    fn each_flag_overrides_its_key() {
        let keys = "cache_dir = 'b'\ncache_size = '1G'\ncache_free = '5%'";
        assert_eq!(choose("", "").unwrap(), "");
        assert_eq!(choose("--cache-dir /a --cache-size 2T", "").unwrap(), "/a 2T 20%");
        assert_eq!(choose("", keys).unwrap(), "/etc/b 1G 5%");
        assert_eq!(choose("--cache-dir /a --cache-size 2T --cache-free 0", keys).unwrap(), "/a 2T 0%");
    }

    #[test]
    fn an_incomplete_cache_is_refused() {
        for (flags, keys, reason) in [
            ("--cache-dir /a", "", "has no size"),
            ("--cache-size 1G", "", "no directory"),
            ("", "cache_free = '5%'", "no directory"),
            ("--cache-dir a --cache-size 1G", "", "a full path"),
            ("--cache-dir /a", "cache_size = '500'", "with a unit"),
            ("--cache-size 1G", "cache_dir = '~/cache'", "only a shell expands"),
        ] {
            let refusal = choose(flags, keys).unwrap_err();
            assert!(refusal.contains(reason), "{flags} {keys}: {refusal}");
        }
    }
}
