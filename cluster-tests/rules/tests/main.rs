//! Checks of the sources, the documents and the build. They link neither a server nor the client.

mod build_rules;
pub mod checks;
mod documents;
mod house_rules;
