//! The parts of the help that no single flag has.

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
