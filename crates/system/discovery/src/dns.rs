//! DNS: the addresses of a name, with one port, or the services (SRV) of a name.
//!
//! Answers are not cached here. A name is queried again when its records expire, within a minimum and a
//! maximum interval. "No such name" and "no such record" are empty lists, not failures.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{
    ConnectionConfig, LookupIpStrategy, NameServerConfig, ResolveHosts, ResolverConfig,
};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{RData, RecordType};

use crate::address::PER_SOURCE_MAX;
use crate::incident::SourceIncident;
use crate::location::{InvalidLocation, Location};
use crate::source::{Failure, Found, Source};

/// The shortest and the longest interval between queries of a name.
const POLL: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// The time limit for a server's answer, and the number of attempts.
const PATIENCE: Duration = Duration::from_secs(2);
const ATTEMPTS: usize = 2;
/// The most service names that are resolved concurrently.
const LOOKUPS_MAX: usize = 8;

/// A name, and the records to query.
pub(crate) struct Dns {
    name: String,
    question: Question,
    /// The server to query; the system's if absent.
    server: Option<SocketAddr>,
}

enum Question {
    /// A and AAAA; every address gets this port.
    Addresses(u16),
    /// SRV, then the addresses of each target.
    Services,
}

/// The addresses, and the time at which they expire.
type Answer = (Vec<String>, Instant);

impl Dns {
    /// `dns://name:port`.
    pub(crate) fn addresses(location: &Location) -> Result<Self, InvalidLocation> {
        let host = location.host()?;
        let port = host.rsplit_once(':').and_then(|(name, port)| Some((name, port.parse::<u16>().ok()?)));
        match port {
            Some((name, port)) if port != 0 => Self::new(location, name, Question::Addresses(port)),
            _ => Err(location.invalid("write dns://name:port")),
        }
    }

    /// `dns+srv://_service._tcp.name`.
    pub(crate) fn services(location: &Location) -> Result<Self, InvalidLocation> {
        let name = location.host()?;
        if name.contains(':') {
            return Err(location.invalid("the ports are in the records: write dns+srv://_service._tcp.name"));
        }
        Self::new(location, name, Question::Services)
    }

    fn new(location: &Location, name: &str, question: Question) -> Result<Self, InvalidLocation> {
        location.expect_options(&["server"])?;
        if hickory_resolver::proto::rr::Name::from_utf8(name).is_err() || name.is_empty() {
            return Err(location.invalid("that is no domain name"));
        }
        let server = location.option("server").map(str::parse).transpose();
        let server = server.map_err(|_| location.invalid("the option server is an IP address and a port"))?;
        Ok(Self { name: name.to_owned(), question, server })
    }

    fn resolver(&self) -> Result<TokioResolver, Failure> {
        let failed = |error: NetError| Failure::new("the resolver cannot start", &error);
        let mut builder = match self.server {
            None => TokioResolver::builder_tokio().map_err(|error| {
                Failure::new("cannot use /etc/resolv.conf; correct it, or add the option server", &error)
            })?,
            Some(server) => {
                let connections = [ConnectionConfig::udp(), ConnectionConfig::tcp()].map(|mut connection| {
                    connection.port = server.port();
                    connection
                });
                let server = NameServerConfig::new(server.ip(), true, connections.to_vec());
                let config = ResolverConfig::from_parts(None, Vec::new(), vec![server]);
                TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
            }
        };
        let options = builder.options_mut();
        options.cache_size = 0;
        options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
        options.timeout = PATIENCE;
        options.attempts = ATTEMPTS;
        if self.server.is_some() {
            options.use_hosts_file = ResolveHosts::Never;
        }
        builder.build().map_err(failed)
    }

    async fn lookup(&self) -> Result<Answer, Failure> {
        // Created for each lookup, because the system's servers and its hosts file may have changed.
        let resolver = &self.resolver()?;
        let answer = match self.question {
            Question::Addresses(port) => addresses(resolver, &self.name, port).await,
            Question::Services => services(resolver, &self.name).await,
        };
        match answer {
            Ok(answer) => Ok(answer),
            Err(error) if error.is_no_records_found() => Ok((Vec::new(), Instant::now())),
            Err(error) => Err(Failure::new(&self.name, &error)),
        }
    }
}

async fn addresses(resolver: &TokioResolver, name: &str, port: u16) -> Result<Answer, NetError> {
    let lookup = resolver.lookup_ip(name).await?;
    Ok((lookup.iter().map(|ip| SocketAddr::new(ip, port).to_string()).collect(), lookup.valid_until()))
}

/// The addresses of each target, in order of preference. Targets without an address are left out.
async fn services(resolver: &TokioResolver, name: &str) -> Result<Answer, NetError> {
    let lookup = resolver.lookup(name, RecordType::SRV).await?;
    let records = lookup.answers().iter().filter_map(|record| match &record.data {
        RData::SRV(service) if !service.target.is_root() => Some(service.clone()),
        _ => None,
    });
    let mut targets: Vec<_> = records.collect();
    fastrand::shuffle(&mut targets);
    targets.truncate(PER_SOURCE_MAX);
    targets.sort_by_key(|service| service.priority);
    let each = targets.into_iter().map(|service| async move {
        let target = service.target.to_utf8();
        addresses(resolver, &target, service.port).await.inspect_err(|error| {
            SourceIncident::Unresolved.note(format_args!("{target}: {error}"));
        })
    });
    let found: Vec<_> = stream::iter(each).buffered(LOOKUPS_MAX).collect().await;
    let mut answer = (Vec::new(), lookup.valid_until());
    for (addresses, until) in found.into_iter().flatten() {
        answer.0.extend(addresses);
        answer.1 = answer.1.min(until);
    }
    Ok(answer)
}

impl Source for Dns {
    fn follow<'a>(&'a self, found: &'a Found) -> BoxFuture<'a, Failure> {
        Box::pin(async {
            loop {
                match self.lookup().await {
                    Ok((addresses, until)) => {
                        found.publish(addresses);
                        let pause = until.saturating_duration_since(Instant::now());
                        tokio::time::sleep(pause.clamp(POLL.0, POLL.1)).await;
                    }
                    Err(failure) => return failure,
                }
            }
        })
    }
}
