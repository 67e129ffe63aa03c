//! `cairnctl top` and `cairnctl info`. The JSON field names are a stable interface: fields may be added, but are never
//! renamed.

mod blocks;
pub(crate) mod info;
mod load_view;
pub(crate) mod top;
