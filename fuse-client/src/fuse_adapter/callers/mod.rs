//! Inspects the thread that has sent a request.

pub(super) mod caller_groups;
pub(super) mod caller_ids;
pub(super) mod caller_task;
pub(super) mod interrupts;
pub(super) mod kernel_stack;
pub(super) mod openers;
pub(super) mod procfs;
pub(super) mod task_status;
