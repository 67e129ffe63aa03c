//! `cairnctl feature-level`: shows the format of the metadata. The JSON field names are a stable interface: fields may
//! be added, but are never renamed.

use clap::Args;

use crate::admin::BUSY_TIMEOUT;
use crate::error::ControlError;
use crate::output;
use crate::target::Target;

/// `cairnctl feature-level`
#[derive(Args)]
pub(crate) struct FeatureLevelArguments {
    #[command(flatten)]
    target: Target,
    /// This has no effect, because the metadata servers migrate to the newest format when they start.
    #[arg(long)]
    raise: bool,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// Shows the level. A leader gives its status only at the newest format.
pub(crate) async fn run(arguments: &FeatureLevelArguments) -> Result<(), ControlError> {
    let level = arguments.target.client()?.status(BUSY_TIMEOUT).await?.1.feature_level;
    let view = serde_json::json!({ "feature_level": level, "newest": level, "older": [] });
    output::show_as(&view, arguments.json, format!("feature level {level}, the newest"));
    Ok(())
}
