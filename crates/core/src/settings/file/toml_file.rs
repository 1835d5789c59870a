//! A configuration file in TOML, with the grammars of the flags.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{anyhow, bail};
use toml::{Spanned, Value};

use super::Content;
use crate::settings::list::{Layer, NAMES};
use crate::settings::redis_conf::{self, RedisConf};
use crate::settings::variables::{counts_if_empty, suggestion};

pub(super) fn read(path: &Path, text: &str) -> anyhow::Result<Content> {
    let file = path.display();
    let line = |offset| text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
    let parsed = toml::from_str(text);
    if parsed.is_err() && redis_conf::is_meant(path, text) {
        return redis_conf::read(path, text);
    }
    let entries: BTreeMap<Spanned<String>, Value> = parsed.map_err(|error| {
        let line = line(error.span().map_or(0, |span| span.start));
        anyhow!("the configuration file {file} is not valid TOML in line {line}: {}", error.message().trim())
    })?;
    let (mut layer, mut places) = (Layer::default(), BTreeMap::new());
    for (key, value) in entries {
        let place = format!("{file}, line {}", line(key.span().start));
        let name = key.get_ref().to_lowercase().replace('-', "_");
        if places.insert(name.clone(), place.clone()).is_some() {
            bail!("{place}: {name} is set twice; remove one of them");
        }
        set(&mut layer, &name, value).map_err(|problem| anyhow!("{place}: {} {problem}", key.get_ref()))?;
    }
    Ok(Content { layer, places, redis_conf: RedisConf::default() })
}

fn set(layer: &mut Layer, name: &str, value: Value) -> Result<(), String> {
    let texts = match value {
        Value::Table(_) => return Err("is a section, but the file has none; remove that line".to_owned()),
        _ if !NAMES.contains(&name) => return Err(format!("is no setting; {}", suggestion(name, NAMES))),
        Value::Array(elements) => elements.into_iter().map(text_of).collect::<Result<_, _>>()?,
        value => vec![text_of(value)?],
    };
    if texts == [""] && !counts_if_empty(name) {
        return Ok(());
    }
    Ok(layer.set(name, &texts)?)
}

fn text_of(value: Value) -> Result<String, &'static str> {
    match value {
        Value::String(text) => Ok(text),
        Value::Integer(number) => Ok(number.to_string()),
        Value::Float(number) => Ok(number.to_string()),
        Value::Boolean(value) => Ok(value.to_string()),
        _ => Err("must be a text, a number, true or false"),
    }
}
