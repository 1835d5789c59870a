//! The requests that the port refuses.
//!
//! A missing key, a failed condition and a node that is not ready are answers, so they do not count.

use std::fmt::{self, Display};
use std::net::IpAddr;

use axum::http::{Method, StatusCode, Uri};
use axum::response::Response;
use tonic::Status;

use super::failure::Failure;
use super::grpc::KIND;

/// A message about a request to this path may repeat a password.
const USERS: &str = "/v1/users";

slipring_tasks::incidents! {
    /// A reason why an HTTP or gRPC request has failed.
    pub(crate) enum Refusal in "http_refusals", "HTTP and gRPC requests that were refused or have failed";
    Invalid = "invalid", INFO, "a request is refused as invalid";
    TooLarge = "too_large", WARN, "a request is refused as too large";
    Late = "late", WARN, "a request is refused, because its time is over";
    Unauthenticated = "unauthenticated", WARN, "a request is refused, because it has no valid login";
    Forbidden = "forbidden", WARN, "a request is refused as forbidden";
    Overloaded = "overloaded", WARN, "a request is refused, because a limit is reached";
    Unavailable = "unavailable", WARN, "a request is refused, because the cluster cannot do it now";
    OutcomeUnknown = "outcome_unknown", WARN, "the outcome of a request is unknown";
    Internal = "internal", ERROR, "a request has failed";
}

/// The request that a line of the log is about.
pub(crate) struct Asked {
    pub(crate) client: IpAddr,
    pub(crate) method: Method,
    pub(crate) uri: Uri,
}

impl Asked {
    /// Counts the response, if it is a refusal.
    pub(crate) fn note(&self, response: &Response) {
        let (kind, message) = if let Some(failure) = response.extensions().get::<Failure>() {
            (failure.kind, failure.message.clone())
        } else if let Some(kind) = response.headers().get(KIND) {
            let status = Status::from_header_map(response.headers());
            (
                kind.to_str().unwrap_or_default(),
                status.map(|status| status.message().to_owned()).unwrap_or_default(),
            )
        } else {
            return;
        };
        let refusal = match (kind, response.status()) {
            (_, StatusCode::PAYLOAD_TOO_LARGE) => Refusal::TooLarge,
            ("late", _) | (_, StatusCode::REQUEST_TIMEOUT) => Refusal::Late,
            ("invalid", _) => Refusal::Invalid,
            ("unauthenticated", _) => Refusal::Unauthenticated,
            ("forbidden", _) => Refusal::Forbidden,
            ("overloaded", _) => Refusal::Overloaded,
            ("unavailable", _) => Refusal::Unavailable,
            ("outcome_unknown", _) => Refusal::OutcomeUnknown,
            ("internal" | "corrupt", _) => Refusal::Internal,
            _ => return,
        };
        let is_secret = refusal == Refusal::Invalid && self.uri.path().starts_with(USERS);
        let message = Unquoted(if is_secret { "a change of a user" } else { &message });
        refusal.note(format_args!("{} from {}: {message}", self.method, self.client));
    }
}

/// A message without the text in its quotes, which may be a key or a value.
struct Unquoted<'m>(&'m str);

impl Display for Unquoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((before, rest)) = self.0.split_once('"') else { return f.write_str(self.0) };
        write!(f, "{before}(text){}", rest.rsplit_once('"').map_or("", |(_, after)| after))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_text_stays_out_of_the_log() {
        for (message, shown) in
            [("no quote", "no quote"), (r#"a "b\"c" d"#, "a (text) d"), ("a \"b", "a (text)")]
        {
            assert_eq!(Unquoted(message).to_string(), shown);
        }
    }
}
