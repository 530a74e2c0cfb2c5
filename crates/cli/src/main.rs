//! The program `quorate`. Its code is in the library of this package, to shorten a clean build: Cargo can compile a library while it still
//! compiles the server, but a program must wait for all of its dependencies.

/// mimalloc is faster here than the allocator of the C library, because most allocations are freed by another thread.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    quorate_cli::run_program()
}
