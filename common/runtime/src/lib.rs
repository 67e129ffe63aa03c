//! What every Cairn process needs from its machine: configuration files, logs, metrics, durable files and
//! notifications to the service manager.

pub mod address;
pub mod backing_device;
pub mod backoff;
pub mod blocking;
pub mod cache_arguments;
pub mod cache_options;
pub mod config;
pub mod descriptor_passing;
pub mod descriptor_store;
pub mod durable_file;
pub mod exit;
pub mod held_mount;
pub mod help_text;
pub mod idle_memory;
pub mod lifetime;
pub mod listen_address;
pub mod locked_storage;
pub mod machine;
pub mod memory_limit;
pub mod mount_control;
pub mod mount_table;
pub mod page_cache;
pub mod pauses;
pub mod persistent;
pub mod program_version;
pub mod quantity;
pub mod rate_options;
pub mod service_notify;
pub mod stop_signal;
pub mod supervision;
pub mod synced_position;
pub mod task;
pub mod telemetry;
pub mod throughput;
pub mod unit;
mod unwritten_ranges;
pub mod weak_map;
pub mod workers;

/// Makes an `async fn` return a boxed future. The compiler otherwise generates the function's code again, with all that
/// it awaits, in every crate and codegen unit that awaits it. Use this on large functions that have many callers.
pub use async_recursion::async_recursion as boxed;
