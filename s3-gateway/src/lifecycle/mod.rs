//! Lifecycle rules, which delete objects and unfinished uploads by their age.

mod age;
pub(crate) mod document;
pub(crate) mod header;
pub(crate) mod pass;
pub(crate) mod rules;
