//! What a change of the placement would do. The messages are part of the `Admin` service.

use serde::{Deserialize, Serialize};

/// A proposed change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change;

/// What a change would do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome;
