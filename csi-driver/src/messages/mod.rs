//! The messages of CSI version 1 and of the kubelet's plugin registration, with the field numbers of their
//! specifications. Only the fields that the driver uses are declared, so secrets are never decoded. Messages with the
//! same encoding share one type, and the alternatives of a `oneof` are optional fields.

// The specifications define the meaning of each field.
#![allow(missing_docs)]

mod controller;
mod identity;
mod node;
mod shared;

pub use controller::*;
pub use identity::*;
pub use node::*;
pub use shared::*;
