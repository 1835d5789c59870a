//! Pins: leases in the target that keep a chain from being pruned while a command reads it, from whichever machine.
//!
//! A pin is an empty file in the folder of its chain, with its expiry in its name. So it needs no folder that the user of a
//! command would own, and no file is replaced. The archived logs after a chain stay as long as the chain does.
//!
//! Invariant: a reader writes its pin and then looks for a claim, and pruning writes its claim and then looks for pins. So at
//! least one of them sees the other. If the target rejects the claim, pruning deletes the manifests and then looks for pins again.

use std::collections::{BTreeMap, VecDeque};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

use crate::archive::Archive;
use crate::cluster::Progress;
use crate::error::Error;
use crate::files::folder_of;
use crate::key::random;
use crate::manifest::Summary;
use crate::target::Target;

/// The time from the last renewal of a pin to its end. Most of that time is a margin for clocks that differ.
const LEASE: Duration = Duration::from_secs(15 * 60);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(60);
const PREFIX: &str = "pin-";
/// The file with which pruning announces the removal of a chain.
const CLAIM: &str = "pruning";
/// An older claim is that of a killed command.
const CLAIM_PATIENCE: Duration = Duration::from_secs(60);
const CLAIM_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Keeps a backup and the archived logs after it in their target, until it is dropped.
#[must_use]
pub struct Pin {
    /// `None` if the target cannot be written.
    renewer: Option<(Sender<()>, JoinHandle<()>)>,
}

/// The files of one pin.
struct Lease {
    target: Target,
    folder: String,
    /// The oldest first.
    names: VecDeque<String>,
}

impl Archive {
    /// Pins a backup. If the target is read-only, it warns and returns a pin without effect.
    ///
    /// # Errors
    /// The backup has been pruned since it was chosen, or the target cannot be read.
    pub fn pin(&self, backup: &Summary, progress: &mut dyn Progress) -> Result<Pin, Error> {
        self.pin_renewing(backup, RENEWAL_INTERVAL, progress)
    }

    /// Pins each chain of some backups once.
    pub(crate) fn pin_all<'s>(
        &self,
        backups: impl IntoIterator<Item = &'s Summary>,
        progress: &mut dyn Progress,
    ) -> Result<Vec<Pin>, Error> {
        let chains: BTreeMap<_, _> = backups.into_iter().map(|backup| (&backup.chain, backup)).collect();
        chains.into_values().map(|backup| self.pin(backup, progress)).collect()
    }

    fn pin_renewing(
        &self,
        backup: &Summary,
        interval: Duration,
        progress: &mut dyn Progress,
    ) -> Result<Pin, Error> {
        let mut lease =
            Lease { target: self.target.clone(), folder: folder_of(&backup.chain), names: VecDeque::new() };
        if let Err(error) = lease.renew() {
            progress.warn(&format!(
                "the backup {} is not protected from pruning while this command reads it: {error}",
                backup.id
            ));
            return Ok(Pin { renewer: None });
        }
        let (stop, stopped) = mpsc::channel();
        let thread = std::thread::Builder::new().name("pin".to_owned());
        let thread = thread.spawn(move || lease.keep(interval, &stopped));
        let thread = thread.map_err(|error| Error::Refused(format!("cannot start a thread: {error}")))?;
        let pin = Pin { renewer: Some((stop, thread)) };
        self.outwait_pruning(backup)?;
        Ok(pin)
    }

    /// Pruning that has seen the pin withdraws its claim. Otherwise it removes the manifests before the claim.
    fn outwait_pruning(&self, backup: &Summary) -> Result<(), Error> {
        let began = Instant::now();
        loop {
            let is_claimed = self.target.has(&claim_of(&backup.chain))?;
            if !self.ids()?.contains(&backup.id) {
                return Err(Error::Refused(format!(
                    "the backup {} has just been pruned; see `slipring backup list`, and run the command again",
                    backup.id
                )));
            } else if !is_claimed || began.elapsed() >= CLAIM_PATIENCE {
                return Ok(());
            }
            std::thread::sleep(CLAIM_POLL_INTERVAL);
        }
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.renewer.take() {
            drop(stop);
            drop(thread.join());
        }
    }
}

