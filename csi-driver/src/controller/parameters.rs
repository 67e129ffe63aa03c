//! The parameters of a StorageClass.

use std::collections::BTreeMap;

use cairn_proto::name::Name;
use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::access::{IDMAP, LIMITS, limit_flags, parse_id, wants_idmap};

/// The sidecars add parameters with this prefix.
const KUBERNETES_PREFIX: &str = "csi.storage.k8s.io/";
/// The parameter that names the subdirectory in which a volume is created, and whose storage class it therefore has.
pub(super) const DIRECTORY: &str = "directory";

/// The properties of a new volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Parameters {
    /// The permission bits of the volume's root.
    pub(super) mode: Option<u32>,
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
    /// The quota on inodes.
    pub(super) inodes: Option<u64>,
}

impl Parameters {
    pub(super) fn parse(given: &BTreeMap<String, String>) -> Result<Self, Status> {
        let mut parameters = Self::default();
        for (key, value) in own(given) {
            let invalid = |rule| Status::invalid_argument(format!("the parameter {key} must be {rule}, not {value:?}"));
            match key.as_str() {
                "mode" => {
                    let mode = u32::from_str_radix(value, 8).ok().filter(|mode| *mode <= 0o7777);
                    parameters.mode = Some(mode.ok_or_else(|| invalid("an octal number up to 7777"))?);
                }
                "uid" => parameters.uid = Some(parse_id(value).ok_or_else(|| invalid("a numeric user ID"))?),
                "gid" => parameters.gid = Some(parse_id(value).ok_or_else(|| invalid("a numeric group ID"))?),
                "inodes" => {
                    let inodes = value.parse().ok().filter(|inodes: &u64| *inodes > 0);
                    parameters.inodes = Some(inodes.ok_or_else(|| invalid("a positive number"))?);
                }
                DIRECTORY if value.starts_with('.') || Name::new(value.clone()).is_err() => {
                    return Err(invalid("the name of a directory in the driver's directory, without a leading dot"));
                }
                DIRECTORY => {}
                IDMAP => wants_idmap(given).map(drop)?,
                name if LIMITS.contains(&name) => limit_flags(given).map(drop)?,
                _ => {
                    let remedy =
                        "use only mode, uid, gid, inodes, directory, idmap, read_limit, write_limit and op_limit";
                    return Err(Status::invalid_argument(format!("the parameter {key:?} is unknown; {remedy}")));
                }
            }
        }
        Ok(parameters)
    }
}

/// Returns the parameters that are meant for the driver.
pub(super) fn own(given: &BTreeMap<String, String>) -> impl Iterator<Item = (&String, &String)> {
    given.iter().filter(|(key, _)| !key.starts_with(KUBERNETES_PREFIX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_parameter_is_accepted_up_to_its_bounds() {
        let parse = |key: &str, value: &str| Parameters::parse(&BTreeMap::from([(key.to_owned(), value.to_owned())]));
        assert_eq!(parse("mode", "07777").unwrap().mode, Some(0o7777));
        assert_eq!(parse("uid", "0").unwrap().uid, Some(0));
        assert_eq!(parse("gid", "4294967294").unwrap().gid, Some(u32::MAX - 1));
        assert_eq!(parse("inodes", "1").unwrap().inodes, Some(1));
        assert_eq!(parse("csi.storage.k8s.io/pvc/name", "data").unwrap(), Parameters::default());
        for (key, value) in
            [("mode", "10000"), ("mode", "8"), ("uid", ""), ("gid", "-1"), ("inodes", "0"), ("idmap", "1"), ("x", "1")]
        {
            assert!(parse(key, value).unwrap_err().message().contains(key), "{key}={value}");
        }
    }
}
