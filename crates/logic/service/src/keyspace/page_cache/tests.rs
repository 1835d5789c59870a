//! Random edits, saves and rollbacks leave the pages of a plain model, and each splice leads to its page.

use std::collections::BTreeMap;

use super::super::splice::Splice;
use super::*;

const KEY: &[u8] = b"key";

type Pages = BTreeMap<u64, Vec<u8>>;

/// A cache, and plain copies of the pages at each level to which it can return.
#[derive(Default)]
struct Model {
    cache: PageCache,
    /// What a follower has rebuilt from the splices.
    logged: Pages,
    saved: Pages,
    current: Pages,
    revision: u64,
}

impl Model {
    fn read(&mut self, number: u64) -> PageId {
        let known = self.cache.key(KEY).and_then(|key| self.cache.find_read(key, number));
        known.unwrap_or_else(|| {
            let value = self.logged.get(&number).cloned().map(Bytes::from);
            let record = PageRecord { base: value.as_ref().map(|_| 1), ..PageRecord::default() };
            self.cache.insert(KEY, number, value, record)
        })
    }

    fn change(&mut self, rng: &mut fastrand::Rng) {
        let number = rng.u64(..3);
        let new: Vec<u8> = (0..rng.usize(1..12)).map(|_| rng.u8(..3)).collect();
        if rng.u8(..60) == 0 {
            let value = rng.bool().then(|| new.repeat(9));
            let id = self.cache.open(KEY, number);
            self.cache.put(id, value.clone().map(Bytes::from));
            match value {
                Some(value) => self.current.insert(number, value),
                None => self.current.remove(&number),
            };
            return;
        }
        let id = self.read(number);
        let page = self.current.entry(number).or_default();
        let start = rng.usize(..page.len() + 9);
        let replaced = start..start + rng.usize(1..14);
        page.resize(page.len().max(replaced.end), 0);
        page.splice(replaced.clone(), new.iter().copied());
        self.cache.edit(id, replaced, &new);
    }

    fn commit(&mut self, key: KeyId) {
        let changes = self.cache.changes(key);
        self.cache.commit();
        for id in changes {
            let number = self.cache.page(id).number();
            let Some(value) = self.cache.page_mut(id).share() else {
                self.logged.remove(&number);
                self.cache.note_logged(id, 0);
                continue;
            };
            let mut splice = Vec::new();
            self.cache.page(id).encode_splice(7, &mut splice);
            let mut rebuilt = Vec::new();
            Splice::decode(&splice)
                .unwrap()
                .apply(self.logged.entry(number).or_default(), &mut rebuilt)
                .unwrap();
            assert_eq!(rebuilt, value);
            self.logged.insert(number, rebuilt);
            self.revision += 1;
            self.cache.page_mut(id).record.get_or_insert_default();
            self.cache.note_logged(id, self.revision);
        }
        assert_eq!(self.logged, self.saved);
    }

    fn check(&mut self) {
        for number in 0..3 {
            if let Some(page) = self.cache.key(KEY).and_then(|key| self.cache.get(key, number)) {
                assert_eq!(page.value(), self.current.get(&number).map(Vec::as_slice));
            }
        }
    }
}

#[test]
fn pages_and_splices_are_right_after_any_rollback() {
    for seed in 0..40 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut model = Model::default();
        // Long commands and long transactions reach the limit of undo entries.
        let edits_max = rng.choice([3, 150]).unwrap();
        let commands = rng.choice([3, 60]).unwrap();
        for _ in 0..150 {
            for _ in 0..rng.usize(1..edits_max) {
                model.change(&mut rng);
            }
            let key = model.cache.key(KEY).unwrap();
            model.check();
            if rng.u8(..4) == 0 {
                model.cache.revert_unsaved(key);
                model.current = model.saved.clone();
            } else {
                model.cache.save(key);
                model.saved = model.current.clone();
            }
            assert!(model.cache.key_mut(key).undo.len() <= 3 * 66, "the undo log is bounded");
            if rng.usize(..commands) == 0 {
                if rng.bool() {
                    model.commit(key);
                } else {
                    model.cache.roll_back();
                    model.saved = model.logged.clone();
                    model.current = model.logged.clone();
                }
                assert_eq!(model.cache.changed_bytes(), 0);
                model.cache.limit(rng.choice([0, 1 << 20]).unwrap());
            }
            model.check();
        }
        model.cache.roll_back();
        model.cache.limit(0);
        assert_eq!(model.cache.bytes(), 0);
    }
}

#[test]
fn edit_moves_no_page_and_logs_only_the_difference() {
    let mut cache = PageCache::default();
    let record = PageRecord { base: Some(1), ..PageRecord::default() };
    let id = cache.insert(KEY, 1, Some(vec![7; 900].into()), record);
    cache.edit(id, 10..10, b"first");
    let address = cache.page(id).value().unwrap().as_ptr();
    cache.edit(id, 500..504, &[7, 7, 8, 7]);
    assert_eq!(cache.page(id).value().unwrap().as_ptr(), address);
    let mut splice = Vec::new();
    cache.page(id).encode_splice(1, &mut splice);
    assert!(splice.len() < 20, "{splice:?}");
}
