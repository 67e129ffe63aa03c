//! Ends a program while some of its threads still run.
//!
//! A program does not wait for threads that may be blocked on a server, a disk or a pipe. The exit handlers of C and
//! C++ libraries would destroy state that those threads use. For example, AWS-LC aborts the process if a TLS handshake
//! begins after its handler has run, and the signal then replaces the exit status.

use std::ffi::{c_int, c_void};
use std::mem::DropGuard;

unsafe extern "C" {
    fn on_exit(handler: extern "C" fn(c_int, *mut c_void), argument: *mut c_void) -> c_int;
}

extern "C" fn end_process(status: c_int, _: *mut c_void) {
    // SAFETY: The call has no preconditions.
    unsafe { libc::_exit(status) }
}

/// Makes the process skip the exit handlers that have been registered so far. Call it just before the process exits.
/// Rust's standard output is still flushed.
pub fn skip_handlers() {
    // Handlers run in reverse order of registration. If the registration fails, the program exits normally.
    // SAFETY: The handler ignores its argument.
    unsafe { on_exit(end_process, std::ptr::null_mut()) };
}

/// Runs the body of `main`, and calls [`skip_handlers`] when it returns or panics.
pub fn without_handlers<T>(main: impl FnOnce() -> T) -> T {
    let _guard = DropGuard::new((), |()| skip_handlers());
    main()
}
