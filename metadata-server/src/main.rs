//! The entry point of `cairn-meta`. The implementation is in the library.

use std::process::ExitCode;

use cairn_runtime::{exit, program_version};

// The server uses mimalloc because each commit makes many allocations, on several threads.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    program_version::set_commit(program_version::commit_id!());
    exit::without_handlers(cairn_meta::program::main)
}
