//! A single HTTP/1.1 request, for sources that a program adds.

pub use slipring_http_client::{Limits, NoResponse, send, send_over};
