//! Directory listings, and open files that lose their last name.
