//! `cairnctl node drain`, `undrain` and `weight` for chunk servers, and `cairnctl disk`. The cluster moves
//! the data automatically. A waiting command only polls the progress, so it can be interrupted and run again.

use std::time::{Duration, Instant};

use cairn_proto::ids::DiskId;
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::plan::Change;
use cairn_proto::protocol::weights::{FULL_WEIGHT, Weighed, WeightStatus};
use cairn_proto::typed;
use cairn_runtime::help_text::examples;
use clap::{Args, Subcommand};

use super::disk_list;
use super::local_disks::{AddArguments, RemoveArguments, run_add, run_remove};
use crate::admin::{AdminClient, BUSY_TIMEOUT, POLL_INTERVAL, names};
use crate::error::ControlError;
use crate::output;
use crate::output::progress::Progress;
use crate::storage::class;
use crate::storage::plan::Preview;
use crate::target::{Listing, Target};

/// `cairnctl node drain`
#[derive(Args)]
pub(crate) struct DrainArguments {
    #[command(flatten)]
    target: Target,
    /// The chunk servers, as shown by `cairnctl status`, or their machines.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Wait until all data has moved to other servers. If you press Ctrl-C, the command exits but the drain continues.
    /// Run the command again to resume waiting.
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    preview: Preview,
}

/// `cairnctl node undrain`
#[derive(Args)]
pub(crate) struct UndrainArguments {
    #[command(flatten)]
    target: Target,
    /// The chunk servers or their machines.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    #[command(flatten)]
    preview: Preview,
}

/// `cairnctl node weight`
#[derive(Args)]
pub(crate) struct WeightArguments {
    #[command(flatten)]
    target: Target,
    /// The chunk server or its machine.
    #[arg(value_name = "NAME")]
    name: String,
    /// The percentage of the server's capacity that counts when the cluster distributes data.
    #[arg(value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(1..=i64::from(FULL_WEIGHT)))]
    percent: u32,
    #[command(flatten)]
    preview: Preview,
}

/// `cairnctl disk …`
#[derive(Subcommand)]
pub(crate) enum DiskCommand {
    /// List the disks of all chunk servers, with their numbers, labels, states, usage and locations.
    #[command(after_help = examples(&[("List the disks as JSON", "cairnctl disk list --json")]))]
    List(Listing),
    /// Add disks to this machine's chunk server.
    #[command(after_help = examples(&[("Add a disk that is mounted at /mnt/new", "cairnctl disk add /mnt/new/cairn")]))]
    Add(AddArguments),
    /// Remove a drained disk from this machine's chunk server.
    ///
    /// The command fails while any block still depends on the disk.
    #[command(after_help = examples(&[("Remove a disk that has been drained", "cairnctl disk remove /mnt/old/cairn")]))]
    Remove(RemoveArguments),
    /// Move all data off the given disks, so that these disks can be removed.
    ///
    /// The disks keep serving data while they are being drained.
    #[command(after_help = examples(&[("Drain disk 7, and wait until it is empty", "cairnctl disk drain --wait 7")]))]
    Drain {
        #[command(flatten)]
        target: Target,
        /// The disk IDs, as shown by `cairnctl disk list`.
        #[arg(required = true, value_name = "DISK")]
        disks: Vec<u32>,
        /// Wait until all data has moved to other disks. If you press Ctrl-C, the command exits but the drain
        /// continues.
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        preview: Preview,
    },
    /// Label disks as hard disks or SSDs, or remove their label.
    ///
    /// A labelled disk stores only the data of the storage classes that name its label. Other data moves off it.
    #[command(after_help = examples(&[("Label disks 7 and 8 as hard disks", "cairnctl disk label 7 8 hdd")]))]
    Label(class::LabelArguments),
    /// Allow drained disks to store data again.
    #[command(after_help = examples(&[("Cancel the drain of disk 7", "cairnctl disk undrain 7")]))]
    Undrain {
        #[command(flatten)]
        target: Target,
        /// The disk IDs.
        #[arg(required = true, value_name = "DISK")]
        disks: Vec<u32>,
        #[command(flatten)]
        preview: Preview,
    },
}

/// Starts moving the data of chunk servers to other servers.
pub(crate) async fn drain(arguments: &DrainArguments) -> Result<(), ControlError> {
    let client = arguments.target.client()?;
    if start_drain(&client, &arguments.preview, servers(&client, &arguments.names).await?, arguments.wait).await? {
        output::line("you can now remove each drained server with `cairnctl node remove NAME`");
    }
    Ok(())
}

/// Allows drained chunk servers to store data again.
pub(crate) async fn undrain(arguments: &UndrainArguments) -> Result<(), ControlError> {
    let client = arguments.target.client()?;
    cancel_drain(&client, &arguments.preview, servers(&client, &arguments.names).await?).await
}

/// Sets the percentage of a chunk server's capacity that counts for data placement.
pub(crate) async fn set_weight(arguments: &WeightArguments) -> Result<(), ControlError> {
    let (client, percent) = (arguments.target.client()?, arguments.percent);
    let of = servers(&client, std::slice::from_ref(&arguments.name)).await?;
    if change_weight(&client, &arguments.preview, "change the weight", of, percent).await? {
        output::line(format!("{} now receives data as if it had {percent}% of its capacity", arguments.name));
    }
    Ok(())
}

