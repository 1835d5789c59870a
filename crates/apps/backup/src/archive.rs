//! All backups in one target.
//!
//! `manifests/ID` is a backup, `unfinished/ID` the manifest of one that has not ended, and `data/CHAIN` has the files of a full
//! backup and its increments. No file is changed after a manifest has named it, so several writers need no lock.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use slipring_node::backup::SavedEntry;
use slipring_service::SavedRecord;

use crate::blobs;
use crate::cluster::Progress;
use crate::error::Error;
use crate::files::{FILE_BYTES, FileName, Files, folder_of};
use crate::key::Key;
use crate::layers::Layer;
use crate::manifest::{Manifest, Summary, is_id};
use crate::target::Target;

pub(crate) const FINISHED: &str = "manifests";
pub(crate) const UNFINISHED: &str = "unfinished";
/// Enough for a million files, which have about 4 TB of records.
const MANIFEST_BYTES_MAX: u64 = 96 * 1024 * 1024;

/// A target, and the key of its backups.
pub struct Archive {
    /// The target.
    pub target: Target,
    /// `None` for backups that are not encrypted.
    pub key: Option<Key>,
}

/// The result of a verification.
#[derive(Debug, Default, Serialize)]
pub struct Verified {
    /// The ids of the backups that can be restored.
    pub good: Vec<String>,
    /// Those of the others.
    pub damaged: Vec<String>,
    /// Each fault, with its file.
    pub problems: Vec<String>,
    /// The bytes that were read.
    pub bytes: u64,
}

/// The result of pruning.
#[derive(Debug, Default, Serialize)]
pub struct Pruned {
    /// The ids of the backups that are gone, finished or not.
    pub removed: Vec<String>,
    /// The bytes of their files.
    pub bytes: u64,
}

impl Archive {
    /// The ids of the finished backups, the oldest first.
    ///
    /// # Errors
    /// The target cannot be read.
    pub fn ids(&self) -> Result<Vec<String>, Error> {
        self.ids_in(FINISHED)
    }

    /// The ids of the backups that have begun and not ended.
    ///
    /// # Errors
    /// The target cannot be read.
    pub fn unfinished(&self) -> Result<Vec<String>, Error> {
        self.ids_in(UNFINISHED)
    }

    /// The summary of a backup, which needs no key.
    ///
    /// # Errors
    /// The manifest is missing or damaged.
    pub fn summary(&self, id: &str) -> Result<Summary, Error> {
        self.summary_in(FINISHED, id)
    }

    /// A backup.
    ///
    /// # Errors
    /// The manifest is missing or damaged, or needs another key.
    pub fn manifest(&self, id: &str) -> Result<Manifest, Error> {
        self.manifest_in(FINISHED, id)
    }

    /// Reads every record of one backup or of all, and each file once.
    ///
    /// # Errors
    /// There is no such backup, it needs another key, or the target cannot be read. Damage is no error.
    pub fn verify(&self, id: Option<&str>, progress: &mut dyn Progress) -> Result<Verified, Error> {
        let (mut verified, mut known) = (Verified::default(), BTreeMap::new());
        for id in self.chosen(id)? {
            let is_good = match self.manifest(&id) {
                Ok(manifest) => self.verify_files(&manifest, &mut known, &mut verified, progress)?,
                Err(error) => verified.note(error)?,
            };
            if is_good { verified.good.push(id) } else { verified.damaged.push(id) }
        }
        Ok(verified)
    }

    /// Removes all but the last `keep` full backups of each cluster, with their increments. With `is_trial`, it only tells which.
    ///
    /// # Errors
    /// The target has refused a request. Another call goes on.
    pub fn prune(&self, keep: usize, is_trial: bool, progress: &mut dyn Progress) -> Result<Pruned, Error> {
        let mut all = Vec::new();
        for folder in [FINISHED, UNFINISHED] {
            for id in self.ids_in(folder)? {
                match self.summary_in(folder, &id) {
                    Ok(summary) => all.push((folder, summary)),
                    Err(error @ Error::Target(_)) => return Err(error),
                    Err(error) => progress.warn(&format!("{error}; it stays")),
                }
            }
        }
        // The latest come first: they choose the chains that stay, and no increment may outlast the files of its chain.
        all.sort_by(|(_, one), (_, other)| other.id.cmp(&one.id));
        let (mut finished, mut kept) = (BTreeMap::<&str, BTreeSet<&str>>::new(), BTreeSet::new());
        for (folder, summary) in &all {
            let chains = finished.entry(&summary.cluster).or_default();
            // An unfinished backup may be running, unless a later one has ended.
            let stays = if *folder == FINISHED { chains.len() < keep.max(1) } else { chains.is_empty() };
            kept.extend(stays.then_some(&*summary.chain));
            chains.extend((stays && *folder == FINISHED).then_some(&*summary.chain));
        }
        let chains: BTreeSet<&str> =
            all.iter().map(|(_, summary)| &*summary.chain).filter(|chain| !kept.contains(chain)).collect();
        let mut pruned = Pruned::default();
        for chain in chains {
            let members: Vec<_> = all.iter().filter(|(_, summary)| summary.chain == chain).collect();
            pruned.removed.extend(members.iter().rev().map(|(_, summary)| summary.id.clone()));
            let files = self.target.list(&folder_of(chain))?;
            pruned.bytes += files.values().sum::<u64>();
            if !is_trial {
                self.remove(
                    &members,
                    files.into_keys().map(|name| format!("{}/{name}", folder_of(chain))).collect(),
                    progress,
                )?;
            }
        }
        Ok(pruned)
    }

