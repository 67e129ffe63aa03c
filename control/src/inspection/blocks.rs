//! Judges and sums up the blocks of a file for `cairnctl info`. A block counts once for each extent that refers to it.

use std::collections::{BTreeMap, BTreeSet};

use cairn_admin::cluster_report::{bytes, counted};
use cairn_proto::pools::DiskLabel;
use cairn_proto::printable::Printable;
use cairn_proto::protocol::inspection::{BlockPage, PlacedBlock, PlacedPart};
use serde::Serialize;

/// The data of a file.
#[derive(Default, Serialize)]
pub(super) struct DataView {
    /// The bytes that the metadata servers store.
    inline_bytes: u64,
    /// The number of blocks that have all their replicas or shards.
    healthy: u64,
    /// The number of blocks that lack some, but can be read.
    degraded: u64,
    unreadable: u64,
    /// The bytes of the file by the way in which they are stored.
    stored_as: BTreeMap<String, u64>,
    /// The number of replicas and shards on each server, by their state.
    servers: BTreeMap<String, BTreeMap<&'static str, u64>>,
    /// Each block, or null if that was not requested.
    blocks: Option<Vec<BlockView>>,
}

#[derive(Serialize)]
struct BlockView {
    offset: u64,
    length: u64,
    stored_as: String,
    health: &'static str,
    parts: Vec<PartView>,
}

#[derive(Serialize)]
struct PartView {
    server: String,
    disk: u32,
    shard: Option<u8>,
    state: &'static str,
}

/// Describes a way to store data. `code` has the form "4+2".
pub(super) fn storage_text(code: Option<String>, replicas: u8, label: Option<DiskLabel>) -> String {
    let text = code.map_or_else(|| counted(replicas.into(), "replica"), |code| format!("erasure code {code}"));
    if label.is_some() { format!("{text} on {}", DiskLabel::word(label)) } else { text }
}

impl DataView {
    pub(super) fn new(lists_blocks: bool) -> Self {
        Self { blocks: lists_blocks.then(Vec::new), ..Self::default() }
    }

    pub(super) fn add(&mut self, page: BlockPage) {
        self.inline_bytes += page.inline_bytes;
        for PlacedBlock { offset, length, pool, wanted, parts } in page.blocks {
            let present = parts.iter().filter(|part| part.is_present == Some(true));
            // During a move, two disks can have the same shard.
            let (count, needed) = match pool.code() {
                Some(code) => (BTreeSet::from_iter(present.map(|part| part.shard)).len(), code.data().into()),
                None => (present.count(), 1),
            };
            let (health, total) = match count {
                _ if count >= wanted.into() => ("healthy", &mut self.healthy),
                _ if count >= needed => ("degraded", &mut self.degraded),
                _ => ("unreadable", &mut self.unreadable),
            };
            *total += 1;
            let stored_as = storage_text(pool.code().map(|code| code.to_string()), wanted, pool.label());
            *self.stored_as.entry(stored_as.clone()).or_default() += length;
            let parts = Vec::from_iter(parts.into_iter().map(PartView::of));
            for part in &parts {
                *self.servers.entry(part.server.clone()).or_default().entry(part.state).or_default() += 1;
            }
            if let Some(blocks) = &mut self.blocks {
                blocks.push(BlockView { offset, length, stored_as, health, parts });
            }
        }
    }

    /// Returns the lines of the output, under their headings.
    pub(super) fn sections(&self) -> [(&'static str, Vec<String>); 3] {
        let Self { inline_bytes, healthy, degraded, unreadable, .. } = *self;
        let mut data = Vec::from_iter(self.stored_as.iter().map(|(how, size)| format!("{} with {how}", bytes(*size))));
        data.extend((inline_bytes > 0).then(|| format!("{} on the metadata servers", bytes(inline_bytes))));
        let mut blocks = vec![format!("{healthy} healthy, {degraded} degraded, {unreadable} unreadable")];
        blocks.extend(self.blocks.iter().flatten().map(|BlockView { offset, length, health, parts, .. }| {
            format!(
                "{length} bytes at {offset}, {health}: {}",
                Vec::from_iter(parts.iter().map(PartView::text)).join(", ")
            )
        }));
        let servers = self.servers.iter().map(|(server, states)| {
            let states = Vec::from_iter(states.iter().map(|(state, count)| format!("{count} {state}")));
            format!("{}: {}", Printable(server), states.join(", "))
        });
        [("data", data), ("blocks", blocks), ("servers", servers.collect())]
    }
}

impl PartView {
    fn of(PlacedPart { server, disk, shard, is_present }: PlacedPart) -> Self {
        let state = is_present.map_or("unreachable", |is_present| if is_present { "present" } else { "missing" });
        Self { server, disk: disk.0, shard, state }
    }

    fn text(&self) -> String {
        let shard = self.shard.map(|shard| format!("shard {shard} ")).unwrap_or_default();
        format!("{shard}{} on {} disk {}", self.state, Printable(&self.server), self.disk)
    }
}
