//! The files of a data directory, for `slipring-migrate`. Everything else goes through [`crate::DataDir`] and the engines.

pub use crate::disk::{
    LOCK, LOG, MANIFEST, RECORD_BYTES_MAX, RECORDS, Tables, VALUES, record_key, table_failure, unseal,
    write_manifest,
};
pub use crate::fields::Fields;
pub use crate::files::{DATA, FIRST_START, META, OWNER, sync_entries, sync_folders, write};
pub use crate::format::{check as names_format, note as note_format};
pub use crate::lsm_files::{
    KEYSPACES, TABLES, check_table, contents, damaged, folders, records_keyspace, unreadable,
};
pub use crate::mark::Mark;
pub use crate::old_formats::{FORMAT_0_RECORDS, NAMES_TREE, VERSION, has_old_files, has_old_store};
pub use crate::open_files::tables_of_process;
