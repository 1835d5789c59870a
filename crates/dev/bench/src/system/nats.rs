//! NATS with three servers, and one work queue of JetStream with three copies in files.

use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use serde_json::{Value, json};

use super::{Server, free_ports};
use crate::load::Endpoint;
use crate::nats::{Connection, QUEUE};
use crate::processes::wait_until;
use crate::protocol::Protocol;

/// JetStream drops requests while it has no leader, so they are repeated after this time.
const PATIENCE: Duration = Duration::from_secs(2);

pub(super) fn start(server: &mut Server) -> Result<()> {
    let [a, b, c, d, e, f] = free_ports()?;
    let url = |port: u16| format!("nats://127.0.0.1:{port}");
    let routes = [d, e, f].map(url).join(",");
    for (client, peer) in [(a, d), (b, e), (c, f)] {
        let name = format!("n{client}");
        let mut command = Command::new(&server.system.program);
        command.args(["--addr", "127.0.0.1", "--port", &client.to_string(), "--name", &name]);
        command.args(["--cluster_name", QUEUE, "--cluster", &url(peer), "--routes", &routes]);
        command.args(["--jetstream", "--store_dir"]).arg(server.folder().join(&name));
        server.spawn(&mut command)?;
    }
    let stream = json!({
        "name": QUEUE, "subjects": [QUEUE], "retention": "workqueue", "storage": "file", "num_replicas": 3,
    });
    create(a, &format!("$JS.API.STREAM.CREATE.{QUEUE}"), &stream)?;
    // The usual limit of 1,000 messages without an acknowledgement would hold large batches back.
    let consumer = json!({
        "stream_name": QUEUE,
        "config": { "durable_name": QUEUE, "ack_policy": "explicit", "max_ack_pending": -1 },
    });
    create(a, &format!("$JS.API.CONSUMER.DURABLE.CREATE.{QUEUE}.{QUEUE}"), &consumer)?;
    server.endpoint = Endpoint::local(Protocol::Nats, &[a, b, c]);
    Ok(())
}

/// Creates a stream or a consumer, and waits until it has a leader and two current followers.
fn create(port: u16, subject: &str, config: &Value) -> Result<()> {
    wait_until(|| {
        let mut connection = Connection::open(port, PATIENCE)?;
        connection.publish(subject, config.to_string().as_bytes());
        let created: Value = serde_json::from_str(&connection.answer()?)?;
        let followers = created.pointer("/cluster/replicas").and_then(Value::as_array).into_iter().flatten();
        Ok(followers.filter(|follower| follower.get("current") == Some(&Value::Bool(true))).count() == 2)
    })
}
