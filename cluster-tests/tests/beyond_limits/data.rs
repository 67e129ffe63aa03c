//! File contents beyond the limits on extents, messages and request slots.
