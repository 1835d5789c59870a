//! The same scenarios on a real server, with a service account that has only the documented permissions.

use slipring_discovery::Discovery;

use super::*;
use crate::apiserver::ApiServer;
use crate::kube::objections::{objection, too_old};
use crate::kube::request::Asked;
use crate::log::Log;

const ACCOUNT: &str = "system:serviceaccount:blue:slipring";

#[tokio::test]
async fn documented_permissions_are_sufficient_and_necessary() {
    let real = ApiServer::start().await;
    real.apply("ServiceAccount").await;
    real.apply("Role").await;
    let token = real.account().await;
    let server = real.seen_by(&token);
    server.create("ring-a", "ring", &["10.0.0.1"]).await;
    goes_on_once_the_role_is_bound(&real, &server, &token).await;
    for (kept, missing, known) in [("list", "watch", &["10.0.0.1:7946"][..]), ("watch", "list", &[])] {
        real.allow(&token, &[kept]).await;
        let log = Log::keep();
        let watcher = server.source("blue", "");
        // The list is followed only while its addresses are in use.
        watcher.candidates().await;
        log.expect_failure(&[&format!("not allowed to {missing}"), ACCOUNT]).await;
        expect(&watcher, known).await;
    }
}

/// Without the role binding, the log names the missing permission. With it, discovery works without a
/// restart.
async fn goes_on_once_the_role_is_bound(real: &ApiServer, server: &Server, token: &str) {
    let log = Log::keep();
    let watcher = server.source("blue", "");
    assert!(watcher.candidates().await.is_empty());
    log.expect_failure(&["not allowed to list endpointslices", "namespace blue", "Role", ACCOUNT]).await;
    // The simulated server returns the same message.
    let said = server.say(token, "GET", SLICES, "").await.expect_err("no right");
    let said: Value = serde_json::from_str(&said).expect("JSON");
    assert_eq!(said, objection(403, Asked::List, ACCOUNT));
    real.apply("RoleBinding").await;
    expect(&watcher, &["10.0.0.1:7946"]).await;
}

#[tokio::test]
async fn documented_permissions_cause_no_refusal() {
    let mut real = ApiServer::start().await;
    for kind in ["ServiceAccount", "Role", "RoleBinding"] {
        real.apply(kind).await;
    }
    let token = real.account().await;
    let server = real.seen_by(&token);
    for verb in ["list", "watch"] {
        real.until_allowed(&token, verb, true).await;
    }
    let log = Log::keep();
    appear_change_and_go(&server).await;
    selectors_choose(&server).await;
    let refused: Vec<String> =
        log.failures().into_iter().filter(|line| line.contains("not allowed")).collect();
    assert!(refused.is_empty(), "{refused:#?}");

    // After a restart of the server, changes from the time in between are found.
    let watcher = server.source("blue", "");
    expect(&watcher, &["10.0.0.5:7946"]).await;
    real.kill();
    log.expect_failure(&["EndpointSlices"]).await;
    real.revive().await;
    server.delete("ring-a").await;
    server.create("ring-d", "ring", &["10.0.0.6"]).await;
    expect(&watcher, &["10.0.0.6:7946"]).await;
    // The server keeps no history from before its start, and reports that like the simulated one.
    let said = real.watch(&token, 1).await;
    let words = said["object"]["message"].as_str().unwrap_or_default();
    let oldest = words.split(['(', ')']).nth(1).and_then(|number| number.parse().ok()).unwrap_or_default();
    assert_eq!(said, json!({ "type": "ERROR", "object": too_old(1, oldest) }));
}
