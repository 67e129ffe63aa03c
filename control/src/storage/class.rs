//! `cairnctl class …` and `cairnctl disk label`: sets the storage class of directories, and the labels of disks.

use cairn_proto::ids::{DiskId, PoolId};
use cairn_proto::limits::MAX_REPLICAS;
use cairn_proto::pools::{Code, DiskLabel};
use cairn_proto::protocol::admin::AdminRequest;
use cairn_proto::protocol::plan::Change;
use cairn_proto::typed;
use cairn_runtime::help_text::examples;
use clap::{Args, Subcommand, ValueEnum};

use super::class_list::ClassesView;
use super::plan::Preview;
use super::replicas::{DirectoryArguments, NewClass};
use crate::error::ControlError;
use crate::output;
use crate::snapshots::interval;
use crate::target::{Listing, Target};

/// `cairnctl class …`
#[derive(Subcommand)]
pub(crate) enum ClassCommand {
    /// Set the storage class for the files in a directory and its subdirectories.
    ///
    /// The cluster converts existing files in the background. An option that is not given keeps the value in the
    /// directory's own class.
    #[command(after_help = examples(&[
        ("Survive two failures in 1.5 times the space", "cairnctl class set /data 4+2"),
        ("Keep three replicas on SSDs", "cairnctl class set /db 3 --disks ssd"),
        ("Code data on hard disks when it is a week old", "cairnctl class set /archive 8+3 --disks hdd --after 7d"),
    ]))]
    Set {
        #[command(flatten)]
        directory: DirectoryArguments,
        /// A number of replicas, or one of the erasure codes 2+1, 4+2 and 8+3. Each replica or shard needs its own
        /// chunk server.
        #[arg(value_parser = parse_pool)]
        class: PoolId,
        /// Use the disks that have this label [default: unchanged, and at first `none`]
        #[arg(long, value_name = "LABEL")]
        disks: Option<Label>,
        /// Keep data as replicas on the disks without a label for this long, such as 12h or 7d, or `none`. This needs
        /// an erasure code or a label [default: unchanged, and at first `none`]
        #[arg(long, value_name = "INTERVAL", value_parser = parse_delay)]
        after: Option<u32>,
    },
    /// Make a directory inherit the storage class of its parent again.
    #[command(after_help = examples(&[("Remove the class of a directory", "cairnctl class unset /data")]))]
    Unset(DirectoryArguments),
    /// List the directories that have their own storage class, the failures that they tolerate, and the disk labels.
    #[command(after_help = examples(&[("Show all classes", "cairnctl class list")]))]
    List(Listing),
}

/// `cairnctl disk label`
#[derive(Args)]
pub(crate) struct LabelArguments {
    #[command(flatten)]
    target: Target,
    /// The disk IDs, as shown by `cairnctl disk list`.
    #[arg(required = true, value_name = "DISK")]
    disks: Vec<u32>,
    /// The label.
    label: Label,
    #[command(flatten)]
    preview: Preview,
}

/// A disk label, or the lack of one.
#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Label {
    None,
    Hdd,
    Ssd,
}

impl Label {
    fn stored(self) -> Option<DiskLabel> {
        DiskLabel::CHOICES[self as usize]
    }
}

fn parse_pool(text: &str) -> Result<PoolId, String> {
    let replicas = text.parse().ok().filter(|replicas| (1..=MAX_REPLICAS).contains(replicas));
    let code = Code::ALL.into_iter().find(|code| code.to_string() == text);
    let pool = code.map(PoolId::with_code).or(replicas.map(PoolId::with_replicas));
    pool.ok_or_else(|| format!("expected a number of replicas from 1 to {MAX_REPLICAS}, or 2+1, 4+2 or 8+3"))
}

fn parse_delay(text: &str) -> Result<u32, String> {
    if text == "none" {
        return Ok(0);
    }
    u32::try_from(interval::parse(text)?).map_err(|_| "the delay must be shorter than 136 years".to_owned())
}

/// Runs a `class` command.
pub(crate) async fn run(command: &ClassCommand) -> Result<(), ControlError> {
    match command {
        ClassCommand::Set { directory, class, disks, after } => {
            change(directory, Some(NewClass { pool: *class, label: disks.map(Label::stored), after_s: *after })).await
        }
        ClassCommand::Unset(directory) => change(directory, None).await,
        ClassCommand::List(Listing { target, json }) => {
            output::show(&ClassesView::fetch(&target.client()?).await?, *json);
            Ok(())
        }
    }
}

async fn change(directory: &DirectoryArguments, class: Option<NewClass>) -> Result<(), ControlError> {
    let request = |path, class| typed!(AdminRequest::SetClass { path, class });
    let Some(client) = directory.change("change the storage class", class, request).await? else { return Ok(()) };
    let view = ClassesView::fetch(&client).await?;
    output::show(&view, false);
    if view.has_backups {
        output::line(
            "metadata backups retain the blocks that the conversion replaces, so the used space grows until they \
             expire; take a new backup afterwards, and remove the older ones with `cairnctl meta forget`",
        );
    }
    Ok(())
}

/// Sets or removes the label of disks.
pub(crate) async fn label(arguments: &LabelArguments) -> Result<(), ControlError> {
    let (client, label) = (arguments.target.client()?, arguments.label.stored());
    let disks: Vec<DiskId> = arguments.disks.iter().copied().map(DiskId).collect();
    if !arguments.preview.show(&client, Change::Label(disks.clone(), label)).await? {
        return Ok(());
    }
    client.request("label the disks", &typed!(AdminRequest::LabelDisks { disks, label })).await?;
    output::line("data moves to the right disks in the background; follow it with `cairnctl status`");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_supported_classes_and_delays_are_accepted() {
        assert_eq!(["1", "8", "4+2"].map(|text| parse_pool(text).unwrap().0), [0x101, 0x108, 0x114]);
        assert!(["0", "9", "3+2", "4+", ""].iter().all(|text| parse_pool(text).is_err()));
        assert_eq!(parse_delay("4294967295s"), Ok(u32::MAX));
        assert!(parse_delay("4294967296s").is_err());
        assert_eq!(
            [Label::None, Label::Hdd, Label::Ssd].map(|label| DiskLabel::word(label.stored())),
            ["none", "hdd", "ssd"]
        );
    }
}
