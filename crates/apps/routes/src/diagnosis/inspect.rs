//! The route that runs reading Redis commands, and returns their replies as JSON.
//!
//! Invariant: a response is small, however large the keys and their members are.

use axum::extract::{Extension, Path, State};
use axum::response::Json;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use slipring_formats::resp::{Element, Elements};
use slipring_http::{Failure, JsonBody, base64, bucket_of};
use slipring_model::Error;
use slipring_node::{ClientMemory, Internals, Node};

use crate::body::{self, Bounded};

const BODY_BYTES_MAX: usize = 1 << 20;
const COMMANDS_MAX: usize = 128;
const WORDS_MAX: usize = 8;
/// A longer string is cut.
const STRING_BYTES_MAX: usize = 4096;
/// The most bytes of all replies after that cut. Each element counts `ELEMENT_BYTES` more.
const SHOWN_BYTES_MAX: usize = 2 << 20;
const ELEMENT_BYTES: usize = 64;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Pipeline {
    /// The words of each command. A word is a string, or an object with the field base64.
    /// `{ minItems = 1, maxItems = 128, example = [["SCAN", "0"]] }`
    commands: Bounded<Bounded<Word, WORDS_MAX>, COMMANDS_MAX>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Word {
    Text(String),
    Binary { base64: String },
}

#[derive(Serialize)]
pub(super) struct Replies {
    replies: Vec<Value>,
}

/// Runs Redis commands that describe keys or read them in pages, with the permissions of those commands.
///
/// # Operation
/// - Tag: Keys
/// - Body [`Pipeline`]
/// - 200: One reply for each command: a string, an integer, null, an array of replies, or an object with error. A string
///   that is not UTF-8, or is longer than 4096 bytes, is an object with its length in bytes, and with up to 4096 bytes in base64.
/// - 400: The route does not offer a command, or the replies are too large. The error lists the offered commands.
/// - 404: No such bucket.
/// - 503: The node is overloaded, or the commands took more than 10 s.
///
/// # Parameters of all methods
/// - Path `bucket`: `{ example = "default" }`
pub(super) async fn run(
    State(node): State<Node>,
    Path(bucket): Path<String>,
    user_memory: Option<Extension<ClientMemory>>,
    body: JsonBody,
) -> Result<Json<Replies>, Failure> {
    let commands = parse(&body)?;
    let bucket = bucket_of(&node, &bucket)?;
    let mut held = user_memory.as_deref().unwrap_or(Internals::of(&node).client_memory()).held();
    let output = slipring_redis::inspect::read(&node, bucket, &commands, &mut held).await?;
    let mut converter = Converter { elements: Elements::of(&output), shown_bytes: 0, last_error: b"" };
    let replies = commands.iter().map(|_| converter.next_reply()).collect::<Result<_, _>>()?;
    Ok(Json(Replies { replies }))
}

fn parse(body: &JsonBody) -> Result<Vec<Vec<Bytes>>, Failure> {
    if body.0.len() > BODY_BYTES_MAX {
        return Err(Failure::invalid("the body is larger than 1 MiB; send fewer commands at a time"));
    }
    let Pipeline { commands: Bounded(commands) } =
        body::read(body, r#"{"commands": [["TYPE", "greeting"]]}"#)?;
    if commands.is_empty() {
        return Err(Failure::invalid("commands is empty; send at least one command"));
    }
    let decode = |word| match word {
        Word::Text(text) => Ok(Bytes::from(text)),
        Word::Binary { base64 } => base64::decode(base64.as_bytes()).map(Bytes::from).ok_or_else(|| {
            Failure::invalid("a word is not valid base64; correct it, or send it as a string")
        }),
    };
    commands.into_iter().map(|Bounded(words)| words.into_iter().map(decode).collect()).collect()
}

/// Turns replies of RESP2 into JSON.
struct Converter<'r> {
    elements: Elements<'r>,
    shown_bytes: usize,
    /// If the node closes a connection, its last error is the reason.
    last_error: &'r [u8],
}

impl Converter<'_> {
    fn next_reply(&mut self) -> Result<Value, Failure> {
        self.shown_bytes += ELEMENT_BYTES;
        if self.shown_bytes > SHOWN_BYTES_MAX {
            return Err(Failure::invalid(
                "the replies are too large; ask for fewer elements, or use a Redis client",
            ));
        }
        let Some(element) = self.elements.next() else {
            let reason = String::from_utf8_lossy(self.last_error);
            let message = format!("the node has ended the commands early; try again. {reason}");
            return Err(Error::unavailable(message.trim_end().to_owned()).into());
        };
        Ok(match element {
            Element::Simple(bytes) | Element::Bulk(bytes) => {
                let shown = bytes.get(..STRING_BYTES_MAX).unwrap_or(bytes);
                self.shown_bytes += shown.len();
                match std::str::from_utf8(shown) {
                    Ok(text) if shown.len() == bytes.len() => text.into(),
                    _ => json!({ "base64": base64::encode(shown), "bytes": bytes.len() }),
                }
            }
            Element::Error(text) => {
                self.last_error = text;
                json!({ "error": String::from_utf8_lossy(text) })
            }
            Element::Integer(number) => number.into(),
            Element::Array(length) => {
                Value::Array((0..length).map(|_| self.next_reply()).collect::<Result<_, _>>()?)
            }
            _ => Value::Null,
        })
    }
}
