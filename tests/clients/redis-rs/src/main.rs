//! The steps of the client matrix in redis-rs. `tests/e2e/matrix.py` says what each step does.

use std::io::{BufRead, Write};
use std::time::Duration;

use redis::cluster::{ClusterClient, ClusterConnection, cluster_pipe};
use redis::{Client, Cmd, Connection, ConnectionLike, FromRedisValue, RedisResult, cmd, pipe};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(5);

#[expect(clippy::large_enum_variant, reason = "the program has one value of it")]
enum Steps {
    Plain(Connection),
    Cluster(ClusterConnection, ClusterClient),
}

impl Steps {
    fn connect(mode: &str, addresses: &str, database: &str) -> RedisResult<Self> {
        let urls: Vec<String> = addresses.split(',').map(|address| format!("redis://{address}")).collect();
        if mode == "cluster" {
            let client = ClusterClient::builder(urls).connection_timeout(TIMEOUT).response_timeout(TIMEOUT);
            let client = client.build()?;
            return Ok(Self::Cluster(client.get_connection()?, client));
        }
        let mut connection =
            Client::open(format!("{}/{database}", urls[0]))?.get_connection_with_timeout(TIMEOUT)?;
        connection.set_read_timeout(Some(TIMEOUT))?;
        cmd("CLIENT").arg("SETNAME").arg("matrix").exec(&mut connection)?;
        Ok(Self::Plain(connection))
    }

    fn ask<T: FromRedisValue>(&mut self, command: &Cmd) -> RedisResult<T> {
        let connection: &mut dyn ConnectionLike = match self {
            Self::Plain(connection) => connection,
            Self::Cluster(connection, ..) => connection,
        };
        command.query(connection)
    }

    fn run(&mut self, name: &str, words: &[Value]) -> RedisResult<Value> {
        let text = |at: usize| words.get(at).and_then(Value::as_str).unwrap_or_default();
        let number = |at: usize| words.get(at).and_then(Value::as_u64).unwrap_or_default();
        let key = text(0);
        Ok(match name {
            "name" => json!(self.ask::<String>(cmd("CLIENT").arg("GETNAME"))?),
            "put" => self.put(key, text(1), number(2))?,
            "get" => json!(self.ask::<Option<String>>(cmd("GET").arg(key))?),
            "ttl" => json!(self.ask::<i64>(cmd("PTTL").arg(key))?),
            "binary" => self.binary(key, text(1))?,
            "incr" => json!(self.ask::<i64>(cmd("INCR").arg(key))?),
            "scan" => json!(self.scan(number(0))?),
            "pipeline" => json!(self.pipeline(key, number(1))?),
            "multi" => self.multi(key)?,
            "watch" => self.watch(key)?,
            "round" => self.round(key, number(1), text(2))?,
            _ => json!(format!("no step {name}")),
        })
    }

    fn put(&mut self, key: &str, value: &str, ttl_ms: u64) -> RedisResult<Value> {
        let mut command = cmd("SET");
        command.arg(key).arg(value);
        if ttl_ms > 0 {
            command.arg("PX").arg(ttl_ms);
        }
        self.ask::<()>(&command)?;
        Ok(Value::Null)
    }

    fn binary(&mut self, key: &str, digits: &str) -> RedisResult<Value> {
        let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).expect("digits");
        let bytes: Vec<u8> = (0..digits.len()).step_by(2).map(byte).collect();
        self.ask::<()>(cmd("SET").arg(key).arg(bytes))?;
        let found: Vec<u8> = self.ask(cmd("GET").arg(key))?;
        Ok(json!(found.iter().map(|byte| format!("{byte:02x}")).collect::<String>()))
    }

    fn scan(&mut self, count: u64) -> RedisResult<Vec<String>> {
        let all = |connection: &mut dyn ConnectionLike| {
            let (mut found, mut cursor) = (Vec::new(), 0_u64);
            loop {
                let page: (u64, Vec<String>) =
                    cmd("SCAN").arg(cursor).arg("COUNT").arg(count).query(connection)?;
                found.extend(page.1);
                cursor = page.0;
                if cursor == 0 {
                    return RedisResult::Ok(found);
                }
            }
        };
        match self {
            Self::Plain(connection) => all(connection),
            // The library has no scan of all masters.
            Self::Cluster(connection, _) => {
                let nodes: String = cmd("CLUSTER").arg("NODES").query(connection)?;
                let mut found = Vec::new();
                for address in nodes.lines().filter_map(|line| line.split([' ', '@']).nth(1)) {
                    if let Ok(mut connection) =
                        Client::open(format!("redis://{address}"))?.get_connection_with_timeout(TIMEOUT)
                    {
                        found.extend(all(&mut connection)?);
                    }
                }
                Ok(found)
            }
        }
    }

    fn pipeline(&mut self, prefix: &str, count: u64) -> RedisResult<Vec<u64>> {
        let keys: Vec<String> = (0..count).map(|index| format!("{prefix}:{index}")).collect();
        match self {
            Self::Plain(connection) => {
                let mut pipeline = pipe();
                for (key, index) in keys.iter().zip(0_u64..) {
                    pipeline.set(key, index).ignore();
                }
                for key in &keys {
                    pipeline.get(key);
                }
                pipeline.query(connection)
            }
            Self::Cluster(connection, ..) => {
                let mut pipeline = cluster_pipe();
                for (key, index) in keys.iter().zip(0_u64..) {
                    pipeline.set(key, index).ignore();
                }
                for key in &keys {
                    pipeline.get(key);
                }
                pipeline.query(connection)
            }
        }
    }

    fn multi(&mut self, key: &str) -> RedisResult<Value> {
        let Self::Plain(connection) = self else { return Ok(Value::Null) };
        let mut transaction = pipe();
        transaction.atomic().set(key, 1).ignore().incr(key, 1).get(key);
        let (number, value): (i64, String) = transaction.query(connection)?;
        Ok(json!([number, value]))
    }

    fn watch(&mut self, key: &str) -> RedisResult<Value> {
        let refused = self.ask::<()>(cmd("WATCH").arg(key));
        self.ask::<()>(&cmd("UNWATCH"))?;
        refused.map(|()| Value::Null)
    }

    fn round(&mut self, prefix: &str, count: u64, value: &str) -> RedisResult<Value> {
        for key in (0..count).map(|index| format!("{prefix}:{index}")) {
            self.put(&key, value, 0)?;
            let found: Option<String> = self.ask(cmd("GET").arg(&key))?;
            assert_eq!(found.as_deref(), Some(value), "{key}");
        }
        Ok(Value::Null)
    }
}

impl Steps {
    /// Replaces the connection after a failure, as a pool does. The library itself never leaves a node that is gone.
    fn renew(&mut self) {
        if let Self::Cluster(connection, client) = self
            && let Ok(new) = client.get_connection()
        {
            *connection = new;
        }
    }
}

fn main() {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [mode, addresses, database] = words.as_slice() else { panic!("three arguments") };
    let mut steps = Steps::connect(mode, addresses, database).expect("a connection");
    for line in std::io::stdin().lock().lines() {
        let words: Vec<Value> = serde_json::from_str(&line.expect("a line")).expect("JSON");
        let name = words[0].as_str().expect("a name");
        let answer = match steps.run(name, &words[1..]) {
            Ok(found) => json!({ "ok": found }),
            Err(error) => {
                if error.is_io_error() {
                    steps.renew();
                }
                json!({ "error": error.to_string() })
            }
        };
        let mut output = std::io::stdout();
        writeln!(output, "{answer}").and_then(|()| output.flush()).expect("the test reads");
    }
}
