//! The state of a running source that an import does not copy, and that its clients may rely on.

use std::collections::BTreeSet;

use slipring_interchange::{Command, command};

use crate::connection::Reply;
use crate::transfer::server::Server;

/// The most names of users in a message.
const USERS_MAX: usize = 20;

/// Describes what the source has and the cluster lacks, each with the next step.
pub(crate) fn find(source: &mut Server, cluster: &mut Server) -> anyhow::Result<Vec<String>> {
    // The masters of a Redis Cluster usually share their configuration.
    let Some(source) = source.shards().first_mut() else { return Ok(Vec::new()) };
    let found = [users(source, cluster)?, password(source, cluster)?, key_events(source, cluster)?];
    Ok(found.into_iter().flatten().collect())
}

fn users(source: &mut Server, cluster: &mut Server) -> anyhow::Result<Option<String>> {
    let names = |server: &mut Server| {
        let reply = ask(server, command([&"ACL", &"USERS"]))?;
        anyhow::Ok(reply.map(|reply| reply.items().iter().map(Reply::text).collect::<BTreeSet<_>>()))
    };
    let Some(of_source) = names(source)? else {
        return Ok(Some(
            "any users and passwords, which the source does not show; compare `ACL LIST` on both sides"
                .to_owned(),
        ));
    };
    let known = names(cluster)?.unwrap_or_default();
    let missing: Vec<&str> =
        of_source.difference(&known).map(String::as_str).filter(|name| *name != "default").collect();
    let mut listed = missing.iter().take(USERS_MAX).copied().collect::<Vec<_>>().join(", ");
    if missing.len() > USERS_MAX {
        listed += &format!(" and {} more", missing.len() - USERS_MAX);
    }
    let advice = "create each with `ACL SETUSER` and its rules from `ACL LIST` of the source";
    Ok((!missing.is_empty()).then(|| format!("the users {listed}; {advice}")))
}

fn password(source: &mut Server, cluster: &mut Server) -> anyhow::Result<Option<String>> {
    let is_open = |server: &mut Server| {
        let Some(user) = ask(server, command([&"ACL", &"GETUSER", &"default"]))? else { return Ok(None) };
        let flags = user.fields().into_iter().find(|(name, _)| name.text() == "flags");
        anyhow::Ok(flags.map(|(_, flags)| {
            let flags: Vec<String> = flags.items().iter().map(Reply::text).collect();
            ["on", "nopass"].iter().all(|wanted| flags.iter().any(|flag| flag == wanted))
        }))
    };
    let is_missing = is_open(source)? == Some(false) && is_open(cluster)? == Some(true);
    let text =
        "the password of the user default, so the cluster needs no login; set one with `ACL SETUSER default`";
    Ok(is_missing.then(|| text.to_owned()))
}

fn key_events(source: &mut Server, cluster: &mut Server) -> anyhow::Result<Option<String>> {
    let letters = |server: &mut Server| {
        let reply = ask(server, command([&"CONFIG", &"GET", &"notify-keyspace-events"]))?;
        anyhow::Ok(reply.and_then(|reply| reply.items().pop()).map(|letters| letters.text()))
    };
    let Some(wanted) = letters(source)? else {
        return Ok(Some(
            "any key events, which the source does not show; compare notify-keyspace-events on both sides"
                .to_owned(),
        ));
    };
    let present = letters(cluster)?.unwrap_or_default();
    let is_covered =
        |letter: char| present.contains(letter) || present.contains('A') && "g$lshzxetd".contains(letter);
    // Without a kind of channel, Redis sends no events.
    let is_missing = wanted.contains(['K', 'E']) && !wanted.chars().all(is_covered);
    Ok(is_missing
        .then(|| format!("the key events; run `CONFIG SET notify-keyspace-events {wanted}` on any node")))
}

/// `None` if the server refuses the command.
fn ask(server: &mut Server, question: Command) -> anyhow::Result<Option<Reply>> {
    Ok(Some(server.try_ask(0, question)?).filter(|reply| !matches!(reply, Reply::Error(_))))
}
