//! `cairnctl df`: shows how much can be written, and what takes the rest.

use cairn_admin::cluster_report::AccountView;
use cairn_proto::protocol::account::SpaceAccount;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::typed;

use crate::admin::{RETRY_DELAY, STATUS_TIMEOUT, repeat};
use crate::error::ControlError;
use crate::output;
use crate::target::Listing;

/// Prints the account. A new leader is given time to hear from the disks, and a slow one to examine the blocks.
pub(crate) async fn run(arguments: &Listing) -> Result<(), ControlError> {
    let (client, request) = (arguments.target.client()?, typed!(AdminRequest::Account));
    let ask = || client.request("report the space", &request);
    let is_early = |SpaceAccount { room, contents, .. }: &SpaceAccount| {
        room.silent_disks == 0 && (room.unreported_disks > 0 || contents.is_none())
    };
    let account = repeat(STATUS_TIMEOUT, RETRY_DELAY, ask, |answer| answer.as_ref().is_ok_and(is_early)).await?;
    output::show(&AccountView::of(&account), arguments.json);
    Ok(())
}
