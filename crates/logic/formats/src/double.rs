//! Doubles as text: the scores of sorted sets, as Redis prints and reads them.

mod powers;

mod grisu;
mod hexadecimal;

mod print;
mod scan;

pub use print::text;
pub use scan::{parse, parse_bound};
