//! The parts of the help that no single flag has.

use std::path::Path;

use clap::Command;
use slipring_discovery::without_password;

/// The groups of commands in the help. The last one gets all commands that no group names.
const GROUPS: [(&str, &[&str]); 8] = [
    ("Run", &["start", "join", "sidecar", "demo", "config"]),
    ("Keys", &["cli", "get", "put", "del", "watch", "explain", "conflicts", "history"]),
    ("Applications", &["limit", "lock", "queue", "log", "names", "blob", "credits"]),
    ("Buckets and backups", &["bucket", "backup", "import", "export"]),
    (
        "Monitoring",
        &["status", "top", "slow-log", "hot-keys", "large-keys", "clients", "health", "ok-to-stop"],
    ),
    (
        "Nodes and clusters",
        &[
            "settings",
            "layout",
            "drain",
            "restore",
            "remove",
            "shrink",
            "replace",
            "recover",
            "clone",
            "dismiss",
            "upgrade",
            "federation",
        ],
    ),
    ("Security", &["user", "audit", "token", "ca", "key"]),
    ("Help", &[]),
];

/// Lists the commands in groups. Clap has headings only for flags.
pub(super) fn grouped(command: Command) -> Command {
    let is_grouped = |name: &str| GROUPS.iter().any(|(_, names)| names.contains(&name));
    let mut list = String::new();
    for (title, names) in GROUPS {
        list += &format!("\n {title}\n");
        for own in command.get_subcommands().filter(|own| !own.is_hide_set()) {
            let name = own.get_name();
            if names.contains(&name) || names.is_empty() && !is_grouped(name) {
                list += &format!("  {name:12} {}\n", own.get_about().cloned().unwrap_or_default());
            }
        }
    }
    list += "  help         Print the help of a command\n";
    command.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\nCommands:{list}\nOptions:\n{{options}}{{after-help}}"
    ))
}

/// Adds the right command to an error of `slipring restore`, if its argument looks like the place of backups.
pub(super) fn point_to_backups(name: &str, error: anyhow::Error) -> anyhow::Error {
    if !name.contains('/') && !Path::new(name).is_dir() {
        return error;
    }
    let place = without_password(name);
    anyhow::anyhow!(
        "{error:#}; this command restores a drained node; for a backup, run `slipring backup restore {place}`"
    )
}

/// The end of the help of `slipring`.
pub(super) const GENERAL: &str = "\
Client commands ask the node on this machine. For another node, add
--node URL, and --user NAME if it needs a login. --json prints JSON.";

/// The short help of the commands that read the settings.
pub(super) const USUAL_SETTINGS: &str = "\
Usual settings (--help lists all, with their variables):
  --data DIR          The data directory [default: slipring-data]
  --name TEXT         A name for the node
  --join ADDR         A member of the cluster to join
  --token TOKEN       From `slipring token create`, to join another machine
  --bind HOST         The address to listen on [default: 127.0.0.1]
  --tls auto          Encrypt for clients, with a certificate of the cluster
  --initial-password-file FILE
                      The first password of the user default
  --redis-port PORT   [default: 6379]
  --http-port PORT    [default: 7379]
  --peer-port PORT    [default: 7946]
  --config FILE       A TOML file with settings";

/// The end of their long help.
pub(super) const EXAMPLES: &str = "\
Values:
  SIZE   256MiB, 512Mi or 1.5GB. MB is 1,000,000 bytes, and MiB is 1,048,576
  TIME   500ms, 30s or 1h30m. A number alone has the unit in the flag's name
  RATE   100/s or 6000/min. A number alone counts per second
  ADDR   host, host:port or [::1]:port

Examples:
  slipring start
  slipring start --bind 10.0.0.1 --tls auto --initial-password-file password
  slipring start --bind 10.0.0.2 --tls auto --join 10.0.0.1 --token-file token
  slipring start --config slipring.toml";
