//! Reads backups back from their target.

use std::collections::BTreeMap;

use serde::Serialize;
use slipring_node::backup::SavedEntry;
use slipring_service::SavedRecord;

use crate::archive::{Archive, FINISHED, SEGMENTS};
use crate::blobs;
use crate::cluster::Progress;
use crate::error::Error;
use crate::files::{FileName, Files, Writer};
use crate::key::Key;
use crate::layers::Layer;
use crate::manifest::{Manifest, Summary, is_id};

/// The result of a verification.
#[derive(Debug, Default, Serialize)]
pub struct Verified {
    /// The ids of the backups that can be restored.
    pub good: Vec<String>,
    /// Those that are damaged.
    pub damaged: Vec<String>,
    /// Those that need another key. Their files match their checksums.
    pub locked: Vec<String>,
    /// Each fault, with its file. It may be in an archived log, which belongs to no backup.
    pub problems: Vec<String>,
    /// The bytes that were read.
    pub bytes: u64,
}

/// The content of a file.
#[derive(Clone, Copy)]
enum Items {
    Records,
    Entries,
    Opaque,
}

/// Checks several backups, and reads each file once.
pub(crate) struct Verifier<'v> {
    archive: &'v Archive,
    /// Whether each file is intact, by its chain and name.
    known: BTreeMap<(String, FileName), bool>,
    pub(crate) verified: Verified,
}

/// Reads every record of one backup, or of all backups and archived logs.
///
/// # Errors
/// There is no such backup, all need another key, or the target cannot be read. Damage is no error.
pub fn verify(archive: &Archive, id: Option<&str>, progress: &mut dyn Progress) -> Result<Verified, Error> {
    let mut verifier = Verifier::new(archive);
    let ids = archive.chosen(id)?;
    let mut locked = Vec::new();
    for id in &ids {
        match verifier.has_records(FINISHED, id, progress) {
            Ok(true) => verifier.verified.good.push(id.clone()),
            Ok(false) => verifier.verified.damaged.push(id.clone()),
            Err(error @ Error::Refused(_)) if locked.len() + 1 < ids.len() => {
                // A restore takes the newest backup, so a key that does not open it must not pass.
                if ids.last() == Some(id) {
                    verifier.verified.problems.push(error.to_string());
                }
                locked.push(archive.summary(id)?);
            }
            Err(error) => return Err(error),
        }
    }
    for summary in locked {
        match verifier.has_files(&summary, progress)? {
            true => verifier.verified.locked.push(summary.id),
            false => verifier.verified.damaged.push(summary.id),
        }
    }
    if id.is_none() {
        for id in archive.segment_ids()? {
            match verifier.has_records(SEGMENTS, &id, progress) {
                Ok(_) => {}
                Err(error @ Error::Refused(_)) => {
                    progress.warn(&format!("an archived log was not checked: {error}"))
                }
                Err(error) => return Err(error),
            }
        }
    }
    Ok(verifier.verified)
}

/// Compares every file of a new backup with its checksum, also those of earlier backups. Returns its inventory.
pub(crate) fn read_back(
    files: Files<'_>,
    manifest: &Manifest,
    progress: &mut dyn Progress,
) -> Result<Vec<FileName>, Error> {
    let plain = Files { key: None, ..files };
    let mut inventory = Writer::default();
    let mut done_bytes = 0;
    each_file(files, manifest, &mut |file, _| {
        progress.show("verifying", done_bytes as f64 / manifest.summary.total_bytes as f64);
        done_bytes += file.bytes;
        compare(files, file, progress)?;
        if files.key.is_some() { inventory.add(plain, file) } else { Ok(()) }
    })?;
    inventory.flush(plain)?;
    Ok(inventory.written)
}

impl<'v> Verifier<'v> {
    pub(crate) fn new(archive: &'v Archive) -> Self {
        Self { archive, known: BTreeMap::new(), verified: Verified::default() }
    }

