//! What administrators are told of a cluster: by `cairnctl status`, and by the status page of metadata servers. It is
//! made of what the leader answers ([`details`]), as one structure for people and for JSON ([`report`]), with what is
//! wrong and what to do about it ([`health`]).

mod certificates;
mod copies;
pub mod details;
mod drains;
pub mod health;
mod programs;
mod repair;
pub mod report;
mod slow_disks;
mod space;
pub mod text;

pub use details::Details;
pub use health::{Assessed, Health, assess};
pub use report::{MountReport, NodeReport, Report};
pub use text::{bytes, counted, json_text, some_of};
