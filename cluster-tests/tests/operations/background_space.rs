//! Background work on full disks.
