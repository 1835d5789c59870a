//! The last phase of a cluster with certificates: former keys, revoked tokens and members without a certificate have no effect.

use std::time::Duration;

use slipring_model::Error;
use slipring_node::Node;
use slipring_ring::Command;
use slipring_security::{Credentials, Secret, Token};

use super::copies::is_down;
use super::{HEALING_MS, TASK_MS};
use crate::history::{Action, BucketKind, Outcome};
use crate::violation::Violation;
use crate::world::World;

/// The token with which all hosts start. The first authority is derived from it.
const FOUNDING: Token = Token { secret: Secret([7; 32]), cluster: None };
/// The time in which all members learn a change and update their metrics, in simulated milliseconds.
const SPREADING_MS: u64 = 1_000;
/// How long a member has no certificate, in simulated milliseconds. It searches for the others during this time.
const UNCERTIFIED_MS: u64 = 4_000;
/// The key and the bucket that a member without a certificate tries to create.
const NAME: &str = "uncertified";
/// The metric of datagrams that no key of a node opens.
const FORGED: &str = "slipring_gossip_dropped_total{why=\"forged\"} ";

/// Gives all hosts the founding token, before their first start.
pub(crate) fn protect(world: &mut World) {
    world.hosts.iter_mut().for_each(|host| host.token = Some(FOUNDING));
}

/// Applies the rules `rotation`, `tokens` and `uncertified`.
pub(super) fn check(world: &mut World) -> Result<(), Violation> {
    let members: Vec<usize> = world.members().collect();
    let host = *members.get(world.seed as usize % members.len()).expect("the index is below the length");
    let first = FOUNDING.founding_authority().map(|(_, authority)| authority.id());
    if node(world, host)?.layout().trust().map(|trust| trust.signer.id) != first {
        world.journal.count("authorities replaced", 1);
        refuse_former_keys(world)?;
    }
    refuse_revoked_token(world, host)?;
    refuse_uncertified(world, host)
}

/// No member accepts a certificate or a datagram of the first authority.
fn refuse_former_keys(world: &mut World) -> Result<(), Violation> {
    let thief = Credentials::new(Secret([8; 32]), Some(FOUNDING));
    if let Some(host) = world.members().find(|host| world.network.trusts(*host, &thief)) {
        return Err(Violation::new("rotation", format!("host {host} still trusts the former authority")));
    }
    let before: Vec<_> = world.members().map(|host| (host, forged(world, host))).collect();
    world.members().for_each(|host| world.network.replay_first_datagram(host));
    world.run_for(SPREADING_MS)?;
    match before.into_iter().find(|(host, before)| forged(world, *host) <= *before) {
        Some((host, _)) => {
            Err(Violation::new("rotation", format!("host {host} still opens former datagrams")))
        }
        None => Ok(()),
    }
}

fn forged(world: &World, host: usize) -> u64 {
    let metrics = world.node(host).map(|node| node.metrics()).unwrap_or_default();
    metrics.lines().find_map(|line| line.strip_prefix(FORGED)?.parse().ok()).unwrap_or(0)
}

/// The last host cannot join with a revoked token, and then joins with a valid one.
fn refuse_revoked_token(world: &mut World, host: usize) -> Result<(), Violation> {
    let (member, joiner) = (node(world, host)?, world.hosts.len() - 1);
    let created = world.run_task(host, TASK_MS, async move {
        let create = || member.create_token(1, Duration::from_hours(1), true);
        let (revoked, valid) = (create().await?, create().await?);
        member.revoke_token(revoked.id()).await?;
        Ok::<_, Error>([(revoked, false), (valid, true)])
    })?;
    let Some(Ok(tokens)) = created else {
        return Err(Violation::new(
            "tokens",
            format!("host {host} cannot create and revoke tokens: {created:?}"),
        ));
    };
    world.run_for(SPREADING_MS)?;
    for (token, is_valid) in tokens {
        world.host(joiner).token = Some(token);
        world.start(joiner);
        // The supervisor ends the process of a refused node.
        world.run_until(HEALING_MS, |world| {
            world.node(joiner).is_some() || world.host(joiner).process.is_none()
        })?;
        if world.node(joiner).is_some() != is_valid {
            let story =
                if is_valid { "a valid token admits no node" } else { "a revoked token admits a node" };
            return Err(Violation::new("tokens", story.to_owned()));
        }
    }
    world.ledger.admit(joiner);
    world.run_for(SPREADING_MS)
}

/// A member without a certificate writes a key and creates a bucket. The other members see neither.
fn refuse_uncertified(world: &mut World, host: usize) -> Result<(), Violation> {
    let others: Vec<usize> = world.members().filter(|other| *other != host).collect();
    world.network.uncertify(host);
    others.iter().for_each(|other| world.network.reset(host, *other));
    // A node that accepts this member connects with it again during this time.
    world.run_for(SPREADING_MS)?;
    let (member, client) = (node(world, host)?, world.client(host, NAME).ok_or_else(|| is_down(host))?);
    world.spawn_on(host, async move {
        let set = Action::Set { value: NAME.to_owned(), expires_at: None };
        client.perform(BucketKind::Cache, NAME.to_owned(), set, true).await;
        let name = NAME.parse().expect("the name is valid");
        // The layouts of the others show the outcome.
        let _ = member.propose(Command::CreateBucket { name, policy: crate::history::buffered() }).await;
    });
    world.run_for(UNCERTIFIED_MS)?;
    for other in others {
        let client = world.client(other, "reader").ok_or_else(|| is_down(other))?;
        let read = async move { client.perform(BucketKind::Cache, NAME.to_owned(), Action::Get, true).await };
        let has_key = matches!(world.run_task(other, TASK_MS, read)?, Some(Outcome::Found(Some(_))));
        if has_key || node(world, other)?.bucket_named(NAME).is_some() {
            let story = format!("host {other} has a change from host {host}, which has no certificate");
            return Err(Violation::new("uncertified", story));
        }
    }
    Ok(())
}

fn node(world: &World, host: usize) -> Result<Node, Violation> {
    world.node(host).ok_or_else(|| is_down(host))
}
