//! The entry point of `cairn-s3`. The implementation is in the library.

use std::process::ExitCode;

use cairn_runtime::{exit, program_version};

/// Like a mount, the gateway allocates and frees memory for every request, on different threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    program_version::set_commit(program_version::commit_id!());
    exit::without_handlers(cairn_s3::program::main)
}
