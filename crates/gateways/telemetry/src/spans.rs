//! Converts spans to the messages of the protocol.

use slipring_node::Span;

use crate::messages::{self, ERROR, INTERNAL, Resource, ResourceSpans, SERVER, ScopeSpans, Status, Traces};

/// The message with these spans.
pub(crate) fn message(resource: Resource, spans: impl Iterator<Item = Span>) -> Traces {
    let scope = ScopeSpans { spans: spans.map(convert).collect() };
    Traces { resources: vec![ResourceSpans { resource: Some(resource), scopes: vec![scope] }] }
}

fn convert(span: Span) -> messages::Span {
    messages::Span {
        trace_id: span.context.trace.to_be_bytes().into(),
        span_id: span.context.span.to_be_bytes().into(),
        parent_span_id: span.parent.map(|parent| parent.to_be_bytes().into()).unwrap_or_default(),
        name: span.name.into_owned(),
        kind: if span.is_gateway { SERVER } else { INTERNAL },
        start_nanos: span.began_us.saturating_mul(1000),
        end_nanos: span.ended_us.max(span.began_us).saturating_mul(1000),
        status: span.error.map(|message| Status { message, code: ERROR }),
    }
}
