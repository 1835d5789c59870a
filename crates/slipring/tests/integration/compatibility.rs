//! The page docs/reference/redis-commands.md has the current list of Redis commands. `cargo xtask fix` writes it.

use std::path::Path;

use slipring_apps::{KV, LIMITER};
use slipring_node::ServiceCommand;

const PAGE: &str = "../../docs/reference/redis-commands.md";
/// The marks around the list.
const MARKS: [&str; 2] =
    ["<!-- The next lines are made by `cargo xtask fix`. -->\n", "<!-- The list ends here. -->\n"];
/// If this variable is set, the test writes the list instead.
const WRITES: &str = "SLIPRING_WRITE_PAGES";

#[test]
fn page_has_every_command_of_the_table() {
    let commands: Vec<ServiceCommand> =
        ServiceCommand::all_of(&KV).chain(ServiceCommand::all_of(&LIMITER)).collect();
    let list = slipring_redis::command_reference(&commands).expect("the commands are valid");
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(PAGE);
    let page = std::fs::read_to_string(&path).expect("the page exists");
    let [begin, end] = MARKS;
    let (before, rest) = page.split_once(begin).expect("the first mark");
    let (found, after) = rest.split_once(end).expect("the second mark");
    if std::env::var_os(WRITES).is_some() {
        return std::fs::write(path, [before, begin, &list, end, after].concat()).expect("it is written");
    }
    assert!(found == list, "docs/reference/redis-commands.md is out of date: run `cargo xtask fix`");
}
