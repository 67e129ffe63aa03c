//! Reports background work that cannot continue. The JSON field names are a stable interface: fields may be added but
//! never renamed.

use cairn_proto::protocol::waiting_work::{WaitingWork, WorkKind};
use serde::Serialize;

/// Background work that waits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct WaitingView {
    /// "copying", "conversion" or "defragmentation".
    pub work: &'static str,
    /// Why it waits.
    pub cause: String,
    /// What lets it continue.
    pub remedy: String,
    #[serde(skip)]
    pub kind: WorkKind,
}

impl WaitingView {
    pub fn of(waiting: &WaitingWork) -> Self {
        let work = match waiting.kind {
            WorkKind::Copying => "copying",
            WorkKind::Conversion => "conversion",
            WorkKind::Defragmentation => "defragmentation",
        };
        Self { work, cause: waiting.cause.clone(), remedy: waiting.remedy.clone(), kind: waiting.kind }
    }
}
