//! The program `quorate`. Its code is in the library of this package, to shorten a clean build. Cargo can start to compile a library while it still
//! compiles the server. It starts to compile a program only after all dependencies are complete.

/// mimalloc is faster here than the allocator of the C library, because most allocations are freed by another thread.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    quorate_cli::run()
}
