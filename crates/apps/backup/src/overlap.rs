//! Runs requests to a target beside each other, so that their round trips do not add up.

use std::sync::Mutex;

use crate::error::Error;

/// Calls `work` for each item, on at most `width` threads. Returns the results in the order of the items.
///
/// No call begins after a failure, and none is running at the return.
pub(crate) fn overlapped<T: Send, R: Send>(
    items: Vec<T>,
    width: usize,
    work: impl Fn(T) -> Result<R, Error> + Sync,
) -> Result<Vec<R>, Error> {
    let helpers = width.min(items.len()).saturating_sub(1);
    let waiting = Mutex::new(items.into_iter().enumerate());
    let waiting = || waiting.lock().expect("no holder of the lock panics");
    let next = || waiting().next();
    let run = || {
        let mut done = Vec::new();
        while let Some((index, item)) = next() {
            let result = work(item);
            if result.is_err() {
                waiting().by_ref().for_each(drop);
            }
            done.push((index, result));
        }
        done
    };
    let mut done = std::thread::scope(|scope| {
        // If the system has no further thread, the others do its share.
        let spawn = |_| std::thread::Builder::new().name("target".to_owned()).spawn_scoped(scope, run).ok();
        let threads: Vec<_> = (0..helpers).filter_map(spawn).collect();
        let mut done = run();
        for thread in threads {
            done.extend(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        }
        done
    });
    done.sort_by_key(|(index, _)| *index);
    done.into_iter().map(|(_, result)| result).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn results_keep_their_order_and_a_failure_ends_the_work() {
        let doubled = overlapped((0..99).collect(), 7, |number: u32| Ok(2 * number)).expect("no call fails");
        assert!(doubled.into_iter().eq((0..99).map(|number| 2 * number)));

        let calls = AtomicUsize::new(0);
        let failed = overlapped((0..99).collect(), 7, |number: u32| {
            calls.fetch_add(1, Ordering::Relaxed);
            Err::<(), _>(Error::Target(number.to_string()))
        });
        assert_eq!(failed.expect_err("each call fails").to_string(), "0");
        assert!(calls.into_inner() <= 7);
    }
}
