//! The commands that control how a cluster stores data and metadata.

pub(crate) mod class;
mod class_list;
pub(crate) mod defrag;
pub(crate) mod feature_level;
pub(crate) mod meta;
pub(crate) mod plan;
pub(crate) mod replicas;
