//! The records for the cluster and for counters.

use cairn_proto::ids::ClusterId;

use super::Record;
use super::stamps::Stamp;
use super::wire::{Reader, Writer, optional, write_optional};

/// The parameters and the feature level of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cluster {
    pub(crate) cluster: ClusterId,
    pub(crate) partitions: u32,
    pub(crate) replicas: u8,
    pub(crate) feature_level: u32,
    /// The retention time of the trash in seconds. With `None`, the trash is off and has neither entries nor
    /// exclusions. Every removal reads this record anyway, so it then costs no further key.
    pub(crate) trash_keep_s: Option<u64>,
    /// Since when mounts show `.cairn-trash`, if they do.
    pub(crate) trash_shown: Option<Stamp>,
}

/// A counter, or any other number that is stored under a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Number(pub(crate) u64);

impl Record for Cluster {
    const NAME: &'static str = "cluster";

    fn version(&self) -> u8 {
        if self.trash_shown.is_some() { 3 } else { 1 + u8::from(self.trash_keep_s.is_some()) }
    }

    /// Version 2 adds `{retention time u64}`. Version 3 adds `{optional retention time u64}{stamp}` instead.
    fn write(&self, out: &mut Writer) {
        v1::write_cluster(self, out);
        match self.trash_shown {
            Some(since) => {
                write_optional(out, self.trash_keep_s, Writer::u64);
                Stamp::write(out, since);
            }
            None => self.trash_keep_s.into_iter().for_each(|seconds| out.u64(seconds)),
        }
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        match version {
            1 => v1::read_cluster(input),
            2 => {
                let cluster = v1::read_cluster(input)?;
                Some(Self { trash_keep_s: Some(input.u64()?), ..cluster })
            }
            3 => {
                let (cluster, trash_keep_s) = (v1::read_cluster(input)?, optional(input, Reader::u64)?);
                Some(Self { trash_keep_s, trash_shown: Some(Stamp::read(input)?), ..cluster })
            }
            _ => None,
        }
    }
}

impl Record for Number {
    const NAME: &'static str = "number";

    fn write(&self, out: &mut Writer) {
        v1::write_number(*self, out);
    }

    fn read(version: u8, input: &mut Reader<'_>) -> Option<Self> {
        match version {
            1 => v1::read_number(input),
            _ => None,
        }
    }
}

/// Cluster: `{cluster u128}{partitions u32}{replicas u8}{feature level u32}`. Number: `{u64}`.
mod v1 {
    use super::*;

    pub(super) fn write_cluster(cluster: &Cluster, out: &mut Writer) {
        out.u128(cluster.cluster.0);
        out.u32(cluster.partitions);
        out.u8(cluster.replicas);
        out.u32(cluster.feature_level);
    }

    pub(super) fn read_cluster(input: &mut Reader<'_>) -> Option<Cluster> {
        Some(Cluster {
            cluster: ClusterId(input.u128()?),
            partitions: input.u32()?,
            replicas: input.u8()?,
            feature_level: input.u32()?,
            trash_keep_s: None,
            trash_shown: None,
        })
    }

    pub(super) fn write_number(number: Number, out: &mut Writer) {
        out.u64(number.0);
    }

    pub(super) fn read_number(input: &mut Reader<'_>) -> Option<Number> {
        input.u64().map(Number)
    }
}