    /// One backup, or all. There is at least one.
    pub(crate) fn chosen(&self, id: Option<&str>) -> Result<Vec<String>, Error> {
        let (mut ids, target) = (self.ids()?, self.target.address());
        ids.retain(|known| id.is_none_or(|id| id == known));
        match (ids.is_empty(), id) {
            (false, _) => Ok(ids),
            (true, Some(id)) => {
                Err(Error::Refused(format!("{target} has no backup {id}; see `slipring backup list`")))
            }
            (true, None) => Err(Error::Refused(format!("{target} has no finished backup; check the target"))),
        }
    }

    pub(crate) fn files<'f>(&'f self, chain: &'f str) -> Files<'f> {
        Files { target: &self.target, key: self.key.as_ref(), chain, file_bytes: FILE_BYTES }
    }

    pub(crate) fn write(&self, folder: &str, manifest: &Manifest) -> Result<(), Error> {
        let bytes = manifest.encode(self.key.as_ref());
        if bytes.len() as u64 > MANIFEST_BYTES_MAX {
            return Err(Error::Refused(
                "a backup has at most a million files of 4 MiB, and this one has more".to_owned(),
            ));
        }
        self.target.put(&format!("{folder}/{}", manifest.summary.id), &bytes)
    }

    pub(crate) fn summary_in(&self, folder: &str, id: &str) -> Result<Summary, Error> {
        let (bytes, place) = self.read(folder, id)?;
        Ok(Summary::decode(&bytes, &place)?.0)
    }

    pub(crate) fn manifest_in(&self, folder: &str, id: &str) -> Result<Manifest, Error> {
        let (bytes, place) = self.read(folder, id)?;
        let manifest = Some(Manifest::decode(&bytes, &place, self.key.as_ref())?)
            .filter(|manifest| manifest.summary.id == id);
        manifest.ok_or(Error::Damaged { place, problem: "is the manifest of another backup".to_owned() })
    }

    fn read(&self, folder: &str, id: &str) -> Result<(Vec<u8>, String), Error> {
        let name = format!("{folder}/{id}");
        Ok((self.target.get(&name, MANIFEST_BYTES_MAX)?, format!("{}/{name}", self.target.address())))
    }

    fn ids_in(&self, folder: &str) -> Result<Vec<String>, Error> {
        Ok(self.target.list(folder)?.into_keys().filter(|name| is_id(name)).collect())
    }

    /// Returns whether all are good. `known` has that for the files that were read before.
    fn verify_files(
        &self,
        manifest: &Manifest,
        known: &mut BTreeMap<(String, FileName), bool>,
        verified: &mut Verified,
        progress: &mut dyn Progress,
    ) -> Result<bool, Error> {
        let Summary { id, chain, total_bytes, .. } = &manifest.summary;
        let records =
            manifest.parts().flat_map(|part| &part.layers).flat_map(Layer::files).map(|file| (file, false));
        let entries =
            manifest.parts().flat_map(|part| &part.log).flat_map(|log| &log.files).map(|file| (file, true));
        let (mut is_good, mut done) = (true, 0.0);
        for (file, is_log) in records.chain(entries) {
            progress.show(&format!("verifying {id}"), done / *total_bytes as f64);
            done += file.bytes as f64;
            let name = (chain.clone(), file.clone());
            if !known.contains_key(&name) {
                let mut reader = self.files(chain).reader(std::slice::from_ref(file));
                let mut next = || {
                    Ok(if is_log {
                        reader.next::<SavedEntry>()?.map(drop)
                    } else {
                        reader.next::<SavedRecord>()?.map(drop)
                    })
                };
                let read: Result<(), Error> = std::iter::from_fn(|| next().transpose()).collect();
                verified.bytes = verified.bytes.saturating_add(file.bytes);
                known.insert(name.clone(), read.map_or_else(|error| verified.note(error), |()| Ok(true))?);
            }
            is_good &= known.get(&name) == Some(&true);
        }
        for list in manifest.parts().flat_map(|part| &part.blobs) {
            let listed = blobs::each_file(self.files(chain), list, &mut |file| {
                progress.show(&format!("verifying {id}"), done / *total_bytes as f64);
                done += file.bytes as f64;
                let name = (chain.clone(), file.clone());
                if !known.contains_key(&name) {
                    verified.bytes = verified.bytes.saturating_add(file.bytes);
                    let read = self.files(chain).read(file);
                    known.insert(name.clone(), read.map_or_else(|error| verified.note(error), |_| Ok(true))?);
                }
                is_good &= known.get(&name) == Some(&true);
                Ok(())
            });
            is_good &= listed.map_or_else(|error| verified.note(error), |()| Ok(true))?;
        }
        Ok(is_good)
    }

    /// Removes a chain. Its backups become one unfinished backup first, so that an interrupted call leaves none that looks whole.
    fn remove(
        &self,
        members: &[&(&str, Summary)],
        files: Vec<String>,
        progress: &mut dyn Progress,
    ) -> Result<(), Error> {
        let Some((folder, Summary { id: oldest, .. })) = members.last() else { return Ok(()) };
        let last = format!("{UNFINISHED}/{oldest}");
        self.target.put(&last, &self.read(folder, oldest)?.0)?;
        let manifests = members
            .iter()
            .map(|(folder, summary)| format!("{folder}/{}", summary.id))
            .filter(|name| *name != last);
        let names: Vec<String> = manifests.chain(files).chain([last.clone()]).collect();
        for (done, name) in names.iter().enumerate() {
            progress.show(&format!("removing {oldest}"), done as f64 / names.len() as f64);
            self.target.delete(name)?;
        }
        Ok(())
    }
}

impl Verified {
    /// Notes damage, and returns `false`. Passes other errors on.
    fn note(&mut self, error: Error) -> Result<bool, Error> {
        let Error::Damaged { .. } = error else { return Err(error) };
        self.problems.push(error.to_string());
        Ok(false)
    }
}
