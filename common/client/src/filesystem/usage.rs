//! The usage of directories, and the space that their quotas leave.
