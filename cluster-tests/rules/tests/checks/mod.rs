//! What the house-rules test (`house_rules.rs`) needs: our sources, stripped of comments and strings, with
//! production code told from test code.

mod impl_blocks;
mod imports;
pub mod source;

pub use impl_blocks::scattered_types;
pub use imports::{circles, circles_of_siblings};
pub use source::SourceFile;
