//! Reports the account of the space, as text and as JSON. The JSON field names are a stable interface: fields may be
//! added but never renamed.

use std::fmt;

use cairn_proto::pools::DiskLabel;
use cairn_proto::protocol::account::{Contents, Held, Room, SpaceAccount};
use cairn_proto::storage_class::StorageClass;
use serde::Serialize;

use crate::cluster_report::text::{HAS, IS, bytes, counted, counted_with, some_of, table};

/// A full disk is worth a note if it comes before this percentage of the available space is written.
const EARLY_FULL_PERCENT: u64 = 90;

/// How much can be written, and what takes the rest. As text, this is the output of `cairnctl df`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct AccountView {
    /// The class of the root directory, such as "3 replicas" or "4+2 on hdd". The next four sizes assume it.
    pub class: String,
    /// The incompressible data that would fit on empty disks.
    pub capacity_bytes: u64,
    /// The difference between the capacity and the available space.
    pub used_bytes: u64,
    /// The incompressible data that fits until a partition loses its write quorum.
    pub available_bytes: u64,
    /// The part of the available space for which the trash has to expire.
    pub from_trash_bytes: u64,
    /// The number of disks that have not reported to this leader. If there are any, the sizes above are a guess.
    pub unreported_disks: u32,
    /// The disks that are full once nothing is available.
    pub limiting_disks: Vec<LimitingDisk>,
    /// The blocks of the files that exist. This and the next three are null if they are unknown.
    pub files: Option<HeldView>,
    /// The further blocks that snapshots keep.
    pub snapshots: Option<HeldView>,
    /// The further blocks that metadata backups keep.
    pub backups: Option<HeldView>,
    /// The blocks that only the trash keeps.
    pub trash: Option<HeldView>,
    /// Whether these four were estimated from a part of the blocks.
    pub estimated: bool,
    /// The number of metadata backups that retain blocks.
    pub backup_count: u64,
    /// The size of the state on each metadata server.
    pub metadata_bytes: u64,
    /// The space that remains for the metadata, or null if it is unknown.
    pub metadata_available_bytes: Option<u64>,
    /// What limits the figures, or makes them uncertain.
    pub notes: Vec<String>,
}

/// A disk that limits the available space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LimitingDisk {
    disk: u32,
    server: String,
}

/// The size of some blocks, after compression.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct HeldView {
    /// The size without redundancy.
    pub data_bytes: u64,
    /// The size of all replicas and shards.
    pub disk_bytes: u64,
}

impl AccountView {
    /// Converts the leader's account.
    pub fn of(account: &SpaceAccount) -> Self {
        let held = |holder: fn(Contents) -> Held| {
            account.contents.map(holder).map(|Held { data_bytes, disk_bytes }| HeldView { data_bytes, disk_bytes })
        };
        let Room { capacity_bytes, available_bytes, from_trash_bytes, ref limiting_disks, .. } = account.room;
        let limiting =
            limiting_disks.iter().map(|(disk, server)| LimitingDisk { disk: disk.0, server: server.clone() });
        Self {
            class: class_text(account.class),
            capacity_bytes,
            used_bytes: capacity_bytes.saturating_sub(available_bytes),
            available_bytes,
            from_trash_bytes,
            unreported_disks: account.room.unreported_disks,
            limiting_disks: limiting.collect(),
            files: held(|contents| contents.files),
            snapshots: held(|contents| contents.snapshots),
            backups: held(|contents| contents.backups),
            trash: held(|contents| contents.trash),
            estimated: account.contents.is_some_and(|contents| contents.is_estimated),
            backup_count: account.backups,
            metadata_bytes: account.metadata_bytes,
            metadata_available_bytes: account.metadata_available_bytes,
            notes: notes(account),
        }
    }

