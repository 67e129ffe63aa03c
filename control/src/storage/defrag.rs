//! `cairnctl defrag`: shows the progress of defragmentation, or switches it on or off. The JSON field names are a stable
//! interface: fields may be added, but are never renamed.

use cairn_admin::cluster_report::{bytes, counted};
use cairn_proto::printable::Printable;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::defrag::{DefragStatus, DefragWork, MAX_COUNTED};
use cairn_proto::typed;
use clap::Args;
use serde::Serialize;

use crate::error::ControlError;
use crate::output;
use crate::target::Target;

/// `cairnctl defrag`
#[derive(Args)]
pub(crate) struct DefragArguments {
    #[command(flatten)]
    target: Target,
    /// Switch defragmentation on. It is on by default.
    #[arg(long, conflicts_with = "off")]
    on: bool,
    /// Switch defragmentation off until it is switched on again.
    #[arg(long)]
    off: bool,
    /// Print the output as JSON.
    #[arg(long)]
    json: bool,
}

/// Applies `--on` or `--off`, and prints the state.
pub(crate) async fn run(arguments: &DefragArguments) -> Result<(), ControlError> {
    let message = typed!(AdminRequest::Defrag { enable: (arguments.on || arguments.off).then_some(arguments.on) });
    let (client, what) = (arguments.target.client()?, "control defragmentation");
    let status = client.request(what, &message).await?;
    let shared_with_snapshots = client.request(what, &typed!(AdminRequest::SharedRanges)).await?;
    let text = format!("{}{}", text(&status), shared_text(shared_with_snapshots));
    output::show_as(&View { status, scanning: false, shared_with_snapshots }, arguments.json, text);
    Ok(())
}

/// The state as it is printed.
#[derive(Serialize)]
struct View {
    #[serde(flatten)]
    status: DefragStatus,
    /// Always false. Scripts wait for that before they trust `queued`.
    scanning: bool,
    /// The number of ranges that wait for the deletion of snapshots.
    shared_with_snapshots: u64,
}

fn shared_text(ranges: u64) -> String {
    let at_least = if ranges < MAX_COUNTED { "" } else { "at least " };
    match ranges {
        0 => String::new(),
        _ => format!("\nRanges that wait until the snapshots that share them are deleted: {at_least}{ranges}."),
    }
}

fn text(status: &DefragStatus) -> String {
    let DefragWork { merged_extents, relocated_blocks, written_bytes } = status.done;
    let state = match &status.waits_for {
        _ if !status.enabled => "off; switch it on with `cairnctl defrag --on`".to_owned(),
        Some(reason) => format!("waiting: {}", Printable(reason)),
        None if status.queued > 0 => "on".to_owned(),
        None => "on and has nothing to do".to_owned(),
    };
    let at_least = if status.queued < MAX_COUNTED { "" } else { "at least " };
    format!(
        "Defragmentation is {state}.\nRanges and blocks to examine: {at_least}{}.\nSince the last leader change: \
         {} merged, {} relocated, {} written.",
        status.queued,
        counted(merged_extents, "extent"),
        counted(relocated_blocks, "block"),
        bytes(written_bytes)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_gives_the_state_and_the_json_keeps_its_names() {
        let done = DefragWork { merged_extents: 12, relocated_blocks: 1, written_bytes: 100 };
        let idle = DefragStatus { enabled: true, queued: 0, waits_for: None, done };
        let says = |status: DefragStatus, part: &str| assert!(text(&status).contains(part), "{}", text(&status));
        says(idle.clone(), "is on and has nothing to do.");
        says(idle.clone(), "12 extents merged, 1 block relocated");
        says(DefragStatus { enabled: false, ..idle.clone() }, "is off");
        says(DefragStatus { waits_for: Some("c1 is full".into()), ..idle.clone() }, "is waiting: c1 is full.");
        says(DefragStatus { queued: MAX_COUNTED - 1, ..idle.clone() }, "examine: 99999.");
        says(DefragStatus { queued: MAX_COUNTED, ..idle.clone() }, "at least 100000.");
        assert!(shared_text(0).is_empty() && shared_text(MAX_COUNTED - 1).ends_with("deleted: 99999."));
        assert!(shared_text(MAX_COUNTED).ends_with("deleted: at least 100000."));
        let expected = serde_json::json!({
            "enabled": true, "scanning": false, "queued": 0, "waits_for": null, "shared_with_snapshots": 3,
            "done": { "merged_extents": 12, "relocated_blocks": 1, "written_bytes": 100 },
        });
        assert_eq!(
            serde_json::to_value(View { status: idle, scanning: false, shared_with_snapshots: 3 }).unwrap(),
            expected
        );
    }
}
