//! The former name of the table of returned pages.

pub(super) type LateChanges = super::returned_pages::ReturnedPages;
