//! The planted bug of defragmentation: a rewrite is applied although its extents have changed.

use cairn_meta::namespace::command::{Action, Command};
use cairn_meta::namespace::defrag::recipe::Recipe;
use cairn_meta::storage::{ReadView, StorageError};

/// Returns a command whose digests match the current extents, so that the state machine's comparison always succeeds.
pub(crate) fn without_comparison(view: &dyn ReadView, command: &Command) -> Result<Command, StorageError> {
    let mut command = command.clone();
    if let Action::Defragment(step) = &mut command.action {
        for rewrite in &mut step.rewrites {
            if let Some(recipe) = Recipe::of(view, &rewrite.item)? {
                rewrite.digest = recipe.digest()?;
            }
        }
    }
    Ok(command)
}
