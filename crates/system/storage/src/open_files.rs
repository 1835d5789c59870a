//! The store's open files: their limit, and retries if the system has no free file.
//!
//! The store's own threads fail permanently if they cannot open a file. So a share of the process's files is
//! reserved for the store. If a read still gets no file, it is retried a few times, with pauses.

use std::io;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use slipring_model::Backoff;

/// The minimum and maximum of tables that stay open for reads.
const TABLES: (u64, u64) = (16, 900);
/// Further open files for flushes, compactions and the journal.
const WORK_FILES: usize = 64;
/// The pauses between the attempts of a read.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(32));
const RETRIES: u32 = 7;

/// The most files that the store opens in a process with this limit of open files.
#[must_use]
pub fn store_files_max(limit: u64) -> usize {
    tables_max(limit) + WORK_FILES
}

/// The most tables that stay open in this process.
#[must_use]
pub fn tables_of_process() -> usize {
    tables_max(getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX))
}

fn tables_max(limit: u64) -> usize {
    usize::try_from((limit / 8).clamp(TABLES.0, TABLES.1)).unwrap_or(usize::MAX)
}

/// Whether the system refused because the process, or the machine, has no free file.
pub(crate) fn lacks_files(error: &io::Error) -> bool {
    is_one_of(error, [Errno::MFILE, Errno::NFILE])
}

/// Whether the system refused temporarily: no file is free, or the call was interrupted. Nothing changed.
pub(crate) fn is_passing(error: &io::Error) -> bool {
    lacks_files(error) || is_one_of(error, [Errno::INTR, Errno::AGAIN])
}

fn is_one_of(error: &io::Error, codes: [Errno; 2]) -> bool {
    codes.iter().any(|code| error.raw_os_error() == Some(code.raw_os_error()))
}

/// Whether the process, or the machine, has fewer free files than the store needs to open. Also true if the
/// check itself gets no file.
pub(crate) fn are_files_short() -> bool {
    let Ok(open) = std::fs::read_dir("/proc/self/fd") else { return true };
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let of_machine = std::fs::read_to_string("/proc/sys/fs/file-nr").unwrap_or_default();
    let mut of_machine =
        of_machine.split_whitespace().map(|number| number.parse::<u64>().unwrap_or_default());
    let is_machine_short = match (of_machine.next(), of_machine.nth(1)) {
        (Some(used), Some(most)) => most.saturating_sub(used) < WORK_FILES as u64,
        _ => false,
    };
    is_machine_short || limit.saturating_sub(open.count() as u64) < WORK_FILES as u64
}

/// Repeats a read while the system refuses it temporarily, until the attempts are used up.
pub(crate) fn patiently<T>(mut read: impl FnMut() -> lsm_tree::Result<T>) -> lsm_tree::Result<T> {
    for retry in 0..RETRIES {
        match read() {
            Err(lsm_tree::Error::Io(error)) if is_passing(&error) => {
                std::thread::sleep(BACKOFF.delay_after(retry));
            }
            result => return result,
        }
    }
    read()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_that_stay_open_follow_the_limit() {
        for (limit, tables) in [(0, 16), (128, 16), (136, 17), (7_200, 900), (7_208, 900), (u64::MAX, 900)] {
            assert_eq!(store_files_max(limit), tables + WORK_FILES, "{limit}");
        }
    }

    #[test]
    fn read_is_retried_while_no_file_is_free() {
        let refusal = |code: Errno| lsm_tree::Error::Io(io::Error::from_raw_os_error(code.raw_os_error()));
        for (code, refusals, is_read) in [
            (Errno::MFILE, 1, true),
            (Errno::NFILE, RETRIES, true),
            (Errno::MFILE, RETRIES + 1, false),
            (Errno::IO, 1, false),
        ] {
            let mut left = refusals;
            let result = patiently(|| match left {
                0 => Ok(()),
                _ => {
                    left -= 1;
                    Err(refusal(code))
                }
            });
            assert_eq!(result.is_ok(), is_read, "{code:?} {refusals} times");
        }
    }
}
