//! Lists the keys of a bucket in byte order. The work and the memory for a page do not depend on the size of the
//! bucket.

mod level;
#[cfg(test)]
mod tests;
mod tree;
mod walk;

pub(crate) use self::walk::{Listed, Page, Selection, list, list_reachable};
