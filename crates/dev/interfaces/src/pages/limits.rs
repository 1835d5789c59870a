//! The page of limits, from the constants in the source files.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail};
use syn::{BinOp, Expr, ExprLit, Item, ItemConst, Lit, Meta};

use crate::markdown::{prose, table};

const HEAD: &str = "# Limits

These limits are part of the program. [Settings](settings.md) can lower some of them.
";
/// The page lists all constants of this file.
const MODEL: &str = "logic/model/src/limits.rs";

/// A limit that stands beside the code that applies it: its file in `crates`, its constant, and its meaning for users.
type Stated = (&'static str, &'static str, &'static str);

#[rustfmt::skip]
const FILES: &[Stated] = &[
    ("core/src/settings/file.rs", "BYTES_MAX", "`--config`"),
    ("core/src/start/gateways/http/limit_files.rs", "FILE_BYTES_MAX", "each file of `--limits`"),
    ("system/security/src/pem_files.rs", "BYTES_MAX", "each file with certificates or a key for TLS"),
    ("core/src/settings.rs", "KEY_FILE_BYTES_MAX", "`--cluster-key-file`"),
    ("core/src/start/join_token.rs", "FILE_BYTES_MAX", "`--token-file`"),
    ("system/local/src/secrets.rs", "SECRET_BYTES_MAX", "each file with a password or the token of a user"),
    ("core/src/settings/keys.rs", "FILE_BYTES_MAX", "`--disk-key-file`"),
];

#[rustfmt::skip]
const HTTP: &[Stated] = &[
    ("gateways/http/src/port.rs", "HEAD_BYTES_MAX", "the size of the head of a request"),
    ("gateways/http/src/connections.rs", "HEAD_TIME", "the head of a request, from its first byte; the first request on a new connection"),
    ("gateways/http/src/bodies.rs", "BODY_TIME", "the body of a request"),
    ("gateways/http/src/bodies.rs", "BODY_BYTES_PER_SECOND", "the received bytes that give a body one more second"),
    ("gateways/http/src/grpc/body.rs", "ARRIVAL_TIME", "the arrival of a gRPC message"),
    ("gateways/http/src/connections.rs", "IDLE_TIME", "an HTTP/1 connection between two requests"),
    ("gateways/http/src/port.rs", "PING_TIMES", "a silent HTTP/2 connection until it gets a ping, and then until it answers"),
    ("gateways/http/src/stream.rs", "STALL_TIME", "a client that reads nothing of its response"),
    ("gateways/http/src/stream.rs", "EARNED_TIME_MAX", "a client that pauses a download; each 8 kB that it has read earn one second, up to"),
];

#[rustfmt::skip]
const FEDERATION: &[Stated] = &[
    ("apps/federation/src/limits.rs", "CLUSTERS_MAX", "the clusters"),
    ("cluster/node/src/cluster_settings.rs", "REGION_BYTES_MAX", "the name of a region"),
    ("apps/federation/src/limits.rs", "LISTED_NODES_MAX", "the nodes of a cluster that the others know"),
    ("apps/federation/src/limits.rs", "VALUE_BYTES_MAX", "the value of a name"),
    ("apps/federation/src/limits.rs", "REQUEST_ID_BYTES_MAX", "the id of a request"),
    ("apps/federation/src/limits.rs", "LIST_NAMES_MAX", "the names in one page of a list"),
    ("apps/federation/src/limits.rs", "REQUESTS_MAX", "the requests for names that one node works on"),
    ("apps/federation/src/limits.rs", "DECISION_TIME", "a request for a name"),
];

#[rustfmt::skip]
const LOGS: &[Stated] = &[
    ("services/logstore/src/request.rs", "LOGS_MAX", "the logs of clients"),
    ("apps/logs/src/limits.rs", "NAME_BYTES_MAX", "the name of a log"),
    ("services/logstore/src/tlog/bundle.rs", "ENTRY_BYTES_MAX", "an entry"),
    ("apps/logs/src/limits.rs", "BATCH_ENTRIES_MAX", "the entries of one append, or of one read"),
    ("apps/logs/src/limits.rs", "BATCH_BYTES_MAX", "the entries of one append together"),
    ("apps/logs/src/limits.rs", "WAITING_BYTES_MAX", "the appends that wait on one node"),
    ("apps/logs/src/limits.rs", "FOLLOWED_BUCKETS_MAX", "the buckets with a log of their changes"),
];

/// The page for the source in a checkout.
pub(super) fn page(checkout: &Path) -> Result<String> {
    let model = Constants::read(checkout, MODEL)?;
    let row = |item: &ItemConst| {
        let name = item.ident.to_string();
        Ok([prose(&documentation(item)), model.shown(&name)?, format!("`{name}`")])
    };
    let rows: Vec<_> = model.0.iter().map(row).collect::<Result<_>>()?;
    let stated = |headings, limits: &[Stated]| -> Result<String> {
        let row = |(file, name, meaning): &Stated| {
            let value = Constants::read(checkout, file)?.shown(name);
            Ok([(*meaning).to_owned(), value.with_context(|| format!("crates/{file}, in pages/limits.rs"))?])
        };
        Ok(table(headings, limits.iter().map(row).collect::<Result<Vec<_>>>()?))
    };
    Ok(format!(
        "{HEAD}\n## Data, requests and clusters\n\n{}\n## Files\n\n{}\n## The HTTP port\n\n{}\n## Audit logs\n\n{}\n## Federations\n\n{}",
        table(["limit", "value", "constant"], rows),
        stated(["file", "largest size"], FILES)?,
        stated(["limit for", "value"], HTTP)?,
        stated(["limit for", "value"], LOGS)?,
        stated(["limit for", "value"], FEDERATION)?
    ))
}

/// The constants of one file, in its order.
struct Constants(Vec<ItemConst>);

impl Constants {
    fn read(checkout: &Path, file: &str) -> Result<Self> {
        let path = checkout.join("crates").join(file);
        Self::parse(&std::fs::read_to_string(&path).with_context(|| path.display().to_string())?)
    }

    fn parse(source: &str) -> Result<Self> {
        let constant = |item| if let Item::Const(constant) = item { Some(constant) } else { None };
        Ok(Self(syn::parse_file(source)?.items.into_iter().filter_map(constant).collect()))
    }

    fn expression(&self, name: &str) -> Result<&Expr> {
        let item = self.0.iter().find(|item| item.ident == name);
        Ok(&item.with_context(|| format!("there is no constant {name}"))?.expr)
    }

    /// The value of a constant, for people. A constant is a size if its name says so.
    fn shown(&self, name: &str) -> Result<String> {
        self.show(self.expression(name)?, name.contains("BYTES")).with_context(|| name.to_owned())
    }

    fn show(&self, expression: &Expr, is_size: bool) -> Result<String> {
        match expression {
            Expr::Tuple(tuple) => {
                let parts: Result<Vec<_>> = tuple.elems.iter().map(|part| self.show(part, is_size)).collect();
                Ok(parts?.join(", "))
            }
            Expr::Call(call) => {
                let units = BTreeMap::from([("from_secs", "s"), ("from_millis", "ms")]);
                let unit = last_name(&call.func).and_then(|name| units.get(name.as_str()).copied());
                let (unit, count) = unit.zip(call.args.first()).context("the call makes no duration")?;
                Ok(format!("{} {unit}", grouped(self.number(count)?)))
            }
            _ if is_size => Ok(size(self.number(expression)?)),
            _ => Ok(grouped(self.number(expression)?)),
        }
    }

    fn number(&self, expression: &Expr) -> Result<u64> {
        match expression {
            Expr::Lit(ExprLit { lit: Lit::Int(number), .. }) => Ok(number.base10_parse()?),
            Expr::Paren(inner) => self.number(&inner.expr),
            Expr::Cast(inner) => self.number(&inner.expr),
            Expr::Path(_) => self.number(self.expression(&last_name(expression).unwrap_or_default())?),
            Expr::Binary(binary) => {
                let (left, right) = (self.number(&binary.left)?, self.number(&binary.right)?);
                let result = match binary.op {
                    BinOp::Add(_) => left.checked_add(right),
                    BinOp::Sub(_) => left.checked_sub(right),
                    BinOp::Mul(_) => left.checked_mul(right),
                    BinOp::Div(_) => left.checked_div(right),
                    BinOp::Shl(_) => left.checked_shl(right.try_into()?),
                    _ => None,
                };
                result.context("the operation has no known result")
            }
            _ => bail!("the expression is no plain arithmetic"),
        }
    }
}

fn last_name(expression: &Expr) -> Option<String> {
    let Expr::Path(path) = expression else { return None };
    Some(path.path.segments.last()?.ident.to_string())
}

/// The doc comment of a constant, without the unit, because the value names its own.
fn documentation(item: &ItemConst) -> String {
    let line = |attribute: &syn::Attribute| match &attribute.meta {
        Meta::NameValue(pair) if pair.path.is_ident("doc") => match &pair.value {
            Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => Some(text.value()),
            _ => None,
        },
        _ => None,
    };
    item.attrs.iter().filter_map(line).collect::<String>().replace(", in bytes", "")
}

/// A size in the largest unit that divides it.
fn size(bytes: u64) -> String {
    let units = [(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
    let divides = |(unit, _): &(u64, &str)| bytes > 0 && bytes.is_multiple_of(*unit);
    let (unit, name) = units.into_iter().find(divides).unwrap_or((1, "bytes"));
    format!("{} {name}", grouped(bytes / unit))
}

fn grouped(number: u64) -> String {
    match number {
        0..1_000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1_000), number % 1_000),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constants_are_computed_and_shown_with_their_units() {
        let source = "const A_BYTES: usize = 16 << 20; const B_BYTES: usize = (A_BYTES / 3 + 1) as usize;
            const COUNT: u32 = 1_000 * 1_002; const TIMES: T = (Duration::from_secs(60), Duration::from_millis(5));
            const OTHER: u8 = compute(1);";
        let constants = Constants::parse(source).expect("valid");
        let shown = ["A_BYTES", "B_BYTES", "COUNT", "TIMES"].map(|name| constants.shown(name).expect(name));
        assert_eq!(shown, ["16 MiB", "5,592,406 bytes", "1,002,000", "60 s, 5 ms"]);
        assert!(constants.shown("OTHER").is_err() && constants.shown("ABSENT").is_err());
    }
}
