//! Interprets a volume capability, which says how a volume is mounted.

use std::collections::{BTreeMap, BTreeSet};

use cairn_client::settings::MIN_DIRTY_LIMIT_MIB;
use cairn_runtime::unit::Unit;
use cairn_runtime::{cache_options, rate_options};
use tonic::Status;

use crate::messages::VolumeCapability;
use crate::messages::access_mode::{
    MULTI_NODE_READER_ONLY, SINGLE_NODE_MULTI_WRITER, SINGLE_NODE_READER_ONLY, SINGLE_NODE_SINGLE_WRITER,
    SINGLE_NODE_WRITER,
};

const READ_ONLY: &str = "--read-only";
/// The mount option, parameter and volume attribute that allows ID-mapped mounts.
pub(crate) const IDMAP: &str = "idmap";
const IDMAP_FLAG: &str = "--idmap";
/// The mount options, parameters and volume attributes that limit a rate.
pub(crate) const LIMITS: [&str; 3] = ["read_limit", "write_limit", "op_limit"];
/// The mount options that set a client's memory, in MiB, each with its minimum.
const MEMORY_OPTIONS: [(&str, u64); 2] = [("dirty_limit_mib", MIN_DIRTY_LIMIT_MIB), ("read_memory_mib", 1)];
/// The supported mount options, each with its flag of `cairn-mount`. An option without a flag always applies.
const OPTIONS: [(&str, Option<&str>); 17] = [
    ("ro", Some(READ_ONLY)),
    ("noatime", Some("--noatime")),
    ("strictatime", Some("--strictatime")),
    ("nodiratime", Some("--nodiratime")),
    ("noexec", Some("--noexec")),
    ("nosymfollow", Some("--nosymfollow")),
    ("sync", Some("--sync")),
    ("dirsync", Some("--delay-names=false")),
    ("nocache", Some("--nocache")),
    ("nocompress", Some("--nocompress")),
    (IDMAP, Some(IDMAP_FLAG)),
    ("hard", Some("--hard")),
    ("soft", Some("--soft")),
    ("rw", None),
    ("relatime", None),
    ("nosuid", None),
    ("nodev", None),
];

/// A supported way to use a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Access {
    /// The flags of `cairn-mount`.
    pub(crate) flags: BTreeSet<String>,
    /// The pod's `fsGroup`.
    pub(crate) group: Option<u32>,
    /// Whether the access mode allows only one target on a node.
    pub(crate) is_exclusive: bool,
}

/// The reason why a capability is not accepted.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The request is malformed.
    Invalid(String),
    /// The driver does not offer this kind of access. Each method has its own status for that.
    Unsupported(String),
}

impl Refusal {
    /// Returns the status, using `unsupported` for a capability that is well formed.
    pub(crate) fn status(self, unsupported: fn(String) -> Status) -> Status {
        match self {
            Self::Invalid(reason) => Status::invalid_argument(reason),
            Self::Unsupported(reason) => unsupported(reason),
        }
    }
}

