//! Parses the options that mount(8) passes on, and translates them into flags for the client.

use std::path::PathBuf;

/// Options that the helper ignores. Some are meant for mount(8) or systemd, some are copied from the kernel's mount
/// table, and the rest request behavior that is the default anyway.
const OF_OTHERS: [&str; 23] = [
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
    // Timestamps are always updated in memory first, and are stored within a second.
    "lazytime",
    "nolazytime",
    "norelatime",
    "silent",
    "loud",
    "default_permissions",
    "subtype",
];
/// Options that users cannot set. For a remount, mount(8) copies these options from the kernel's mount table.
const OF_THE_KERNEL: [&str; 4] = ["user_id", "group_id", "max_read", "blksize"];
/// The flags of `cairn-mount` that can be given as mount options with a value.
const VALUES: [&str; 16] = [
    "metadata",
    "metrics",
    "dirty-limit-mib",
    "read-memory-mib",
    "read-ahead-kb",
    "call-timeout-s",
    "local-files",
    "recovery-dir",
    "cache-dir",
    "cache-size",
    "cache-free",
    "cached-files",
    "idle-after-s",
    "read-limit",
    "write-limit",
    "op-limit",
];

/// The options of a mount or a remount. If two options conflict, the last one takes effect.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Options {
    pub(super) remounts: bool,
    pub(super) read_only: bool,
    pub(super) noatime: bool,
    /// Whether reads always update the access time (`strictatime`). The value is `None` if no such option was given, or
    /// if a later `noatime` has overridden it.
    pub(super) strictatime: Option<bool>,
    /// Whether namespace operations are buffered, or `None` if neither `delay_names` nor `dirsync` was given.
    pub(super) delay_names: Option<bool>,
    pub(super) sync: bool,
    pub(super) nodiratime: bool,
    pub(super) nosymfollow: bool,
    /// Whether setuid programs work, or `None` if neither `suid` nor `nosuid` was given.
    pub(super) suid: Option<bool>,
    /// Whether device files work, or `None` if neither `dev` nor `nodev` was given.
    pub(super) dev: Option<bool>,
    pub(super) noexec: bool,
    pub(super) allow_other: bool,
    pub(super) idmap: bool,
    pub(super) noexport: bool,
    pub(super) nocache: bool,
    pub(super) nocompress: bool,
    /// The client's log file.
    pub(super) log: Option<PathBuf>,
    pub(super) values: Vec<String>,
}

impl Options {
    /// Parses comma-separated lists of options. If `sloppy` is set, unknown options are ignored.
    pub(super) fn parse(lists: &[String], sloppy: bool) -> Result<Self, String> {
        let given = || lists.iter().flat_map(|list| list.split(',')).filter(|option| !option.is_empty());
        let mut options = Self { remounts: given().any(|option| option == "remount"), ..Self::default() };
        for option in given() {
            if options.take(option) || sloppy {
                continue;
            }
            if VALUES.contains(&option.replace('_', "-").as_str()) {
                return Err(format!("the option {option:?} needs a value; write {option}=VALUE"));
            }
            return Err(format!(
                "the option {option:?} is not known; the supported options are ro, rw, noatime, strictatime, \
                 nodiratime, lazytime, sync, dirsync, suid, dev, noexec, nosymfollow, allow_other, nocache, \
                 nocompress, idmap, noexport, hard, soft, log=FILE, {}=…, and the options for mount(8) and systemd",
                VALUES.join("=…, ")
            ));
        }
        Ok(options)
    }

