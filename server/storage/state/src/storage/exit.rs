//! Lets a process exit while other threads still use a database.
//!
//! `exit` runs the destructors of RocksDB's static objects. A thread that then closes a database locks a destroyed mutex,
//! and aborts the process. No data needs these destructors.

/// Makes `exit` end the process at once, with its status. Handlers run in the reverse order of their registration, so this
/// one comes before the destructors of all objects that exist now.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "only glibc's `on_exit` tells a handler the status")]
pub(super) fn skip_destructors() {
    use std::ffi::{c_int, c_void};

    unsafe extern "C" {
        safe fn on_exit(handler: extern "C" fn(c_int, *mut c_void), argument: *mut c_void) -> c_int;
        safe fn _exit(status: c_int) -> !;
    }
    extern "C" fn end(status: c_int, _: *mut c_void) {
        _exit(status)
    }
    on_exit(end, std::ptr::null_mut());
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub(super) fn skip_destructors() {}

#[cfg(all(test, target_os = "linux", target_env = "gnu"))]
mod tests {
    use std::process::Command;
    use std::sync::mpsc;

    use crate::Options;
    use crate::storage::{Memory, Storage};

    /// Regression: a test passed, and its process then aborted with `pthread lock: Invalid argument`.
    #[test]
    fn a_process_exits_while_threads_close_databases() {
        const DIRECTORY: &str = "DIRECTORY_OF_THE_EXITING_PROCESS";
        if let Ok(dir) = std::env::var(DIRECTORY) {
            let (opened, first) = mpsc::channel();
            for number in 0..8 {
                let dir = format!("{dir}/{number}");
                let opened = opened.clone();
                std::thread::spawn(move || {
                    let memory = Memory::new(&Options::new(""));
                    while Storage::open(dir.as_ref(), true, &memory)
                        .is_ok_and(|_open| opened.send(()).is_ok())
                    {}
                });
            }
            first.iter().nth(8).expect("databases open");
            std::process::exit(7);
        }
        for _ in 0..20 {
            let dir = tempfile::tempdir().expect("a folder");
            let mut child = Command::new(std::env::current_exe().expect("this program"));
            let output =
                child.arg("a_process_exits_while").env(DIRECTORY, dir.path()).output().expect("runs");
            assert_eq!(output.status.code(), Some(7), "{output:?}");
        }
    }
}