impl Access {
    pub(crate) fn of(capability: Option<&VolumeCapability>) -> Result<Self, Refusal> {
        let invalid = |reason: &str| Refusal::Invalid(reason.to_owned());
        let unsupported = |reason: &str| Err(Refusal::Unsupported(reason.to_owned()));
        let capability = capability.ok_or_else(|| invalid("the request needs a volume capability"))?;
        let mode = capability.access_mode.as_ref().map_or(0, |mode| mode.value);
        if !(SINGLE_NODE_WRITER..=SINGLE_NODE_MULTI_WRITER).contains(&mode) {
            return Err(invalid("the volume capability needs a known access mode"));
        }
        if capability.block.is_some() {
            return unsupported("a Cairn volume is not a block device; use `volumeMode: Filesystem`");
        }
        let mount = capability.mount.as_ref().ok_or_else(|| invalid("the volume capability needs an access type"))?;
        if !matches!(mount.fs_type.as_str(), "" | "cairn") {
            return unsupported("the file system type must be `cairn`; remove `fsType` or correct it");
        }
        let mut flags = BTreeSet::new();
        let (mut cached_files, mut limits) = (None, BTreeMap::new());
        for option in mount.mount_flags.iter().flat_map(|options| options.split(',')) {
            if let Some(value) = option.strip_prefix("cached_files=") {
                let refusal = |reason| Refusal::Unsupported(format!("the mount option cached_files: {reason}"));
                cached_files = Some(cache_options::cached_files(value).map_err(refusal)?);
                continue;
            }
            if let Some((name, value)) = option.split_once('=').filter(|(name, _)| LIMITS.contains(name)) {
                let refusal = |reason| Refusal::Unsupported(format!("the mount option {name}: {reason}"));
                limits.insert(name, limit_flag(name, value).map_err(refusal)?);
                continue;
            }
            if let Some((name, value)) = option.split_once('=')
                && let Some((_, least)) = MEMORY_OPTIONS.into_iter().find(|(known, _)| *known == name)
            {
                let Ok(mib) = Unit::Mib.parse::<u16>(value, &(least..=9999)) else {
                    return unsupported(&format!(
                        "the mount option {name} must be a number from {least} to 9999, or a size such as 1Gi"
                    ));
                };
                limits.insert(name, format!("--{}={mib}", name.replace('_', "-")));
                continue;
            }
            // The specification forbids repeating the option, because it might be a secret.
            let Some((_, flag)) = OPTIONS.iter().find(|(known, _)| *known == option) else {
                let known = OPTIONS.map(|(known, _)| known).join(", ");
                let memory = MEMORY_OPTIONS.map(|(name, _)| name).join("=N, ");
                let valued = format!("cached_files=N, {}=RATE, {memory}=N", LIMITS.join("=RATE, "));
                return unsupported(&format!("a mount option is not supported; use only {known}, {valued}"));
            };
            flags.extend(flag.map(str::to_owned));
        }
        flags.extend(limits.into_values());
        flags.extend(cached_files.map(|files| format!("--cached-files={files}")));
        if flags.contains("--noatime") && flags.contains("--strictatime") {
            return unsupported("the mount options noatime and strictatime exclude each other; remove one");
        }
        if flags.contains("--hard") && flags.contains("--soft") {
            return unsupported("the mount options hard and soft exclude each other; remove one");
        }
        if only_reads(capability) {
            flags.insert(READ_ONLY.to_owned());
        }
        let group = match mount.volume_mount_group.as_str() {
            "" => None,
            text => Some(parse_id(text).ok_or_else(|| invalid("the mount group must be a numeric group ID"))?),
        };
        let is_exclusive = matches!(mode, SINGLE_NODE_WRITER | SINGLE_NODE_READER_ONLY | SINGLE_NODE_SINGLE_WRITER);
        Ok(Self { flags, group, is_exclusive })
    }

    /// Adds the flags that the attributes of a volume call for. A mount option overrides a rate limit among them,
    /// because Kubernetes cannot change attributes.
    pub(crate) fn with_attributes(mut self, attributes: &BTreeMap<String, String>) -> Result<Self, Status> {
        self.flags.extend(wants_idmap(attributes)?.then(|| IDMAP_FLAG.to_owned()));
        for flag in limit_flags(attributes)? {
            if !self.flags.iter().any(|given| given.split('=').next() == flag.split('=').next()) {
                self.flags.insert(flag);
            }
        }
        Ok(self)
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.flags.contains(READ_ONLY)
    }
}

/// Returns whether the access mode of a capability forbids writing.
pub(crate) fn only_reads(capability: &VolumeCapability) -> bool {
    let mode = capability.access_mode.as_ref().map(|mode| mode.value);
    matches!(mode, Some(SINGLE_NODE_READER_ONLY | MULTI_NODE_READER_ONLY))
}

/// Returns whether the parameters or the attributes of a volume allow ID-mapped mounts.
pub(crate) fn wants_idmap(given: &BTreeMap<String, String>) -> Result<bool, Status> {
    let Some(value) = given.get(IDMAP) else { return Ok(false) };
    value.parse().map_err(|_| Status::invalid_argument(format!("{IDMAP} must be true or false, not {value:?}")))
}

/// Returns the flags for the rate limits among the parameters or the attributes of a volume.
pub(crate) fn limit_flags(given: &BTreeMap<String, String>) -> Result<Vec<String>, Status> {
    let flag = |(name, value): (&String, &String)| {
        limit_flag(name, value).map_err(|reason| Status::invalid_argument(format!("{name} is {value:?}: {reason}")))
    };
    given.iter().filter(|(name, _)| LIMITS.contains(&name.as_str())).map(flag).collect()
}

