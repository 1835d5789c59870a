//! Tokens that admit new nodes, and the authority of the cluster.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::{Args, ValueEnum};
use serde_json::{Value, json};
use slipring_client::grammar::LIFE;
use slipring_client::output::say;
use slipring_security::{Secret, Token};

use super::{Client, at, plain, table};

/// The time limit for the replacement of the authority, and the interval of checks.
const REPLACED_WITHIN: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The role of the nodes that a token admits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Role {
    /// They hold their share of the data.
    Member,
    /// They hold no data until they replace a dead node, or are restored.
    Spare,
}

/// A new token.
#[derive(Args, Clone, Debug)]
pub(crate) struct NewToken {
    /// The number of nodes that can join with it.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    uses: u32,
    /// The time until it expires, such as 30m, 1h or 7d.
    #[arg(long, default_value = "1h", value_name = "TIME", value_parser = LIFE)]
    expires: u64,
    /// The role of the new nodes.
    #[arg(long, value_enum, default_value = "member")]
    role: Role,
    /// Print a token for nodes that found a cluster together. Asks no node. It also admits later nodes, until it is
    /// revoked.
    #[arg(long, conflicts_with_all = ["uses", "expires", "role"])]
    founding: bool,
}

/// The requests about tokens to join, and about the authority of certificates.
pub(crate) struct Admission<'c>(pub(crate) &'c Client);

impl Admission<'_> {
    pub(crate) fn create_token(&self, options: &NewToken) -> anyhow::Result<()> {
        if options.founding {
            let token = Token {
                secret: Secret::random().context("the system has no random numbers")?,
                cluster: None,
            };
            say!("{token}");
            return Ok(());
        }
        let is_spare = options.role == Role::Spare;
        let body = json!({ "uses": options.uses, "expires_in_s": options.expires.div_ceil(1_000), "is_spare": is_spare });
        let made = self.0.ask_json("POST", "/v1/join-tokens", Some(body.to_string().as_bytes()))?;
        match self.0.is_json {
            true => say!("{made}"),
            false => say!("{}", plain(at(&made, "/token"))),
        }
        Ok(())
    }

    pub(crate) fn tokens(&self) -> anyhow::Result<()> {
        let answer = self.0.ask_json("GET", "/v1/join-tokens", None)?;
        let mut table = table(&["token", "uses left", "expires in s", "role"]);
        let or_any = |value: &Value| if value.is_null() { "no limit".to_owned() } else { plain(value) };
        for token in at(&answer, "/tokens").as_array().into_iter().flatten() {
            let role = if at(token, "/is_spare") == &Value::Bool(true) { "spare" } else { "member" };
            let [uses, expires] = ["/uses_left", "/expires_in_s"].map(|field| or_any(at(token, field)));
            table.add_row([plain(at(token, "/id")), uses, expires, role.to_owned()]);
        }
        self.0.show(&answer, &table)
    }

    pub(crate) fn revoke_token(&self, id: &str) -> anyhow::Result<()> {
        let answer = self.0.ask("DELETE", &format!("/v1/join-tokens/{}", super::escape(id)), None)?;
        self.0.done(&answer)
    }

    /// Shows the authority, or only the certificate with which clients check nodes.
    pub(crate) fn authority(&self, is_for_clients: bool) -> anyhow::Result<()> {
        let answer = self.0.ask_json("GET", "/v1/authority", None)?;
        if is_for_clients {
            say!("{}", plain(at(&answer, "/certificate")).trim_end());
            return Ok(());
        }
        match (self.0.is_json, at(&answer, "/is_changing") == &Value::Bool(true)) {
            (true, _) => say!("{answer}"),
            (false, true) => say!("authority {}, which is being replaced", plain(at(&answer, "/signer"))),
            (false, false) => say!("authority {}", plain(at(&answer, "/signer"))),
        }
        Ok(())
    }

    /// Replaces the authority, and waits until that is done.
    pub(crate) fn replace_authority(&self) -> anyhow::Result<()> {
        self.0.ask_json("POST", "/v1/authority/replace", Some(b"{}"))?;
        let began = Instant::now();
        let is_changing = || {
            let answer = self.0.ask_json("GET", "/v1/authority", None).context(
                "the cluster replaces the authority, but the node does not tell the progress; if it has `--tls auto`, clients \
                 need the new file client-authority.pem from its data directory",
            )?;
            anyhow::Ok(at(&answer, "/is_changing") == &Value::Bool(true))
        };
        while is_changing()? {
            if began.elapsed() > REPLACED_WITHIN {
                bail!(
                    "the authority is still being replaced, because a member is slow; the cluster continues by itself, and \
                     `slipring ca show` tells when it is done"
                );
            }
            std::thread::sleep(CHECK_INTERVAL);
        }
        self.authority(false)
    }
}
