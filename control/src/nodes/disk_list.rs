//! `cairnctl disk list`. The JSON field names are a stable interface: fields may be added, but are never renamed.

use cairn_admin::cluster_report::{bytes, table};
use cairn_proto::pools::DiskLabel;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::admin::{AdminRequest, ClusterStatus};
use cairn_proto::protocol::plan::{DiskCondition, DiskPlace, ListedDisk};
use cairn_proto::typed;
use serde::Serialize;

use crate::admin::BUSY_TIMEOUT;
use crate::error::ControlError;
use crate::output;
use crate::target::Listing;

const HEADINGS: [&str; 12] =
    ["DISK", "SERVER", "LABEL", "STATE", "WEIGHT", "CAPACITY", "USED", "FREE", "UUID", "DOMAIN", "DEVICE", "DIRECTORY"];

/// A disk. The sizes are null unless the disk works and its server is up.
#[derive(Serialize)]
struct DiskView {
    disk: u32,
    server: String,
    label: &'static str,
    state: &'static str,
    weight_percent: u32,
    capacity_bytes: Option<u64>,
    /// The bytes that are not free, including the write reserve and other files on the same file system.
    used_bytes: Option<u64>,
    free_bytes: Option<u64>,
    uuid: String,
    failure: Option<String>,
    failure_domain: Option<String>,
    /// Like the directory, this is null unless the server is up and can report it.
    device: Option<String>,
    directory: Option<String>,
}

impl DiskView {
    fn of(
        ListedDisk { disk, uuid, server, label, percent, partitions, condition }: ListedDisk,
        status: &ClusterStatus,
        places: &[DiskPlace],
    ) -> Self {
        let failure_domain = status.chunk.iter().find(|it| it.name == server).map(|it| it.failure_domain.clone());
        let place = places.iter().find(|place| place.disk == disk);
        let working = match (percent, partitions) {
            (0, 0) => "drained",
            (0, _) => "draining",
            _ => "up",
        };
        let (state, space, failure) = match condition {
            DiskCondition::Working { capacity_bytes, free_bytes } => {
                (working, Some((capacity_bytes, free_bytes)), None)
            }
            DiskCondition::Failed(reason) => ("failed", None, Some(reason)),
            DiskCondition::Down => ("down", None, None),
            DiskCondition::Unreported => ("unknown", None, None),
        };
        Self {
            disk: disk.0,
            server,
            label: DiskLabel::word(label),
            state,
            weight_percent: percent,
            capacity_bytes: space.map(|(capacity, _)| capacity),
            used_bytes: space.map(|(capacity, free)| capacity.saturating_sub(free)),
            free_bytes: space.map(|(_, free)| free),
            uuid: uuid.to_string(),
            failure,
            failure_domain,
            device: place.and_then(|place| place.device.clone()),
            directory: place.map(|place| place.directory.clone()),
        }
    }

    fn cells(&self) -> [String; 12] {
        let unknown = || "unknown".to_owned();
        let text = |text: &Option<String>| text.clone().unwrap_or_else(unknown);
        let share = |(used, capacity): (u64, u64)| format!("{:.0}%", used as f64 * 100.0 / capacity.max(1) as f64);
        [
            self.disk.to_string(),
            self.server.clone(),
            self.label.to_owned(),
            self.state.to_owned(),
            format!("{}%", self.weight_percent),
            self.capacity_bytes.map_or_else(unknown, bytes),
            self.used_bytes.zip(self.capacity_bytes).map_or_else(unknown, share),
            self.free_bytes.map_or_else(unknown, bytes),
            self.uuid.clone(),
            text(&self.failure_domain),
            text(&self.device),
            text(&self.directory),
        ]
    }
}

/// Prints the disks of all chunk servers.
pub(super) async fn run(Listing { target, json }: &Listing) -> Result<(), ControlError> {
    let (client, what) = (target.client()?, "list the disks");
    let (leader, status) = client.status(BUSY_TIMEOUT).await?;
    let disks = client.request_at(leader, what, &typed!(AdminRequest::Disks)).await?;
    let places = client.request_at(leader, what, &typed!(AdminRequest::DiskPlaces)).await?;
    let views = Vec::from_iter(disks.into_iter().map(|disk| DiskView::of(disk, &status, &places)));
    output::show_as(&views, *json, text(&views));
    Ok(())
}

fn text(views: &[DiskView]) -> String {
    let rows = [HEADINGS.map(str::to_owned)].into_iter().chain(views.iter().map(DiskView::cells));
    let failure =
        |view: &DiskView| Some(format!("disk {} has failed: {}", view.disk, Printable(view.failure.as_ref()?)));
    Vec::from_iter(table(rows, &[]).into_iter().chain(views.iter().filter_map(failure))).join("\n")
}
