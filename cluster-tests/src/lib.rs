//! The harness that runs clusters of real processes, and the tools of the tests: the power-loss layer that turns a kill
//! into a power loss, the checker of histories, and the oracles. No program links this crate.
//!
//! The crate depends on neither the client nor the servers, so a change to them does not compile it again. For that
//! reason it includes the source of the CSI messages. Tests that need product code belong to `cairn-linked`.

pub mod budgets;
pub mod checker;
#[allow(dead_code, reason = "the driver uses more of this module than the tests do")]
#[path = "../../csi-driver/src/messages/mod.rs"]
pub mod csi_messages;
pub mod harness;
pub mod oracle;
pub mod power_loss;