/// Runs a `disk` command.
pub(crate) async fn run(command: &DiskCommand) -> Result<(), ControlError> {
    let of = |disks: &[u32]| disks.iter().map(|disk| Weighed::Disk(DiskId(*disk))).collect();
    match command {
        DiskCommand::List(listing) => disk_list::run(listing).await,
        DiskCommand::Drain { target, disks, wait, preview } => {
            if start_drain(&target.client()?, preview, of(disks), *wait).await? {
                output::line(
                    "you can now remove each drained disk by running `cairnctl disk remove DIR` on its machine",
                );
            }
            Ok(())
        }
        DiskCommand::Label(arguments) => class::label(arguments).await,
        DiskCommand::Add(arguments) => run_add(arguments).await,
        DiskCommand::Remove(arguments) => run_remove(arguments).await,
        DiskCommand::Undrain { target, disks, preview } => cancel_drain(&target.client()?, preview, of(disks)).await,
    }
}

/// Shows the plan for a new weight, and sets the weight. Returns false after a dry run.
async fn change_weight(
    client: &AdminClient,
    preview: &Preview,
    what: &'static str,
    of: Vec<Weighed>,
    percent: u32,
) -> Result<bool, ControlError> {
    if !preview.show(client, Change::Weight(of.clone(), percent)).await? {
        return Ok(false);
    }
    client.request(what, &typed!(AdminRequest::SetWeight { of, percent })).await.map(|()| true)
}

async fn servers(client: &AdminClient, names: &[String]) -> Result<Vec<Weighed>, ControlError> {
    let (_, status) = client.status(BUSY_TIMEOUT).await?;
    Ok(names::chunk_servers(&status, names).into_iter().map(Weighed::Server).collect())
}

fn named(of: &[Weighed]) -> String {
    let name = |of: &Weighed| match of {
        Weighed::Server(name) => name.clone(),
        Weighed::Disk(disk) => format!("disk {disk}"),
    };
    of.iter().map(name).collect::<Vec<_>>().join(", ")
}

/// Starts draining servers or disks. Returns true if the function waited for the drain to finish.
async fn start_drain(
    client: &AdminClient,
    preview: &Preview,
    of: Vec<Weighed>,
    waits: bool,
) -> Result<bool, ControlError> {
    if !change_weight(client, preview, "start the drain", of.clone(), 0).await? {
        return Ok(false);
    }
    if waits {
        wait(client, &of).await?;
        output::line(format!("drained: {}", named(&of)));
    } else {
        output::line(
            "the data is moving to other disks; `cairnctl status` shows the progress, and `--wait` waits \
            until it has moved",
        );
    }
    Ok(waits)
}

/// Restores the full weight of servers or disks, so that they receive data again.
async fn cancel_drain(client: &AdminClient, preview: &Preview, of: Vec<Weighed>) -> Result<(), ControlError> {
    if change_weight(client, preview, "cancel the drain", of, FULL_WEIGHT).await? {
        output::line(
            "the weight is 100% again; a disk's share of the data depends on both its own weight and its server's, \
             as `cairnctl disk list` shows",
        );
    }
    Ok(())
}

/// Shows the progress of a drain until all data has moved.
async fn wait(client: &AdminClient, of: &[Weighed]) -> Result<(), ControlError> {
    let mut progress = Progress::new();
    progress.step(format!("moving data off {}", named(of)));
    let (mut started, mut reported) = (None, None);
    loop {
        let known = client.follow("report the progress", &typed!(AdminRequest::Weights)).await?;
        let drained: Vec<&WeightStatus> =
            known.iter().filter(|status| status.percent == 0 && of.contains(&status.of)).collect();
        if let Some(gone) = of.iter().find(|of| !drained.iter().any(|status| status.of == **of)) {
            return Err(ControlError::NotDrained { name: named(std::slice::from_ref(gone)) });
        }
        let sum = |of: fn(&WeightStatus) -> u32| drained.iter().map(|status| u64::from(of(status))).sum::<u64>();
        let (left, before) = (sum(|status| status.partitions), sum(|status| status.partitions_before));
        if left == 0 {
            progress.finish();
            return Ok(());
        }
        let waits_for = drained.iter().find_map(|status| status.waits_for.clone());
        if reported != waits_for {
            if let Some(reason) = &waits_for {
                progress.note(&format!("waiting: {reason}"));
            }
            reported = waits_for;
        }
        let (since, first) = *started.get_or_insert((Instant::now(), left));
        progress.part(before.saturating_sub(left), before, time_left(first, left, since.elapsed()));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Estimates the remaining time from the average rate since the wait began. Returns `None` if nothing has moved yet.
fn time_left(first: u64, left: u64, elapsed: Duration) -> Option<Duration> {
    let moved = first.checked_sub(left).filter(|moved| *moved > 0)?;
    Some(Duration::from_secs_f64(elapsed.as_secs_f64() * left as f64 / moved as f64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_takes_as_long_as_the_part_before() {
        let minute = Duration::from_secs(60);
        assert_eq!(time_left(1000, 1000, minute), None, "nothing has moved yet");
        assert_eq!(time_left(1000, 1200, minute), None, "more has come");
        assert_eq!(time_left(1000, 750, minute), Some(minute * 3));
        assert_eq!(time_left(1000, 0, minute), Some(Duration::ZERO));
    }
}
