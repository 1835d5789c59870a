//! A node of a cluster that is no member opens a link to one that is, and sends decisions and damaged messages.

use fastrand::Rng;
use serde_json::json;
use slipring_federation::Reading;
use slipring_node::Internals;

use super::clusters::Clusters;
use crate::violation::Violation;

const NAME: &str = "forged";
const MESSAGES: usize = 200;
/// The first byte of a message in JSON, and in postcard.
const ENCODINGS: [u8; 2] = [1, 2];

/// The member must refuse each message, and the name must stay free.
pub(super) fn intrude(clusters: &mut Clusters<'_>) -> Result<(), Violation> {
    let failed = |story: String| Violation::new("members_only", story);
    let (host, mut rng) = (clusters.host_of(3), Rng::with_seed(clusters.world.seed));
    let node = clusters.world.node(host).ok_or_else(|| failed("the stranger is not up".to_owned()))?;
    let link = clusters
        .run_task(host, Internals::of(&node).open_link(clusters.world.network.address(0)))?
        .map_err(failed)?;
    let claim = json!({"request": vec![0; 16], "cluster": node.cluster().0, "node": node.id().0, "at_ms": 0, "value": [1]});
    let learn = json!([NAME.as_bytes(), {"epoch": 0, "step": {"Learn": claim}}]);
    let questions = [
        json!({"Ask": {"logged": 0, "asks": [learn]}}),
        json!({"List": {"from": 0}}),
        json!({"Sweep": {"from": 0, "epoch": 0}}),
        json!("Ping"),
    ];
    for (number, question) in questions.iter().cycle().take(MESSAGES).enumerate() {
        let (mut bytes, is_whole) =
            ([&ENCODINGS[..1], question.to_string().as_bytes()].concat(), number < questions.len());
        if !is_whole {
            let mut damage = |at, byte| bytes.get_mut(at).into_iter().for_each(|old: &mut u8| *old = byte);
            damage(0, rng.choice(ENCODINGS).unwrap_or_default());
            // The second byte of postcard names the question. Number 1 asks for the passport, which anyone may see.
            damage(1, rng.choice([0, 2, 3, 4, 5, 6, b'{']).unwrap_or_default());
            damage(rng.usize(2..40), rng.u8(..));
        }
        let answer = clusters.run_task(host, link.ask(bytes.into()))?.map_err(failed)?;
        let answer = String::from_utf8_lossy(&answer);
        if !answer.contains(if is_whole { "has not shown that it is a member" } else { "Failed" }) {
            return Err(failed(format!("message {number} of a stranger got the answer {answer}")));
        }
        clusters.world.journal.count("messages of strangers refused", 1);
    }
    let names = clusters.federation(0)?.names();
    match clusters.run_task(0, async move { names.get(NAME, Reading::Verified).await })? {
        Ok(None) => Ok(()),
        other => Err(failed(format!("the name of a stranger's decision is read as {other:?}"))),
    }
}
