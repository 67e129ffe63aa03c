//! The state of one replica of a block, and the effect of each request on it.

use cairn_proto::ids::Generation;

/// The state of a block's replica on one disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Replica {
    /// The highest garbage collection generation with which the block was stored. A delete request removes only
    /// replicas whose generation is lower than the generation in the request.
    pub generation: Generation,
    /// Whether the data is corrupt. A corrupt replica counts as missing, but keeps its generation.
    pub is_quarantined: bool,
}

/// The action that a request requires of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Do nothing, because the request is already satisfied.
    Nothing,
    /// Store the bytes with this generation.
    Write(Generation),
    /// Keep the existing data, and store the new generation.
    Raise(Generation),
    /// Remove the replica.
    Delete,
}

impl Replica {
    /// Returns the step for a client's put request. `put` is the generation of the request. If a replica already exists
    /// with a lower generation, the step raises the replica's generation to `put`, as if the replica had just been
    /// written.
    pub fn put(here: Option<Self>, put: Generation) -> Step {
        match here {
            None => Step::Write(put),
            Some(here) if here.is_quarantined => Step::Write(here.generation.max(put)),
            Some(here) if here.generation < put => Step::Raise(put),
            Some(_) => Step::Nothing,
        }
    }

    /// Returns the step for a repair that copies the block from a replica of generation `source`. The new replica gets
    /// the generation of its source. A newer generation would let the replica survive a pending delete request. Repair
    /// would then revive a block that is marked for deletion. The disk may already have an intact replica with a lower
    /// generation than `source`. A delayed delete request could still remove that replica, so the step raises the
    /// replica's generation to match the source.
    pub fn copy(here: Option<Self>, source: Generation) -> Step {
        Self::put(here, source)
    }

    /// Returns the step for a delete request from the leader. The request removes a replica whose generation is lower
    /// than `condemned`. That is the generation in which the block was marked for deletion.
    pub fn delete(here: Option<Self>, condemned: Generation) -> Step {
        match here {
            Some(here) if here.generation < condemned => Step::Delete,
            _ => Step::Nothing,
        }
    }

    /// Returns the replica's generation if the replica is intact, in which case a client need not send the block's data
    /// again. The client includes this generation in its commit, so that the commit cannot rely on a replica that is
    /// about to be deleted.
    pub fn has(here: Option<Self>) -> Option<Generation> {
        here.filter(|here| !here.is_quarantined).map(|here| here.generation)
    }

    /// Returns whether a repair is complete. The replica must be intact, and its generation must be at least `wanted`.
    /// The repair was queued when a client committed the block to a file, and `wanted` is the generation with which
    /// that client stored the block. That generation protects the replica from any delete request that was sent before
    /// the commit.
    pub fn is_repaired(here: Option<Self>, wanted: Generation) -> bool {
        Self::has(here).is_some_and(|generation| generation >= wanted)
    }

    /// Returns the state of the replica after a step.
    pub fn after(here: Option<Self>, step: Step) -> Option<Self> {
        match step {
            Step::Nothing => here,
            Step::Write(generation) => Some(Self { generation, is_quarantined: false }),
            Step::Raise(generation) => here.map(|here| Self { generation, ..here }),
            Step::Delete => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(generation: u64, is_quarantined: bool) -> Option<Replica> {
        Some(Replica { generation: Generation(generation), is_quarantined })
    }

    #[test]
    fn puts_raise_and_deletes_name_a_generation() {
        let (two, three) = (Generation(2), Generation(3));
        assert_eq!(Replica::put(None, two), Step::Write(two));
        assert_eq!(Replica::put(replica(2, false), three), Step::Raise(three));
        assert_eq!(Replica::put(replica(3, false), two), Step::Nothing);
        assert_eq!(Replica::put(replica(3, true), two), Step::Write(three), "bad bytes keep their generation");
        assert_eq!(Replica::copy(replica(2, false), three), Step::Raise(three));
        assert_eq!(Replica::delete(replica(2, true), three), Step::Delete);
        assert_eq!(Replica::delete(replica(3, false), three), Step::Nothing);
        assert_eq!(Replica::delete(None, three), Step::Nothing);
    }

    #[test]
    fn a_quarantined_replica_is_nobodys() {
        assert_eq!(Replica::has(replica(2, true)), None);
        assert_eq!(Replica::has(replica(2, false)), Some(Generation(2)));
        assert!(Replica::is_repaired(replica(2, false), Generation(2)));
        assert!(!Replica::is_repaired(replica(2, false), Generation(3)), "a late delete would find it");
        assert_eq!(Replica::after(replica(2, true), Step::Write(Generation(2))), replica(2, false));
    }
}
