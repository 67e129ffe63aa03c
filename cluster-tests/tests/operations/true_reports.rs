//! Reports on redundancy.