impl Lease {
    fn keep(mut self, interval: Duration, stopped: &Receiver<()>) {
        while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
            // The lease outlasts many attempts, and the command itself reports a target that stays away.
            drop(self.renew());
        }
    }

    fn renew(&mut self) -> Result<(), Error> {
        let until_ms = (SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default() + LEASE).as_millis();
        let name = format!("{}/{PREFIX}{until_ms}-{}", self.folder, hex::encode(random::<8>()));
        self.target.put(&name, &[])?;
        self.names.push_back(name);
        // The previous file stays, because a listing that runs now may miss the new one.
        self.trim(2);
        Ok(())
    }

    /// A target may forbid deletions. The file then expires.
    fn trim(&mut self, kept: usize) {
        for name in self.names.drain(..self.names.len().saturating_sub(kept)) {
            drop(self.target.delete(&name));
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.trim(0);
    }
}

/// The path of the claim on a chain.
pub(crate) fn claim_of(chain: &str) -> String {
    format!("{}/{CLAIM}", folder_of(chain))
}

/// The Unix millisecond at which the last pin ends, among the names of a chain's files.
pub(crate) fn pinned_until_ms<'n>(names: impl Iterator<Item = &'n String>) -> Option<u64> {
    names.filter_map(|name| name.strip_prefix(PREFIX)?.split_once('-')?.0.parse().ok()).max()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::archive::FINISHED;
    use crate::fuzzing::Silent;
    use crate::manifest::{Content, Manifest, next_id};

    fn with_backup(target: Target) -> (Archive, Summary) {
        let archive = Archive { target, key: None };
        let id = next_id(0, &[]);
        let summary = Summary { chain: id.clone(), id, ..Summary::default() };
        archive
            .write(FINISHED, &Manifest { summary: summary.clone(), content: Content::default() })
            .expect("written");
        (archive, summary)
    }

    #[test]
    fn pin_renews_itself_and_leaves_no_file() {
        let (written, writes) = mpsc::channel();
        let (archive, backup) = with_backup(Target::in_memory_with(move |verb, name| {
            if verb == "put" && name.contains(PREFIX) {
                written.send(()).expect("the test listens");
            }
            Ok(())
        }));
        let pin = archive.pin_renewing(&backup, Duration::from_millis(1), &mut Silent).expect("pinned");
        for _ in 0..9 {
            writes.recv_timeout(Duration::from_secs(60)).expect("it renews");
            assert!((1..=3).contains(&archive.files(&backup.chain).listed().expect("listed").len()));
        }
        drop(pin);
        assert!(archive.files(&backup.chain).listed().expect("listed").is_empty());
    }

    #[test]
    fn read_only_target_causes_only_a_warning() {
        struct Warnings(Vec<String>);
        impl Progress for Warnings {
            fn show(&mut self, _: &str, _: f64) {}

            fn warn(&mut self, message: &str) {
                self.0.push(message.to_owned());
            }
        }
        let deny_pins =
            |_: &str, name: &str| if name.contains(PREFIX) { Err("read-only".to_owned()) } else { Ok(()) };
        let (archive, backup) = with_backup(Target::in_memory_with(deny_pins));
        let mut warnings = Warnings(Vec::new());
        drop(archive.pin(&backup, &mut warnings).expect("the restore goes on"));
        assert!(matches!(&warnings.0[..], [warning] if warning.contains("read-only")));
    }

    #[test]
    fn reader_learns_the_outcome_of_a_claim() {
        for is_withdrawn in [false, true] {
            let looks = Arc::new(AtomicUsize::new(0));
            let counted = Arc::clone(&looks);
            let (archive, backup) = with_backup(Target::in_memory_with(move |verb, name| {
                counted.fetch_add(usize::from(verb == "get" && name.ends_with(CLAIM)), Ordering::Relaxed);
                Ok(())
            }));
            let claim = claim_of(&backup.chain);
            archive.target.put(&claim, &[]).expect("written");
            let pinned = std::thread::scope(|scope| {
                let reader = scope.spawn(|| archive.pin(&backup, &mut Silent).map(drop));
                while looks.load(Ordering::Relaxed) < 2 && !reader.is_finished() {
                    std::thread::sleep(Duration::from_millis(1));
                }
                let removed = if is_withdrawn { claim } else { format!("{FINISHED}/{}", backup.id) };
                archive.target.delete(&removed).expect("deleted");
                reader.join().expect("no panic")
            });
            assert_eq!(pinned.is_ok(), is_withdrawn, "{pinned:?}");
        }
    }
}
