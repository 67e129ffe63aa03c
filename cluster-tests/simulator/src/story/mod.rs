//! Stories are failure scenarios with several dependent steps, such as replacing disks, wiping a server, or setting a
//! clock wrong by a year. They play while programs work and random faults occur. A run has at most one story. The files
//! here describe the stories as sequential code.

mod cloned_server;
mod contested_files;
mod defragmentation;
mod failed_clients;
mod failed_writeback;
mod few_contents;
mod file_locks;
mod folder_replicas;
mod full_metadata_disks;
mod handovers;
mod hanging_metadata;
mod jobs;
pub(crate) mod kind;
mod lost_server;
mod missing_disk;
mod quotas;
mod removals_at_failover;
mod replaced_disks;
mod server_outage;
mod slow_servers;
mod storage_classes;
mod streaming_writers;
mod swapped_files;
mod thin_links;
mod trash;
mod watched_names;
mod wiped_metadata;
mod wrong_clocks;

use crate::run::{Over, Run};
use crate::story::kind::Story;

/// Plays a story.
pub(crate) fn play(story: Story, run: &mut Run) -> Result<(), Over> {
    match story {
        Story::Plain | Story::Calm => Ok(()),
        Story::FolderReplicas => folder_replicas::play(run),
        Story::StorageClasses => storage_classes::play(run),
        Story::Handovers => handovers::play(run),
        Story::Defragmentation => defragmentation::play(run),
        Story::ReplacedDisks => replaced_disks::play(run),
        Story::MissingDisk => missing_disk::play(run),
        Story::LostServer => lost_server::play(run),
        Story::ClonedServer => cloned_server::play(run),
        Story::WipedMetadata => wiped_metadata::play(run),
        Story::FailedWriteback => failed_writeback::play(run),
        Story::HangingMetadata => hanging_metadata::play(run),
        Story::WrongClocks => wrong_clocks::play(run),
        Story::SlowServers => slow_servers::play(run),
        Story::ThinLinks => thin_links::play(run),
        Story::FewContents => few_contents::play(run),
        Story::StreamingWriters => streaming_writers::play(run),
        Story::ContestedFiles => contested_files::play(run),
        Story::Jobs => jobs::play(run),
        Story::FileLocks => file_locks::play(run),
        Story::SwappedFiles => swapped_files::play(run),
        Story::RemovalsAtFailover => removals_at_failover::play(run),
        Story::SilentClient => failed_clients::silence(run),
        Story::CrashedClient => failed_clients::kill(run),
        Story::ServerOutage => server_outage::play(run),
        Story::Trash => trash::play(run),
        Story::FullMetadataDisks => full_metadata_disks::play(run),
        Story::Quotas => quotas::play(run),
        Story::WatchedNames => watched_names::play(run),
    }
}
