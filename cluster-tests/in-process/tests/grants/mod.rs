//! What a grant allows, on the real metadata server in memory. `property` sends every kind of request and compares the
//! result with `model`. `privileges` has single cases for a modified client, and `mounts` for the real one.

pub(crate) mod client;
mod model;
mod mounts;
mod privileges;
mod property;
mod requests;
mod snapshots;
mod trash;