fn limit_flag(name: &str, value: &str) -> Result<String, String> {
    let rate = if name == "op_limit" { rate_options::operations(value) } else { rate_options::bytes(value) }?;
    Ok(format!("--{}={rate}", name.replace('_', "-")))
}

/// Parses a user ID or a group ID. Linux reserves the largest value.
pub(crate) fn parse_id(text: &str) -> Option<u32> {
    text.parse().ok().filter(|id| *id != u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{Enumerated, MountVolume};

    fn access(mode: i32, options: &str, group: &str) -> Result<Access, Refusal> {
        let mount_flags = options.split_whitespace().map(str::to_owned).collect();
        let mount = MountVolume { fs_type: String::new(), mount_flags, volume_mount_group: group.to_owned() };
        Access::of(Some(&VolumeCapability {
            block: None,
            mount: Some(mount),
            access_mode: Some(Enumerated { value: mode }),
        }))
    }

    #[test]
    fn the_access_mode_and_the_options_select_the_flags() {
        let summary = |mode| access(mode, "", "").ok().map(|access| (access.is_read_only(), access.is_exclusive));
        let (shared, exclusive) = (Some((false, false)), Some((false, true)));
        let expected =
            [None, exclusive, Some((true, true)), Some((true, false)), shared, shared, exclusive, shared, None];
        assert_eq!([0, 1, 2, 3, 4, 5, 6, 7, 8].map(summary), expected);
        let flags = access(5, "nosuid,dirsync ro ro", "").unwrap().flags;
        assert_eq!(Vec::from_iter(flags), ["--delay-names=false", "--read-only"]);
        for options in ["suid", "dev", "--config=x", "noatime strictatime", "hard soft"] {
            assert!(matches!(access(5, options, ""), Err(Refusal::Unsupported(_))), "{options}");
        }
    }

    #[test]
    fn a_volume_can_decline_the_cache_but_cannot_choose_its_place_or_size() {
        let flags = access(5, "cached_files=10000,nocache cached_files=1048576", "").unwrap().flags;
        assert_eq!(Vec::from_iter(flags), ["--cached-files=1048576", "--nocache"]);
        for options in ["cache_dir=/etc", "cache_size=1T", "cache_free=0%", "cached_files=1048577", "cached_files"] {
            assert!(matches!(access(5, options, ""), Err(Refusal::Unsupported(_))), "{options}");
        }
    }

    #[test]
    fn a_mount_option_overrides_the_rate_limit_of_an_attribute() {
        let attributes = [("read_limit", "1Mi"), ("op_limit", "5")].map(|(key, value)| (key.into(), value.into()));
        let options = access(5, "op_limit=1,write_limit=64K op_limit=2k", "").unwrap();
        let flags = options.with_attributes(&BTreeMap::from(attributes)).unwrap().flags;
        assert_eq!(Vec::from_iter(flags), ["--op-limit=2000", "--read-limit=1048576", "--write-limit=65536"]);
        assert!(matches!(access(5, "read_limit=200", ""), Err(Refusal::Unsupported(_))));
    }

    #[test]
    fn the_group_is_a_valid_id() {
        assert_eq!(access(5, "", "4294967294").unwrap().group, Some(u32::MAX - 1));
        for group in ["4294967295", "-1", "staff"] {
            assert!(matches!(access(5, "", group), Err(Refusal::Invalid(_))), "{group}");
        }
    }

    #[test]
    fn the_memory_options_are_passed_on_within_their_bounds() {
        let flags = access(5, "dirty_limit_mib=64,read_memory_mib=9999 dirty_limit_mib=8", "").unwrap().flags;
        assert_eq!(Vec::from_iter(flags), ["--dirty-limit-mib=8", "--read-memory-mib=9999"]);
        for options in ["dirty_limit_mib=7", "read_memory_mib=10000", "read_memory_mib=10G", "dirty_limit_mib"] {
            assert!(matches!(access(5, options, ""), Err(Refusal::Unsupported(_))), "{options}");
        }
    }
}
