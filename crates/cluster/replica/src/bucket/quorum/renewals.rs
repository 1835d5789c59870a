//! Notes for the conflict journal what a merge takes from a renewed key.
//!
//! Invariant: the members are read under the lock of their partition, before the merged header is stored. Later, a sweep may remove them.

use slipring_model::{Position, limits, record_name};
use slipring_service::LostRenewal;

use crate::bucket::{QuorumReplica, decode};

impl QuorumReplica {
    #[cold]
    pub(super) fn note_lost_renewal(&self, name: &[u8], lost: &LostRenewal) {
        let Some(conflicts) = &self.hooks.conflicts else { return };
        let members = match lost {
            LostRenewal::Value(value) => return conflicts.add(name, &value.encode()),
            LostRenewal::Members(members) => members,
        };
        let mut count = 0;
        let scanned = self.scan_members(name, Position::of(name).of_cells(), |subkey, record| {
            if let Some(value) = decode(record).ok().and_then(|member| members.value_of(member)) {
                conflicts.add(&record_name::of_cell(name, subkey), &value.encode());
                count += 1;
            }
            // The journal would drop one member for each further one.
            count < limits::CONFLICTS_MAX
        });
        if scanned.is_err() || count == limits::CONFLICTS_MAX {
            conflicts.count_dropped();
        }
    }
}
