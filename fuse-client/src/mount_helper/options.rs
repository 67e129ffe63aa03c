//! The options that mount(8) passes on, and what they mean for a mount.

use std::path::PathBuf;

/// What others care for: mount(8), systemd, the kernel where it tells of a mount. So do words that ask for what is so anyway.
const OF_OTHERS: [&str; 29] = [
    "_netdev",
    "auto",
    "noauto",
    "nofail",
    "defaults",
    "user",
    "users",
    "nouser",
    "nousers",
    "owner",
    "noowner",
    "group",
    "nogroup",
    "comment",
    "uhelper",
    "helper",
    "rw",
    "async",
    "nodiratime",
    "diratime",
    "norelatime",
    "silent",
    "loud",
    "user_id",
    "group_id",
    "default_permissions",
    "max_read",
    "blksize",
    "subtype",
];
/// Flags of `cairn-mount` that are options with a value.
const VALUES: [&str; 5] = ["metadata", "metrics", "dirty-limit-mib", "call-timeout-s", "local-files"];

/// Options of a mount or a remount. Where two contradict each other, the last one counts.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Options {
    pub(super) remounts: bool,
    pub(super) read_only: bool,
    pub(super) noatime: bool,
    /// None: as if nothing was said.
    pub(super) delay_names: Option<bool>,
    pub(super) nosuid: bool,
    pub(super) nodev: bool,
    pub(super) noexec: bool,
    pub(super) allow_other: bool,
    /// Where the mount logs to.
    pub(super) log: Option<PathBuf>,
    pub(super) values: Vec<String>,
}

impl Options {
    /// Reads lists with commas. `sloppy`: what is not known is left out.
    pub(super) fn parse(lists: &[String], sloppy: bool) -> Result<Self, String> {
        let mut options = Self::default();
        for option in lists.iter().flat_map(|list| list.split(',')).filter(|option| !option.is_empty()) {
            if !options.take(option) && !sloppy {
                return Err(format!(
                    "the option {option:?} is not known; there are ro, rw, noatime, dirsync, nosuid, nodev, noexec, allow_other, \
                     log=FILE, {}=…, and those of mount(8) and systemd",
                    VALUES.join("=…, ")
                ));
            }
        }
        Ok(options)
    }

    fn take(&mut self, option: &str) -> bool {
        let (key, value) = option.split_once('=').map_or((option, None), |(key, value)| (key, Some(value)));
        match (key, value) {
            ("remount", None) => self.remounts = true,
            ("ro" | "rw", None) => self.read_only = key == "ro",
            ("noatime" | "atime" | "relatime", None) => self.noatime = key == "noatime",
            ("delay_names" | "dirsync", None) => self.delay_names = Some(key == "delay_names"),
            ("nosuid" | "suid", None) => self.nosuid = key == "nosuid",
            ("nodev" | "dev", None) => self.nodev = key == "nodev",
            ("noexec" | "exec", None) => self.noexec = key == "noexec",
            ("allow_other", None) => self.allow_other = true,
            ("log", Some(file)) => self.log = Some(PathBuf::from(file)),
            _ => {
                let flag = key.replace('_', "-");
                match value {
                    Some(value) if VALUES.contains(&flag.as_str()) => self.values.push(format!("--{flag}={value}")),
                    _ => return OF_OTHERS.contains(&key) || key.starts_with("x-") || key.starts_with("X-"),
                }
            }
        }
        true
    }

    /// The flags of `cairn-mount` that say the same.
    pub(super) fn flags(&self) -> Vec<String> {
        let switches = [
            ("--read-only", self.read_only),
            ("--noatime", self.noatime),
            ("--delay-names", self.delay_names == Some(true)),
            ("--delay-names=false", self.delay_names == Some(false)),
            ("--nosuid", self.nosuid),
            ("--nodev", self.nodev),
            ("--noexec", self.noexec),
            ("--allow-other", self.allow_other),
        ];
        let switches = switches.iter().filter(|(_, is_on)| *is_on).map(|(flag, _)| (*flag).to_owned());
        switches.chain(self.values.iter().cloned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(list: &str) -> String {
        Options::parse(&[list.to_owned()], false).unwrap().flags().join(" ")
    }

    #[test]
    fn options_of_fstab_become_flags() {
        assert_eq!(flags("defaults,_netdev,nofail,x-systemd.automount,x-systemd.idle-timeout=1min,comment=a b"), "");
        assert_eq!(flags("ro,noatime,nosuid,nodev,noexec,user=me"), "--read-only --noatime --nosuid --nodev --noexec");
        assert_eq!([flags("delay_names"), flags("dirsync")], ["--delay-names", "--delay-names=false"]);
        assert_eq!(flags("ro,rw,nosuid,suid,noatime,relatime"), "", "the last one counts");
        assert_eq!(flags("call-timeout-s=5,dirty_limit_mib=9"), "--call-timeout-s=5 --dirty-limit-mib=9");
        assert_eq!(flags("local_files=false"), "--local-files=false");
        assert!(Options::parse(&["rw".to_owned(), "remount,ro".to_owned()], false).unwrap().remounts);
    }

    #[test]
    fn an_unknown_option_is_refused_unless_sloppiness_is_wanted() {
        let list = ["ro,vers=4".to_owned()];
        let refused = Options::parse(&list, false).unwrap_err();
        assert!(refused.contains("\"vers=4\"") && refused.contains("call-timeout-s=…"), "{refused}");
        assert!(Options::parse(&list, true).unwrap().read_only);
        assert!(Options::parse(&["metadata".to_owned()], false).is_err(), "without its value");
    }
}