    fn holders(&self) -> [(&'static str, Option<HeldView>); 4] {
        [("files", self.files), ("snapshots", self.snapshots), ("backups", self.backups), ("trash", self.trash)]
    }

    /// Formats the size of some blocks, and says whether it is an estimate.
    pub(super) fn size(&self, count: u64) -> String {
        format!("{}{}", if self.estimated { "about " } else { "" }, bytes(count))
    }

    /// Returns the line of `cairnctl status`, which omits the holders without data.
    pub(super) fn line(&self) -> String {
        let held = self.holders().into_iter().filter_map(|(name, held)| Some((name, held?.data_bytes)));
        let held = held.filter(|(_, size)| *size > 0).map(|(name, size)| format!("{name} {}", self.size(size)));
        let held = match (self.files, Vec::from_iter(held).join(", ")) {
            (None, _) => "; it is unknown what takes the rest".to_owned(),
            (_, held) if held.is_empty() => held,
            (_, held) => format!("; {held}"),
        };
        if self.unreported_disks > 0 {
            return format!(
                "capacity  unknown, because {} not reported{held}",
                counted_with(self.unreported_disks.into(), "disk", HAS)
            );
        }
        format!("capacity  {} of {} available{held}", bytes(self.available_bytes), bytes(self.capacity_bytes))
    }
}

fn class_text(class: StorageClass) -> String {
    let kind = class.pool.replicas().map_or_else(|| class.to_string(), |count| counted(count.into(), "replica"));
    class.pool.label().map_or_else(|| kind.clone(), |label| format!("{kind} on {}", DiskLabel::word(Some(label))))
}

fn notes(SpaceAccount { class, room, contents, is_metadata_full, .. }: &SpaceAccount) -> Vec<String> {
    let (silent, unreported) = (u64::from(room.silent_disks), u64::from(room.unreported_disks));
    let is_uneven = room.until_full_disk_bytes < room.available_bytes / 100 * EARLY_FULL_PERCENT;
    let notes = [
        (room.capacity_bytes == 0, "too few chunk servers work to store new blocks".to_owned()),
        (*is_metadata_full, "nothing is available, because the metadata disks are full".to_owned()),
        (
            room.writes_wait,
            format!("{} unresponsive, so writes wait; the figures assume a return", counted_with(silent, "disk", IS)),
        ),
        (
            silent > 0 && !room.writes_wait,
            format!("{} unresponsive; the available space is that of the others", counted_with(silent, "disk", IS)),
        ),
        (
            unreported > 0,
            format!("{} not reported yet, so the available space is a guess", counted_with(unreported, "disk", HAS)),
        ),
        (room.is_moving, "partitions are moving, so the capacity and the available space will change".to_owned()),
        (
            is_uneven,
            format!(
                "a disk is full after {}; some later blocks lack a replica, or wait in another class",
                bytes(room.until_full_disk_bytes)
            ),
        ),
        (
            class.after_s > 0,
            "the figures assume the replicas that new data has until the class's delay has passed".to_owned(),
        ),
        (
            class.after_s == 0 && class.pool.code().is_some(),
            "the figures hold for large files; small files and small writes are stored as replicas".to_owned(),
        ),
        (
            contents.is_none(),
            "it is unknown what the blocks belong to, because chunk servers are down or the count has not finished; \
             the trash may count as used"
                .to_owned(),
        ),
        (
            contents.is_some_and(|contents| contents.is_estimated),
            "the sizes are estimated from a part of the blocks, and only a lower bound of the trash counts as \
             available"
                .to_owned(),
        ),
    ];
    notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note).collect()
}