    fn take(&mut self, option: &str) -> bool {
        let (key, value) = option.split_once('=').map_or((option, None), |(key, value)| (key, Some(value)));
        match (key, value) {
            ("remount", None) => {}
            ("ro" | "rw", None) => self.read_only = key == "ro",
            ("noatime", None) => (self.noatime, self.strictatime) = (true, None),
            ("atime", None) => self.noatime = false,
            ("strictatime" | "relatime", None) => {
                (self.noatime, self.strictatime) = (false, Some(key == "strictatime"))
            }
            ("nostrictatime", None) => self.strictatime = Some(false),
            ("delay_names" | "dirsync", None) => self.delay_names = Some(key == "delay_names"),
            ("sync" | "async", None) => self.sync = key == "sync",
            ("nodiratime" | "diratime", None) => self.nodiratime = key == "nodiratime",
            ("nosymfollow" | "symfollow", None) => self.nosymfollow = key == "nosymfollow",
            ("nosuid" | "suid", None) => self.suid = Some(key == "suid"),
            ("nodev" | "dev", None) => self.dev = Some(key == "dev"),
            ("noexec" | "exec", None) => self.noexec = key == "noexec",
            ("allow_other", None) => self.allow_other = true,
            ("idmap", None) => self.idmap = true,
            ("noexport", None) => self.noexport = true,
            ("nocache", None) => self.nocache = true,
            ("nocompress" | "compress", None) => self.nocompress = key == "nocompress",
            // The client refuses a contradiction between these and `call_timeout_s`.
            ("hard" | "soft", None) => self.values.push(format!("--{key}")),
            ("log", Some(file)) => self.log = Some(PathBuf::from(file)),
            _ if OF_THE_KERNEL.contains(&key) => return self.remounts,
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

    /// Adds `suid` and `dev` if they are in these lists. A `nosuid` or `nodev` that the helper has received prevails,
    /// because mount(8) passes it on only if it came last.
    pub(super) fn add_omitted(&mut self, lists: &[String]) {
        let has = |name| lists.iter().flat_map(|list| list.split(',')).any(|option| option == name).then_some(true);
        (self.suid, self.dev) = (self.suid.or(has("suid")), self.dev.or(has("dev")));
    }

    /// Returns the equivalent flags of `cairn-mount`.
    pub(super) fn flags(&self) -> Vec<String> {
        let switches = [
            ("--read-only", self.read_only),
            ("--nocompress", self.nocompress),
            ("--noatime", self.noatime),
            ("--strictatime", self.strictatime == Some(true)),
            ("--delay-names", self.delay_names == Some(true)),
            ("--delay-names=false", self.delay_names == Some(false)),
            ("--sync", self.sync),
            ("--nodiratime", self.nodiratime),
            ("--nosymfollow", self.nosymfollow),
            ("--suid", self.suid == Some(true)),
            ("--dev", self.dev == Some(true)),
            ("--noexec", self.noexec),
            ("--allow-other", self.allow_other),
            ("--idmap", self.idmap),
            ("--noexport", self.noexport),
            ("--nocache", self.nocache),
        ];
        let switches = switches.iter().filter(|(_, is_on)| *is_on).map(|(flag, _)| (*flag).to_owned());
        switches.chain(self.flags_with_values()).collect()
    }

    fn flags_with_values(&self) -> impl Iterator<Item = String> {
        self.values.iter().cloned().chain(self.log.iter().map(|file| format!("--log={}", file.display())))
    }

    /// Returns the options that a remount cannot apply. These options differ from the running client's command line,
    /// and take effect only when the client is restarted.
    pub(super) fn unchangeable(&self, command_line: &[String]) -> Vec<String> {
        let has = |flag: &str| command_line.iter().any(|argument| argument == flag);
        let dirsync = self.delay_names.map(|delays| !delays);
        // mount(8) does not pass on `async` and `diratime`. It expresses them by omitting `sync` and `nodiratime`.
        let switches = [
            (Some(self.sync), has("--sync"), ["async", "sync"]),
            (dirsync, has("--sync") || has("--delay-names=false"), ["delay_names", "dirsync"]),
            (Some(self.nodiratime), has("--nodiratime"), ["diratime", "nodiratime"]),
            (self.strictatime, has("--strictatime"), ["relatime", "strictatime"]),
            (self.idmap.then_some(true), has("--idmap"), ["noidmap", "idmap"]),
            (self.noexport.then_some(true), has("--noexport"), ["export", "noexport"]),
            (self.nocache.then_some(true), has("--nocache"), ["cache", "nocache"]),
            (self.nocompress.then_some(true), has("--nocompress"), ["compress", "nocompress"]),
        ];
        let switches = switches.into_iter().filter_map(|(wanted, is_on, names)| {
            wanted.filter(|wanted| *wanted != is_on).map(|wanted| names[usize::from(wanted)].to_owned())
        });
        let values = self.flags_with_values().filter(|flag| !has(flag));
        switches.chain(values.map(|flag| flag.trim_start_matches('-').to_owned())).collect()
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
        assert_eq!(flags("ro,noatime,nosuid,nodev,noexec,user=me"), "--read-only --noatime --noexec");
        assert_eq!([flags("nosuid,suid,dev"), flags("suid,dev,nosuid")], ["--suid --dev", "--dev"]);
        assert_eq!([flags("delay_names"), flags("dirsync")], ["--delay-names", "--delay-names=false"]);
        assert_eq!(flags("ro,rw,suid,nosuid,noatime,relatime"), "", "the last one counts");
        assert_eq!(flags("call-timeout-s=5,dirty_limit_mib=9"), "--call-timeout-s=5 --dirty-limit-mib=9");
        assert_eq!(flags("read_memory_mib=512,read_ahead_kb=64"), "--read-memory-mib=512 --read-ahead-kb=64");
        assert_eq!(flags("idmap,X-mount.idmap=b:0:1000:1,noexport"), "--idmap --noexport");
        assert_eq!(flags("read_limit=2M,write_limit=1M,op_limit=9"), "--read-limit=2M --write-limit=1M --op-limit=9");
        assert_eq!([flags("hard"), flags("soft,call_timeout_s=5")], ["--hard", "--soft --call-timeout-s=5"]);
        assert_eq!(flags("local_files=false"), "--local-files=false");
        assert_eq!(flags("compress,nocompress"), "--nocompress");
        assert_eq!(flags("recovery_dir=/srv/lost_data"), "--recovery-dir=/srv/lost_data");
        let cache = "--nocache --cache-dir=/a_b --cache-size=1G --cache-free=5% --cached-files=500";
        assert_eq!(flags("cache_dir=/a_b,cache_size=1G,cache_free=5%,cached_files=500,nocache"), cache);
        assert!(Options::parse(&["rw".to_owned(), "remount,ro".to_owned()], false).unwrap().remounts);
    }

    #[test]
    fn options_of_every_file_system_take_effect_or_are_refused() {
        assert_eq!(flags("sync,nodiratime,nosymfollow,lazytime"), "--sync --nodiratime --nosymfollow");
        assert_eq!(flags("sync,async,nodiratime,diratime,nosymfollow,symfollow"), "");
        assert_eq!([flags("noatime,strictatime"), flags("strictatime,noatime")], ["--strictatime", "--noatime"]);
        assert_eq!([flags("strictatime,relatime"), flags("strictatime,nostrictatime")], ["", ""]);
        let parse = |list: &str| Options::parse(&[list.to_owned()], false);
        assert!(parse("max_read=4096").is_err() && parse("max_read=4096,remount").is_ok());
    }

    #[test]
    fn a_remount_may_only_repeat_what_a_client_cannot_change() {
        let changed = |list: &str, running: &str| {
            let running: Vec<_> = flags(running).split(' ').map(str::to_owned).collect();
            Options::parse(&[list.to_owned()], false).unwrap().unchangeable(&running).join(",")
        };
        let all = "sync,dirsync,nodiratime,call-timeout-s=5,log=/a";
        assert_eq!(changed(all, "rw"), all);
        assert_eq!(
            [changed(all, all), changed("ro,noexec,nosymfollow,sync,nodiratime", all), changed("sync,dirsync", "sync")],
            ["", "", ""]
        );
        let others = "async,delay_names,diratime,call-timeout-s=6,log=/b";
        assert_eq!(changed(others, all), others);
        assert_eq!([changed("strictatime", "rw"), changed("relatime", "strictatime")], ["strictatime", "relatime"]);
        assert_eq!(
            [changed("nocache", "rw"), changed("nocache", "nocache"), changed("ro", "nocache")],
            ["nocache", "", ""]
        );
        assert_eq!(["strictatime", "noatime", "ro"].map(|list| changed(list, "strictatime")), ["", "", ""]);
    }

    #[test]
    fn an_unknown_option_is_refused_unless_sloppiness_is_wanted() {
        let list = ["ro,vers=4".to_owned()];
        let refused = Options::parse(&list, false).unwrap_err();
        assert!(refused.contains("\"vers=4\"") && refused.contains("call-timeout-s=…"), "{refused}");
        assert!(Options::parse(&list, true).unwrap().read_only);
        assert!(Options::parse(&["metadata".to_owned()], false).unwrap_err().contains("needs a value"));
    }
}
