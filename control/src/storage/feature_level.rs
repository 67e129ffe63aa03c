//! `cairnctl feature-level`: shows or raises the feature level, which determines what the metadata servers may store.
//! The JSON field names are a stable interface: fields may be added, but are never renamed.

use cairn_proto::protocol::admin::{AdminRequest, FeatureLevelStatus};
use cairn_proto::typed;
use clap::Args;
use serde::Serialize;

use crate::admin::{BUSY_TIMEOUT, CHANGE_TIMEOUT};
use crate::error::ControlError;
use crate::output;
use crate::target::Target;

/// `cairnctl feature-level`
#[derive(Args)]
pub(crate) struct FeatureLevelArguments {
    #[command(flatten)]
    target: Target,
    /// Raise the feature level to the highest level that all metadata servers support. This cannot be undone, and older
    /// versions of Cairn cannot read the metadata afterwards.
    #[arg(long)]
    raise: bool,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// The output of the command, which is printed as text or as JSON.
#[derive(Serialize)]
struct Report {
    /// The current feature level.
    feature_level: u32,
    /// The highest level that the leader supports.
    newest: u32,
    /// The metadata servers that prevent raising the level to `newest`.
    older: Vec<OlderServer>,
}

#[derive(Serialize)]
struct OlderServer {
    name: String,
    /// The highest level that the server supports, or null if the server does not respond.
    newest: Option<u32>,
}

/// Shows or raises the level.
pub(crate) async fn run(arguments: &FeatureLevelArguments) -> Result<(), ControlError> {
    let (client, raise) = (arguments.target.client()?, arguments.raise);
    let what = if raise { "raise the feature level" } else { "report the feature level" };
    let (leader, _) = client.status(BUSY_TIMEOUT).await?;
    let request = typed!(AdminRequest::FeatureLevel { raise });
    let report = Report::of(client.query_at(leader, what, &request, CHANGE_TIMEOUT).await?);
    output::show_as(&report, arguments.json, report.text());
    Ok(())
}

impl Report {
    fn of(status: FeatureLevelStatus) -> Self {
        let older = status.older.into_iter().map(|(name, newest)| OlderServer { name, newest });
        Self { feature_level: status.level, newest: status.newest, older: older.collect() }
    }

    fn text(&self) -> String {
        let mut text = format!("feature level {}", self.feature_level);
        if self.feature_level >= self.newest {
            text.push_str(", the newest");
            return text;
        }
        text.push_str(&format!(", the newest is {}", self.newest));
        for server in &self.older {
            text.push_str(&match server.newest {
                Some(newest) => {
                    format!("\n  {} supports only level {newest}: update it to a newer release", server.name)
                }
                None => format!("\n  {} does not respond: start or replace it", server.name),
            });
        }
        if self.older.is_empty() {
            text.push_str("; all metadata servers support it, so you can raise the level with --raise");
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(level: u32, older: Vec<(String, Option<u32>)>) -> String {
        Report::of(FeatureLevelStatus { level, newest: 2, older }).text()
    }

    #[test]
    fn the_text_says_what_to_do() {
        assert_eq!(text(2, vec![]), "feature level 2, the newest");
        assert!(text(1, vec![]).ends_with("raise the level with --raise"));
        let hindered = text(1, vec![("meta2".into(), Some(1)), ("meta3".into(), None)]);
        assert!(
            hindered.contains("meta2 supports only level 1: update") && hindered.contains("meta3 does not respond")
        );
    }
}
