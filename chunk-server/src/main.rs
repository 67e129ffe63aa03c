//! The entry point of `cairn-chunk`. The implementation is in the library.

use std::process::ExitCode;

use cairn_runtime::{exit, program_version};

// The server constantly allocates and frees buffers of up to 4 MiB. The C library's allocator would return each freed
// buffer to the kernel, so the next allocation would cause page faults again.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    program_version::set_commit(program_version::commit_id!());
    exit::without_handlers(cairn_chunk::program::main)
}
