//! The parts of the lease model in which the first inode is a directory with two names. Each change affects one of them,
//! and a query returns both.

use cairn_client::lease::{Fact, KnownName, NameEffect};
use cairn_proto::ids::InodeId;
use cairn_proto::name::Name;
use cairn_proto::protocol::metadata::RecallScope;

use super::state::{Cluster, Command, inode};
use super::{Leases, Without};

/// The number of the inode that each name refers to, or zero if the name does not exist.
pub(super) type Entries = [u8; 2];

pub(super) fn name(place: usize) -> Name {
    Name::new(place.to_string()).expect("a name")
}

/// Returns the place of the entry that a command changes, and its new value. The last changes of two neighboring mounts
/// affect different entries, as do two changes of one mount.
pub(super) fn changed(model: &Leases, command: Command) -> Option<(usize, u8)> {
    match command {
        Command::Change(value) if model.lookups > 0 => Some((usize::from(value + value / 10) % 2, value)),
        _ => None,
    }
}

/// Returns the scope of a command's recalls, unless that is everything.
pub(super) fn scope(model: &Leases, command: Command) -> Option<RecallScope> {
    let (place, _) = changed(model, command).filter(|_| model.without != Without::Scopes)?;
    Some(RecallScope::Entries(vec![name(if model.without == Without::RightName { 1 - place } else { place })]))
}

/// Returns what the sender of a command concludes from its success.
pub(super) fn effects(model: &Leases, command: Command) -> Vec<NameEffect> {
    let effect = |(place, value): (usize, u8)| NameEffect::Name(inode(0), name(place), Some(InodeId(value.into())));
    Vec::from_iter(changed(model, command).map(effect))
}

/// Returns a fact that names all entries, so that the client also knows which name does not exist.
pub(super) fn fact(entries: Entries) -> Fact {
    let present = entries.into_iter().enumerate().filter(|(_, value)| *value != 0);
    let names = present.map(|(place, value)| (name(place), InodeId(value.into()))).collect();
    Fact::Neighbors { inode: inode(0), names, start: true, end: true }
}

/// Returns the value of an entry that a client may serve from its cache now.
pub(super) fn told(cluster: &Cluster, mount: usize, place: usize) -> Option<u8> {
    Some(match cluster.mounts[mount].cache.clone().name(inode(0), &name(place), &cluster.time(mount))? {
        KnownName::Present(found) => found.0 as u8,
        KnownName::Absent => 0,
    })
}

/// Returns whether every entry that a client may serve is current.
pub(super) fn are_true(cluster: &Cluster) -> bool {
    let is_true = |mount, place: usize| told(cluster, mount, place).is_none_or(|value| value == cluster.entries[place]);
    (0..cluster.mounts.len()).all(|mount| is_true(mount, 0) && is_true(mount, 1))
}

/// Returns whether the first mount serves an entry without the attributes after a change.
pub(super) fn are_kept(cluster: &Cluster) -> bool {
    cluster.values[0] != 0 && cluster.told(0, 0).is_none() && told(cluster, 0, 0).or(told(cluster, 0, 1)).is_some()
}
