//! Placement: partitions, the placement solver, the layout document, and the reconciler that changes it.
//!
//! Pure: the same input gives the same table on every node.

mod layout;
mod objections;
mod placement;
#[doc(hidden)]
pub mod reconciler;
mod succession;

#[doc(hidden)]
pub use layout::ScheduleOptions;
pub use layout::{
    Addresses, Applied, Author, BucketEntry, Change, Changes, Command, Exposure, GlobalChange, Holders,
    Keeper, Kinship, Layout, Lineage, Move, MoveId, NodeChange, NodeEntry, NodeLoad, NodeState, NotOneMember,
    PURGE_LEVEL, Plan, PlannedMove, Record, Refused, Replica, Role, Round, SealedAuthority, Seat, Spread,
    TRUST_LEVEL, TableId, TokenEntry, Trust, TrustChange, giving_up, is_older, start_statement,
};
pub use layout::{Amendment, EXTREMES_LEVEL, INTENTS_LEVEL, Proposal, UpgradeEnd};
#[doc(hidden)]
pub use layout::{AutoShards, GROWTH_LEVEL, ShardChange, SplitStage};
#[doc(hidden)]
pub use layout::{BackupChange, BackupSchedule, Backups, FailedBackup, Restoring, TakenBackup};
#[doc(hidden)]
pub use layout::{
    BucketHistory, FenceChange, Label, LabelFence, LabelFences, LabelMap, LabelRecord, LimitRecord, Switch,
};
#[doc(hidden)]
pub use layout::{CONVERSION_LEVEL, Conversion, ConversionChange, ConversionOutcome, Conversions};
#[doc(hidden)]
pub use layout::{DATABASES_MAX, Databases, HIDDEN_DATABASE, LabelChange, Labels};
pub use layout::{
    Deferral, GiveUp, GivenUp, NEWEST_LEVEL, SETTINGS_LEVEL, SettingValues, may_have_lone_writes,
};
#[doc(hidden)]
pub use layout::{Rewind, RewindChange, RewindPlan, RewindStage, Rewinds, RewoundBucket};
#[doc(hidden)]
pub use layout::{ServiceList, ServiceVersions, StopChange, clone_id};
pub use objections::{may_cost_writes, objection, objection_of_copies, objection_to_force};
#[doc(hidden)]
pub use placement::ShardWeight;
pub use placement::{Infeasible, Placement, Request, solve};
pub use succession::{Succession, giving_up_failed_successors, objection_to_succession, predecessors};
