//! File locks under contention, around close, and at the limit of a session.
