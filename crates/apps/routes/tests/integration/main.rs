//! Real nodes whose peers are strangers, or run another version.

mod strangers;
mod versions;
