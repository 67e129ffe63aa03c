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
    /// The number of blocks that have all their replicas or shards, each on a server of its own.
    healthy: u64,
    /// The number of blocks that are not healthy, but can be read.
    degraded: u64,
    unreadable: u64,
    /// How many of the degraded and unreadable blocks may be in a better state, because a server did not respond.
    unconfirmed: u64,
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
    unconfirmed: bool,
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

/// Returns how many replicas or different shards can each be assigned a server of their own.
fn independent(parts: &[&PlacedPart]) -> usize {
    /// Finds a shard for a server, and reassigns other servers if necessary.
    fn assign<'p>(
        parts: &[&PlacedPart],
        server: &'p str,
        servers: &mut BTreeMap<u8, &'p str>,
        tried: &mut BTreeSet<u8>,
    ) -> bool {
        for part in parts.iter().filter(|part| part.server == server) {
            let Some(shard) = part.shard else { return true };
            if tried.insert(shard)
                && servers.get(&shard).copied().is_none_or(|other| assign(parts, other, servers, tried))
            {
                servers.insert(shard, server);
                return true;
            }
        }
        false
    }
    let (all, mut servers) = (BTreeSet::from_iter(parts.iter().map(|part| part.server.as_str())), BTreeMap::new());
    all.into_iter().filter(|&server| assign(parts, server, &mut servers, &mut BTreeSet::new())).count()
}

impl DataView {
    pub(super) fn new(lists_blocks: bool) -> Self {
        Self { blocks: lists_blocks.then(Vec::new), ..Self::default() }
    }

    pub(super) fn add(&mut self, page: BlockPage) {
        self.inline_bytes += page.inline_bytes;
        for PlacedBlock { offset, length, pool, wanted, parts } in page.blocks {
            let judge = |if_unreachable: bool| {
                let present = Vec::from_iter(parts.iter().filter(|part| part.is_present.unwrap_or(if_unreachable)));
                // During a move, two disks can have the same shard.
                let different = BTreeSet::from_iter(present.iter().map(|part| part.shard)).len();
                let needed = pool.code().map_or(1, |code| code.data());
                (independent(&present) >= usize::from(wanted), different >= usize::from(needed))
            };
            let unconfirmed = judge(false) != judge(true);
            self.unconfirmed += u64::from(unconfirmed);
            let (health, total) = match judge(false) {
                (true, _) => ("healthy", &mut self.healthy),
                (_, true) => ("degraded", &mut self.degraded),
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
                blocks.push(BlockView { offset, length, stored_as, health, unconfirmed, parts });
            }
        }
    }

    /// Returns the lines of the output, under their headings.
    pub(super) fn sections(&self) -> [(&'static str, Vec<String>); 3] {
        let Self { inline_bytes, healthy, degraded, unreadable, unconfirmed, .. } = *self;
        let mut data = Vec::from_iter(self.stored_as.iter().map(|(how, size)| format!("{} with {how}", bytes(*size))));
        data.extend((inline_bytes > 0).then(|| format!("{} on the metadata servers", bytes(inline_bytes))));
        let mut blocks = vec![format!("{healthy} healthy, {degraded} degraded, {unreadable} unreadable")];
        if unconfirmed > 0 {
            blocks.push(format!("{unconfirmed} of them unconfirmed: a server did not respond; see `cairnctl status`"));
        }
        blocks.extend(self.blocks.iter().flatten().map(
            |BlockView { offset, length, health, unconfirmed, parts, .. }| {
                let suffix = if *unconfirmed { " (unconfirmed)" } else { "" };
                format!(
                    "{length} bytes at {offset}, {health}{suffix}: {}",
                    Vec::from_iter(parts.iter().map(PartView::text)).join(", ")
                )
            },
        ));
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

#[cfg(test)]
mod tests {
    use cairn_proto::ids::{DiskId, PoolId};
    use cairn_proto::pools::Code;

    use super::*;

    /// Each word lists the servers of one shard. The server `?` does not respond, and `-` lacks the shard.
    fn judged(shards: &str) -> (&'static str, bool) {
        let parts = shards.split(' ').zip(0_u8..).flat_map(|(servers, shard)| {
            servers.chars().map(move |server| {
                let is_present = (server != '?').then_some(server != '-');
                PlacedPart { server: server.into(), disk: DiskId(1), shard: Some(shard), is_present }
            })
        });
        let pool = PoolId::with_code(Code::ALL.into_iter().find(|code| code.width() == 3).unwrap());
        let blocks = vec![PlacedBlock { offset: 0, length: 1, pool, wanted: 3, parts: parts.collect() }];
        let mut view = DataView::new(true);
        view.add(BlockPage { blocks, inline_bytes: 0, next: None });
        (view.blocks.unwrap()[0].health, view.unconfirmed == 1)
    }

    #[test]
    fn a_block_is_healthy_only_with_a_server_for_each_shard() {
        assert_eq!(["a b c", "ab ac a", "a? b c"].map(judged), [("healthy", false); 3]);
        assert_eq!(["a a b", "a a a", "ab c c", "a b -"].map(judged), [("degraded", false); 4]);
    }

    #[test]
    fn a_result_is_unconfirmed_if_a_silent_server_could_change_it() {
        let expected = [("degraded", true), ("unreadable", true), ("unreadable", false)];
        assert_eq!(["a b ?", "a - ?", "- - ?"].map(judged), expected);
    }
}
