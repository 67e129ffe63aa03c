//! The metadata server after large deletions and across a change of leader.
