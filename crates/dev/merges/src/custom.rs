//! A small custom service. Each request calls one method of `Cells`.

use slipring_model::record_name;
use slipring_oracle::{Deadline, Entry, Kind, Value, parse};
use slipring_replica::transaction::Step;
use slipring_service::{Cells, Context, Scope};

use crate::replica::{Replica, tagged};

pub(crate) fn run(replica: &Replica, request: &str) {
    let key = tagged("k");
    let commands = parse(request);
    let mut steps = Vec::new();
    for words in &commands {
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let mut scope = Scope::default();
        match *words {
            ["clear", _] => scope.whole.push(key.clone()),
            [method, _, name, ..] if method.ends_with("_at") => {
                scope.names.push(record_name::of_cell(&key, name.as_bytes()).into());
            }
            _ if commands.len() == 1 => {
                return replica.on_header(&key, |context, cells| execute(context, &words, cells));
            }
            _ => {}
        }
        let run = Box::new(move |context: &Context, cells: &mut Cells<'_>| {
            execute(context, &words, cells);
            Ok(())
        });
        steps.push(Step { key: key.clone(), scope, run });
    }
    replica.on_cells(&key, steps);
}

fn execute(context: &Context, words: &[&str], cells: &mut Cells<'_>) {
    let after = |seconds: &str| Some(context.now_ms + 1_000 * seconds.parse::<u64>().expect("a number"));
    match *words {
        ["put", _, text] => cells.put(text.to_owned(), None),
        ["add", _, amount] => cells.add(amount.parse().expect("a number")),
        ["put_at", _, name, text] => cells.put_at(name.to_owned(), text.to_owned(), None),
        _ if cells.value().is_none() => {}
        ["expire", _, seconds] => cells.expire(after(seconds)),
        ["remove", _] => cells.remove(),
        ["clear", _] => cells.clear(),
        [_, _, name, ..] if cells.at(name.as_bytes()).is_none() => {}
        ["remove_at", _, name] => cells.remove_at(name.to_owned()),
        ["expire_at", _, name, seconds] => cells.expire_at(name.to_owned(), after(seconds)),
        _ => panic!("the service has no request {words:?}"),
    }
}

pub(crate) fn read(replica: &Replica, key: &str) -> Option<Entry> {
    let key = tagged(key);
    // A service sees a late cell at once, but the TTL of its key only after the repair.
    replica.repair(&key);
    let shown = |value: slipring_service::Value<'_>| Value {
        text: String::from_utf8_lossy(&value.bytes).into_owned(),
        deadline: value.expires_at.map_or(Deadline::Never, Deadline::At),
    };
    let mut entry = None;
    let run = Box::new(|_: &Context, cells: &mut Cells<'_>| {
        let members =
            cells.all().map(|(name, value)| (String::from_utf8_lossy(name).into_owned(), shown(value)));
        entry = cells.value().map(shown).map(|header| Entry {
            kind: Kind::Cells,
            text: Some(header.text).filter(|text| !text.is_empty()),
            members: members.collect(),
            deadline: header.deadline,
        });
        Ok(())
    });
    let scope = Scope { names: Vec::new(), whole: vec![key.clone()] };
    replica.on_cells(&key, vec![Step { key: key.clone(), scope, run }]);
    entry
}
