//! Finds the quotas that apply to directories. The walks remember what they have read, so any number of directories in
//! one deep tree costs one walk to the root.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::rc::Rc;

use cairn_proto::ids::InodeId;
use cairn_proto::tunables::tunables;

use super::rows;
use crate::ancestry::{self, Search, Step};
use crate::storage::{ReadView, StorageError};

/// The quotas that apply to one directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Above {
    /// The directories that have the quotas, outermost first.
    pub(crate) quotas: Rc<Vec<InodeId>>,
    /// The number of directories from the root to this one, including both.
    levels: usize,
}

impl Above {
    /// Returns whether the directory lies too deep for its quotas to be checked. Nothing may grow there.
    pub(crate) fn is_too_deep(&self) -> bool {
        self.levels > tunables().quota_depth + 1
    }

    /// Returns whether every quota of the other directory certainly applies to this one.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        !self.is_too_deep() && !other.is_too_deep() && self.quotas.starts_with(&other.quotas)
    }

    /// Returns whether both directories certainly have the same quotas.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        self.includes(other) && other.includes(self)
    }
}

/// The results of walks. They are valid until a directory moves or a quota is set or removed.
#[derive(Default)]
pub(crate) struct Walks {
    known: BTreeMap<InodeId, Above>,
    /// The cached result of [`Self::is_strict`].
    is_strict: Option<bool>,
}

impl Walks {
    /// Returns whether the rules of feature level 7 apply.
    pub(crate) fn is_strict(&mut self, view: &dyn ReadView) -> Result<bool, StorageError> {
        let is_strict = self.is_strict.map_or_else(|| rows::recount(view).map(|recount| recount.is_some()), Ok)?;
        Ok(*self.is_strict.insert(is_strict))
    }

    /// Returns the quotas of a directory and of its ancestors.
    pub(crate) fn above(&mut self, view: &dyn ReadView, directory: InodeId) -> Result<Above, StorageError> {
        if !self.is_strict(view)? {
            return self.nearest(view, directory);
        }
        let (limit, mut path) = (tunables().quota_depth + 1, Vec::new());
        let end = ancestry::walk(directory, 2 * limit, |at| {
            if let Some(known) = self.known.get(&at) {
                return Ok(Step::Found(known.clone()));
            }
            let Some(row) = rows::get(view, at)? else { return Ok(Step::End) };
            path.push((at, row.quota.is_set()));
            Ok(Step::Up(row.parent))
        })?;
        let mut above = match end {
            Search::Found(known) => known,
            Search::NotFound => Above::default(),
            // The first half of the path is certainly too deep, and nothing is known about the second half.
            Search::TooDeep => {
                path.truncate(limit);
                Above { levels: limit, ..Above::default() }
            }
        };
        for (at, has_quota) in path.into_iter().rev() {
            above.levels += 1;
            if has_quota {
                Rc::make_mut(&mut above.quotas).push(at);
            }
            self.known.insert(at, above.clone());
        }
        Ok(above)
    }

    /// Follows the rule of feature level 6, under which a very distant quota does not apply.
    fn nearest(&mut self, view: &dyn ReadView, directory: InodeId) -> Result<Above, StorageError> {
        if let Some(known) = self.known.get(&directory) {
            return Ok(known.clone());
        }
        let mut quotas = Vec::new();
        rows::quotas_above(view, directory, |at, _| {
            quotas.insert(0, at);
            ControlFlow::Continue(())
        })?;
        Ok(self.known.entry(directory).or_insert(Above { quotas: Rc::new(quotas), levels: 0 }).clone())
    }

    /// Returns whether a quota at or above `payer` rules out the exclusive lease on an inode.
    pub(crate) fn forbids_lease(
        &mut self,
        view: &dyn ReadView,
        payer: InodeId,
        is_directory: bool,
    ) -> Result<bool, StorageError> {
        let above = self.above(view, payer)?;
        for at in above.quotas.iter() {
            if rows::get(view, *at)?.is_some_and(|row| row.forbids_buffering(is_directory)) {
                return Ok(true);
            }
        }
        Ok(above.is_too_deep())
    }
}