    /// Whether every file of a backup matches its checksum. Needs no key.
    pub(crate) fn has_files(
        &mut self,
        summary: &Summary,
        progress: &mut dyn Progress,
    ) -> Result<bool, Error> {
        let archive = self.archive;
        let key = archive.key.as_ref().filter(|key| summary.key == Some(Key::id(key)));
        let files = Files { key, ..archive.files(&summary.chain) };
        let is_open = key.is_some() || summary.key.is_none();
        if !is_open && summary.inventory.is_empty() && summary.total_bytes > 0 {
            progress.warn(&format!(
                "the backup {} is from an earlier release, so only --key-file shows every missing file",
                summary.id
            ));
        }
        let mut is_good = true;
        let mut done_bytes = 0_u64;
        let mut check = |file: &FileName| {
            progress
                .show(&format!("verifying {}", summary.id), done_bytes as f64 / summary.total_bytes as f64);
            done_bytes = done_bytes.saturating_add(file.bytes);
            is_good = is_good && self.check_once(files, file, &mut || compare(files, file, progress))?;
            Ok(())
        };
        let listed = if is_open {
            let manifest = archive.manifest_with(FINISHED, &summary.id, key);
            manifest.and_then(|manifest| each_file(files, &manifest, &mut |file, _| check(file)))
        } else {
            each_sealed_file(files, summary, &mut check)
        };
        Ok(self.note(listed)? && is_good && (is_open || done_bytes >= summary.total_bytes))
    }

    /// Whether every record of a backup or a segment can be read.
    fn has_records(&mut self, folder: &str, id: &str, progress: &mut dyn Progress) -> Result<bool, Error> {
        let archive = self.archive;
        let mut is_good = true;
        let mut done_bytes = 0.0;
        let listed = archive.manifest_in(folder, id).and_then(|manifest| {
            let files = archive.files(&manifest.summary.chain);
            each_file(files, &manifest, &mut |file, items| {
                progress.show(&format!("verifying {id}"), done_bytes / manifest.summary.total_bytes as f64);
                done_bytes += file.bytes as f64;
                is_good &= self.check_once(files, file, &mut || decode(files, file, items))?;
                Ok(())
            })
        });
        Ok(self.note(listed)? && is_good)
    }

    fn check_once(
        &mut self,
        files: Files<'_>,
        file: &FileName,
        check: &mut dyn FnMut() -> Result<(), Error>,
    ) -> Result<bool, Error> {
        let name = (files.chain.to_owned(), file.clone());
        if let Some(is_good) = self.known.get(&name) {
            return Ok(*is_good);
        }
        self.verified.bytes = self.verified.bytes.saturating_add(file.bytes);
        let is_good = self.note(check())?;
        self.known.insert(name, is_good);
        Ok(is_good)
    }

    /// Returns whether a check has passed. Notes damage, and passes other errors on.
    fn note(&mut self, checked: Result<(), Error>) -> Result<bool, Error> {
        let Err(error @ Error::Damaged { .. }) = checked else { return checked.map(|()| true) };
        let problem = error.to_string();
        if self.verified.problems.last() != Some(&problem) {
            self.verified.problems.push(problem);
        }
        Ok(false)
    }
}

fn each_file(
    files: Files<'_>,
    manifest: &Manifest,
    visit: &mut dyn FnMut(&FileName, Items) -> Result<(), Error>,
) -> Result<(), Error> {
    for part in manifest.parts() {
        for file in part.layers.iter().flat_map(Layer::files) {
            visit(file, Items::Records)?;
        }
        for file in part.log.iter().flat_map(|log| &log.files) {
            visit(file, Items::Entries)?;
        }
        if let Some(list) = &part.blobs {
            for file in list.files.iter().chain(&list.settings) {
                visit(file, Items::Opaque)?;
            }
            blobs::each_file(files, list, &mut |file| visit(file, Items::Opaque))?;
        }
    }
    Ok(())
}

/// Visits the files of an encrypted backup without its key. For a backup without an inventory, these are all files of its chain.
fn each_sealed_file(
    files: Files<'_>,
    summary: &Summary,
    visit: &mut dyn FnMut(&FileName) -> Result<(), Error>,
) -> Result<(), Error> {
    if summary.inventory.is_empty() {
        let mut listed = files.listed()?.into_iter().filter(|(hash, _)| is_id(hash));
        return listed.try_for_each(|(hash, bytes)| visit(&FileName { hash, bytes }));
    }
    let mut inventory = files.reader(&summary.inventory);
    while let Some(file) = inventory.next::<FileName>()? {
        if !is_id(&file.hash) {
            return Err(inventory.damaged("names an invalid file"));
        }
        visit(&file)?;
    }
    Ok(())
}

fn compare(files: Files<'_>, file: &FileName, progress: &mut dyn Progress) -> Result<(), Error> {
    let checksum = progress.sha256(files.fetch(file)?)?;
    files.check_sum(file, &checksum)
}

fn decode(files: Files<'_>, file: &FileName, items: Items) -> Result<(), Error> {
    let mut reader = files.reader(std::slice::from_ref(file));
    match items {
        Items::Records => while reader.next::<SavedRecord>()?.is_some() {},
        Items::Entries => while reader.next::<SavedEntry>()?.is_some() {},
        Items::Opaque => drop(files.read(file)?),
    }
    Ok(())
}
