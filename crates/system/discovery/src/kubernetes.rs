//! Kubernetes: the endpoints of the EndpointSlices with given labels, first listed and then watched.
//!
//! Endpoints that are not ready are included, because a node becomes ready only after it has found the
//! others. Terminating ones are not. The service account needs `list` and `watch` on `endpointslices`.
//! Without `watch`, the source lists them again after each pause.

mod refusal;
mod slice;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use futures::StreamExt;
use futures::future::BoxFuture;
use http::Response;
use kube::client::ClientBuilder;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::core::{ApiResource, DynamicObject, GroupVersionKind};
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client, Config, ResourceExt};
use tower::util::MapResponseLayer;

use self::refusal::{Requested, refused};
use self::slice::PortChoice;
use crate::incident::SourceIncident;
use crate::location::{InvalidLocation, Location};
use crate::source::{Failure, Found, Source};

/// The time limit for a connection.
const CONNECTING: Duration = Duration::from_secs(5);
/// The duration of a watch in seconds, and the longest silence of the server. They reveal connections that
/// broke without notice.
const WATCH_SECONDS: u32 = 60;
const SILENCE: Duration = Duration::from_secs(75);
/// The most slices that are stored. One source may supply few addresses anyway.
const SLICES_MAX: usize = 1024;

/// EndpointSlices in one namespace.
pub(crate) struct Kubernetes {
    /// The namespace; that of the configuration if absent.
    namespace: Option<String>,
    selector: String,
    port: PortChoice,
    /// The file with the server and the credentials; the environment's if absent.
    kubeconfig: Option<PathBuf>,
}

/// The addresses of each slice, and those of an unfinished list.
#[derive(Default)]
struct Slices {
    known: BTreeMap<String, Vec<String>>,
    listed: BTreeMap<String, Vec<String>>,
}

impl Kubernetes {
    /// `kubernetes://namespace/?selector=name=value&port=name`.
    pub(crate) fn new(location: &Location) -> Result<Self, InvalidLocation> {
        location.expect_options(&["selector", "port", "kubeconfig"])?;
        let namespace = match location.hosts.as_slice() {
            [] => None,
            [namespace] => Some(namespace.clone()),
            _ => return Err(location.invalid("it takes one namespace")),
        };
        // A plus sign is never part of a selector, and a space would end the source.
        let selector = location.option("selector").unwrap_or_default().replace('+', " ");
        if selector.is_empty() {
            let example = "kubernetes://namespace/?selector=kubernetes.io/service-name=slipring";
            return Err(location.invalid(format!("a selector is required; write {example}")));
        }
        let port = location.option("port").map_or(PortChoice::Only, PortChoice::read);
        let kubeconfig = location.option("kubeconfig").map(PathBuf::from);
        Ok(Self { namespace, selector, port, kubeconfig })
    }

    async fn config(&self) -> Result<Config, Failure> {
        let mut config = match &self.kubeconfig {
            None => Config::infer().await.map_err(|error| Failure::new("no configuration", &error))?,
            Some(path) => {
                let failed = |error| Failure::new(&path.display().to_string(), &error);
                let file = Kubeconfig::read_from(path).map_err(failed)?;
                Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await.map_err(failed)?
            }
        };
        config.connect_timeout = Some(CONNECTING);
        config.read_timeout = Some(SILENCE);
        // The client would retry silently, without a log message.
        config.default_retry = false;
        Ok(config)
    }

    async fn list_and_watch(&self, found: &Found) -> Result<Infallible, Failure> {
        let config = self.config().await?;
        let namespace = self.namespace.clone().unwrap_or_else(|| config.default_namespace.clone());
        let requested = Requested::default();
        let client = client(config, &requested).map_err(|error| Failure::new("no client", &error))?;
        let kind = GroupVersionKind::gvk("discovery.k8s.io", "v1", "EndpointSlice");
        let resource = ApiResource::from_gvk_with_plural(&kind, "endpointslices");
        let slices: Api<DynamicObject> = Api::namespaced_with(client, &namespace, &resource);
        let watch = watcher::Config::default().labels(&self.selector).timeout(WATCH_SECONDS);
        let mut events = std::pin::pin!(watcher::watcher(slices, watch));
        let mut held = Slices::default();
        while let Some(event) = events.next().await {
            let event = event.map_err(|error| refused(&error, &namespace).asking(requested.taken()))?;
            if held.apply(event, &self.port) {
                found.publish(held.known.values().flatten().cloned());
            }
        }
        Err(Failure::say("the watch ended"))
    }
}

impl Slices {
    /// Handles an event. Returns `true` if the known addresses may have changed.
    fn apply(&mut self, event: Event<DynamicObject>, port: &PortChoice) -> bool {
        match event {
            Event::Init => self.listed.clear(),
            Event::InitApply(object) => insert(&mut self.listed, &object, port),
            Event::InitDone => {
                self.known = std::mem::take(&mut self.listed);
                return true;
            }
            Event::Apply(object) => {
                insert(&mut self.known, &object, port);
                return true;
            }
            Event::Delete(object) => return self.known.remove(&object.name_any()).is_some(),
        }
        false
    }
}

/// A client that records the pause that the server requests.
fn client(config: Config, requested: &Requested) -> Result<Client, kube::Error> {
    let requested = requested.clone();
    let note = MapResponseLayer::new(move |response: Response<_>| {
        requested.note(response.headers());
        response
    });
    Ok(ClientBuilder::try_from(config)?.with_layer(&note).build())
}

/// Stores the addresses of a slice. An unreadable slice has none.
fn insert(slices: &mut BTreeMap<String, Vec<String>>, object: &DynamicObject, port: &PortChoice) {
    let name = object.name_any();
    match slice::addresses(&object.data, port) {
        Ok(addresses) if slices.len() < SLICES_MAX || slices.contains_key(&name) => {
            slices.insert(name, addresses);
        }
        Ok(_) => SourceIncident::TooMany
            .note(format_args!("slice {name}: there are more than {SLICES_MAX} slices")),
        Err(error) => {
            SourceIncident::Invalid.note(format_args!("slice {name} cannot be read: {error}"));
            slices.remove(&name);
        }
    }
}

impl Source for Kubernetes {
    fn follow<'a>(&'a self, found: &'a Found) -> BoxFuture<'a, Failure> {
        Box::pin(async {
            let Err(failure) = self.list_and_watch(found).await;
            failure
        })
    }
}
