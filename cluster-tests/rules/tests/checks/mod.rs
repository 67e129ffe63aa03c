//! What the house-rules test (`house_rules.rs`) needs: our sources, stripped of comments and strings, with
//! production code told from test code; and the names that no code has.

mod impl_blocks;
mod imports;
mod prose;
pub mod source;
mod words;

pub use impl_blocks::scattered_types;
pub use imports::{circles, circles_of_siblings};
pub use prose::{retired_in_document, retired_in_source};
pub use source::SourceFile;
pub use words::refused_words;
