//! The S3 gateway, as administrators and as S3 clients use it.

mod administration;
mod calls;
mod clients;
mod limits;
mod races;
mod support;
mod tutorial;
