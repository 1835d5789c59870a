//! The flags that a script or a function declares.

/// Declared flags. The caller enforces them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flags {
    /// The code only reads.
    pub no_writes: bool,
    /// The code may run when memory is full.
    pub allow_oom: bool,
    /// The code may run on a stale replica.
    pub allow_stale: bool,
    /// The code must not run in a cluster.
    pub no_cluster: bool,
    /// The code may use keys of several slots.
    pub allow_cross_slot_keys: bool,
}

impl Flags {
    /// Returns the names of the flags that are set, in the order of `FUNCTION LIST`.
    pub fn names(mut self) -> Vec<&'static str> {
        self.fields().into_iter().filter(|(_, is_set)| **is_set).map(|(name, _)| name).collect()
    }

    /// Returns `false` if no flag has that name.
    pub(crate) fn set(&mut self, name: &[u8]) -> bool {
        let field = self.fields().into_iter().find(|(known, _)| known.as_bytes() == name);
        field.map(|(_, is_set)| *is_set = true).is_some()
    }

    fn fields(&mut self) -> [(&'static str, &mut bool); 5] {
        [
            ("no-writes", &mut self.no_writes),
            ("allow-oom", &mut self.allow_oom),
            ("allow-stale", &mut self.allow_stale),
            ("no-cluster", &mut self.no_cluster),
            ("allow-cross-slot-keys", &mut self.allow_cross_slot_keys),
        ]
    }
}
