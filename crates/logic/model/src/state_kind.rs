//! Every kind of state that a cluster has.
//!
//! Invariant: code that copies a cluster or a bucket matches on [`StateKind`] without a wildcard. So a new kind does not compile
//! until each copy either carries it or reports it.

/// Declares the enum and its list together, so that the list cannot lack a variant.
macro_rules! state_kinds {
    ($($kind:ident: $name:literal,)*) => {
        /// A kind of state.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum StateKind {
            $(#[doc = concat!("The ", $name, ".")] $kind,)*
        }

        impl StateKind {
            /// All kinds.
            pub const ALL: &[Self] = &[$(Self::$kind),*];

            /// Its name in messages.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }
        }
    };
}

state_kinds! {
    // In a bucket.
    Keys: "keys",
    CachedKeys: "keys of caches",
    Functions: "functions",
    Queues: "queues",
    Locks: "locks",
    RateLimits: "rate limits",
    UniqueNames: "unique names",
    AuditLogs: "audit logs",
    Blobs: "blobs",
    BlobSettings: "settings of blob buckets",
    OpenUploads: "open uploads",
    ServiceRecords: "records of custom services",
    // In the cluster.
    BucketPolicies: "bucket policies",
    Users: "users",
    KeyEvents: "key events",
    BackupSchedule: "backup schedule",
    JoinTokens: "join tokens",
    S3Secrets: "secrets of S3 keys",
    Federation: "federation membership",
    Members: "nodes and their certificates",
    History: "history of changes",
    ConflictJournal: "conflict journal",
    ScriptCache: "script cache",
}

impl StateKind {
    /// The main content of a bucket of this service. A strong bucket of keys may also contain functions, queues and locks.
    #[must_use]
    pub fn of_service(service: &str) -> Self {
        match service {
            "kv" | "txn" => Self::Keys,
            "queue" => Self::Queues,
            "lock" => Self::Locks,
            "limiter" => Self::RateLimits,
            "unique-names" => Self::UniqueNames,
            "audit-logs" => Self::AuditLogs,
            "blobs" => Self::Blobs,
            _ => Self::ServiceRecords,
        }
    }
}