impl fmt::Display for AccountView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "capacity   {} with {}, the class of /", bytes(self.capacity_bytes), self.class)?;
        let percent = (100 * u128::from(self.used_bytes)).div_ceil(u128::from(self.capacity_bytes.max(1)));
        writeln!(f, "used       {} ({percent}%)", bytes(self.used_bytes))?;
        write!(f, "available  {}", bytes(self.available_bytes))?;
        if self.from_trash_bytes > 0 {
            write!(f, ", of which {} by an early expiry of the trash", bytes(self.from_trash_bytes))?;
        }
        writeln!(f)?;
        let limiting = self.limiting_disks.iter().map(|one| format!("disk {} of {}", one.disk, one.server));
        if !self.limiting_disks.is_empty() {
            writeln!(f, "limited by {}", some_of(&Vec::from_iter(limiting)))?;
        }
        let mut rows = vec![["", "DATA", "WITH REDUNDANCY"].map(str::to_owned)];
        for (name, held) in self.holders() {
            let sizes = held.map(|held| [held.data_bytes, held.disk_bytes].map(|count| self.size(count)));
            let [data, disk] = sizes.unwrap_or_else(|| ["unknown", "unknown"].map(str::to_owned));
            rows.push([name.to_owned(), data, disk]);
        }
        rows.push(["metadata".to_owned(), bytes(self.metadata_bytes), String::new()]);
        let room = self.metadata_available_bytes.map_or_else(|| "an unknown amount".to_owned(), bytes);
        writeln!(f, "\n{} on each metadata server, with room for {room} more", table(rows, &[1, 2]).join("\n"))?;
        if !self.notes.is_empty() {
            writeln!(f)?;
        }
        self.notes.iter().try_for_each(|note| writeln!(f, "note: {note}"))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use cairn_proto::ids::{DiskId, PoolId};
    use cairn_proto::pools::Code;

    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns an account in which files, snapshots, backups and the trash hold this many MiB.
    pub(in crate::cluster_report) fn account(mib: [u64; 4], backups: u64) -> SpaceAccount {
        let [files, snapshots, kept, trash] = mib.map(|mib| Held { data_bytes: mib * MIB, disk_bytes: 3 * mib * MIB });
        SpaceAccount {
            class: StorageClass::with_replicas(3),
            room: Room {
                capacity_bytes: 400 * MIB,
                available_bytes: 100 * MIB,
                from_trash_bytes: trash.data_bytes,
                until_full_disk_bytes: 100 * MIB,
                limiting_disks: vec![(DiskId(2), "b".into()), (DiskId(3), "c".into())],
                ..Room::default()
            },
            contents: Some(Contents { files, snapshots, backups: kept, trash, is_estimated: false }),
            backups,
            metadata_bytes: 5 * MIB,
            metadata_available_bytes: Some(900 * MIB),
            is_metadata_full: false,
        }
    }

    #[test]
    fn the_account_is_shown_as_a_table_and_as_one_line() {
        let view = AccountView::of(&account([170, 0, 130, 20], 1));
        let expected = [
            "capacity   400.0 MiB with 3 replicas, the class of /",
            "used       300.0 MiB (75%)",
            "available  100.0 MiB, of which 20.0 MiB by an early expiry of the trash",
            "limited by disk 2 of b, disk 3 of c",
            "",
            "                DATA  WITH REDUNDANCY",
            "files      170.0 MiB        510.0 MiB",
            "snapshots        0 B              0 B",
            "backups    130.0 MiB        390.0 MiB",
            "trash       20.0 MiB         60.0 MiB",
            "metadata     5.0 MiB on each metadata server, with room for 900.0 MiB more",
        ];
        assert_eq!(Vec::from_iter(view.to_string().lines()), expected);
        let line = "capacity  100.0 MiB of 400.0 MiB available; files 170.0 MiB, backups 130.0 MiB, trash 20.0 MiB";
        assert_eq!(view.line(), line);
    }

    #[test]
    fn what_is_uncertain_or_unknown_is_said() {
        let text = |change: fn(&mut SpaceAccount)| {
            let mut account = account([1, 0, 0, 0], 0);
            change(&mut account);
            let view = AccountView::of(&account);
            format!("{view}{}", view.line())
        };
        for (text, part) in [
            (text(|account| account.room = Room::default()), "too few chunk servers"),
            (text(|account| account.is_metadata_full = true), "metadata disks are full"),
            (text(|account| account.room.silent_disks = 1), "1 disk is unresponsive; the available space"),
            (text(|it| (it.room.silent_disks, it.room.writes_wait) = (2, true)), "are unresponsive, so writes wait"),
            (text(|account| account.room.unreported_disks = 2), "2 disks have not reported"),
            (text(|account| account.room.unreported_disks = 1), "capacity  unknown, because 1 disk has not"),
            (text(|account| account.room.until_full_disk_bytes = 89 * MIB), "a disk is full after 89.0 MiB"),
            (text(|account| account.class.pool = PoolId::with_code(Code::ALL[1])), "hold for large files"),
            (text(|account| account.contents = None), "it is unknown what takes the rest"),
            (text(|it| it.contents.as_mut().unwrap().is_estimated = true), "; files about 1.0 MiB"),
        ] {
            assert!(text.contains(part) && text.matches("note: ").count() == 1, "{part}: {text}");
        }
        assert!(!text(|account| account.room.until_full_disk_bytes = 90 * MIB).contains("note: "));
    }
}
