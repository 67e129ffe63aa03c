//! Formats the paths, the amounts and the remarks that the `trash` commands print.

use std::path::Path;

use cairn_admin::cluster_report::{bytes, quantity};
use cairn_client::api::Client;

use crate::output;
use crate::snapshots::copies::display::path_text;

/// Returns a path as JSON has it. For text, its control characters must still be escaped.
pub(super) fn text_of(path: impl AsRef<Path>) -> String {
    path_text(path.as_ref().as_os_str().as_encoded_bytes())
}

pub(super) fn amount(entries: u64, size: u64) -> String {
    format!("{}, {}", quantity(entries, "entry", "entries"), bytes(size))
}

/// Tells a confined client that the trash may hold more. The leader does not reveal whether it does.
pub(super) fn remark_on_grant(client: &Client) {
    if client.is_in_subdirectory() {
        output::remark(
            "cairnctl: this client sees only what was removed while its grant covered it; \
             older entries need root on a client that is not confined to a directory",
        );
    }
}
