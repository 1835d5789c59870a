//! The operator's list of sources: its syntax, and all sources together.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use slipring_tasks::join_all;
use thiserror::Error;

use crate::Discovery;
use crate::address::{InvalidAddress, completed};
use crate::announcement::Announcement;
use crate::follower::Follower;
use crate::incident::SourceIncident;
use crate::location::{InvalidLocation, Location};
use crate::seeds::StaticSeeds;
use crate::source::Source;

/// The most sources of one node.
const SOURCES_MAX: usize = 16;
/// The most candidates returned at a time.
const CANDIDATES_MAX: usize = 1024;
/// The time limit for withdrawals.
const WITHDRAWING: Duration = Duration::from_millis(1500);
/// Every scheme, and the feature that it needs.
const SCHEMES: &[(&str, &str)] = &[
    ("dns", "dns"),
    ("dns+srv", "dns"),
    ("registry", "registries"),
    ("etcd", "etcd"),
    ("zookeeper", "zookeeper"),
    ("kubernetes", "kubernetes"),
    ("libp2p", "libp2p"),
];

/// Why a text is not a valid source.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum InvalidSource {
    /// It has no scheme and is not an address.
    #[error(transparent)]
    Address(#[from] InvalidAddress),
    /// It lacks a part that its scheme needs.
    #[error(transparent)]
    Location(#[from] InvalidLocation),
    /// The scheme does not exist.
    #[error("\"{0}\" begins with an unknown scheme; use one of: {known}", known = schemes())]
    Unknown(String),
    /// The scheme needs a feature that this build does not have.
    #[error(
        "\"{text}\" needs the feature {feature}, which this build does not have: build with --features {feature}"
    )]
    NotBuilt {
        /// The source as written.
        text: String,
        /// The cargo feature to build with.
        feature: &'static str,
    },
    /// The source does not accept announcements.
    #[error("\"{0}\" accepts no announcements: use registry, etcd, zookeeper, or libp2p with listen=")]
    CannotAnnounce(String),
    /// There are too many sources.
    #[error("there are too many sources: at most {SOURCES_MAX}")]
    TooMany,
}

fn schemes() -> String {
    let names: Vec<String> = SCHEMES.iter().map(|(scheme, _)| format!("{scheme}://")).collect();
    names.join(", ")
}

/// Addresses and other sources, used together.
///
/// Must be used within a Tokio runtime. Its tasks end when it is dropped.
#[derive(Default)]
pub struct Sources {
    seeds: StaticSeeds,
    remote: Vec<Remote>,
    announcements: Mutex<Vec<Announcement>>,
}

struct Remote {
    name: String,
    source: Arc<dyn Source>,
    follower: Follower,
}

impl Sources {
    /// Reads the operator's list. Each text contains words separated by spaces; each word is one
    /// `scheme://...`, or addresses separated by commas. Contacts nothing yet. Some sources identify this
    /// node by a key, which is stored in `folder`. Without a folder the key changes at each start.
    ///
    /// # Errors
    /// [`InvalidSource`] with the invalid word and the reason.
    pub fn read<S: AsRef<str>>(texts: &[S], folder: Option<&Path>) -> Result<Self, InvalidSource> {
        let (mut addresses, mut remote) = (Vec::new(), Vec::new());
        for word in texts.iter().flat_map(|text| text.as_ref().split_whitespace()) {
            if word.contains("://") {
                let location = Location::parse(word)?;
                let source = open(&location, folder)?;
                let follower = Follower::new(word, Arc::clone(&source));
                remote.push(Remote { name: word.to_owned(), source, follower });
            } else {
                addresses.extend(word.split(',').filter(|address| !address.is_empty()).map(completed));
            }
        }
        if remote.len() > SOURCES_MAX {
            return Err(InvalidSource::TooMany);
        }
        Ok(Self { seeds: StaticSeeds::new(addresses)?, remote, announcements: Mutex::default() })
    }

    /// As [`read`](Self::read), for sources that only receive announcements.
    ///
    /// # Errors
    /// [`InvalidSource`], also for a source that does not accept announcements.
    pub fn read_for_announcing<S: AsRef<str>>(
        texts: &[S],
        folder: Option<&Path>,
    ) -> Result<Self, InvalidSource> {
        let sources = Self::read(texts, folder)?;
        let deaf =
            sources.remote.iter().find(|remote| !remote.source.can_announce()).map(|remote| &remote.name);
        match sources.seeds.addresses().first().or(deaf) {
            Some(text) => Err(InvalidSource::CannotAnnounce(text.clone())),
            None => Ok(sources),
        }
    }
}

impl Discovery for Sources {
    fn is_empty(&self) -> bool {
        self.seeds.is_empty() && self.remote.is_empty()
    }

    fn candidates(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(async {
            let mut lists = join_all(self.remote.iter().map(|remote| remote.follower.candidates())).await;
            lists.insert(0, self.seeds.addresses().to_vec());
            in_turn(lists)
        })
    }

    fn places(&self) -> Vec<String> {
        let remote = self.remote.iter().map(|remote| remote.name.clone());
        self.seeds.addresses().iter().cloned().chain(remote).collect()
    }

    fn announce(&self, address: &str) {
        let able = self.remote.iter().filter(|remote| remote.source.can_announce());
        let mut announcements = self.announcements.lock();
        if announcements.iter().any(|announcement| announcement.is_of(address)) {
            return;
        }
        let begun = able.map(|remote| Announcement::begin(&remote.name, Arc::clone(&remote.source), address));
        announcements.extend(begun);
    }

    fn withdraw(&self) -> BoxFuture<'_, ()> {
        let announcements = std::mem::take(&mut *self.announcements.lock());
        Box::pin(async {
            let ended = join_all(announcements.into_iter().map(Announcement::end));
            if tokio::time::timeout(WITHDRAWING, ended).await.is_err() {
                SourceIncident::NotWithdrawn.note(format_args!("no answer within {WITHDRAWING:?}"));
            }
        })
    }
}

/// Interleaves the lists, so that a long one does not crowd out the others.
fn in_turn(lists: Vec<Vec<String>>) -> Vec<String> {
    let mut lists: Vec<_> = lists.into_iter().map(Vec::into_iter).collect();
    let mut seen = std::collections::BTreeSet::new();
    let mut all = Vec::new();
    while !lists.is_empty() && all.len() < CANDIDATES_MAX {
        lists.retain_mut(|list| {
            let Some(address) = list.next() else { return false };
            if seen.insert(address.clone()) {
                all.push(address);
            }
            true
        });
    }
    all
}

/// The source at a location.
fn open(location: &Location, folder: Option<&Path>) -> Result<Arc<dyn Source>, InvalidSource> {
    // Only some sources store files.
    let _ = folder;
    match location.scheme.as_str() {
        #[cfg(feature = "dns")]
        "dns" => Ok(Arc::new(crate::dns::Dns::addresses(location)?)),
        #[cfg(feature = "dns")]
        "dns+srv" => Ok(Arc::new(crate::dns::Dns::services(location)?)),
        #[cfg(feature = "registries")]
        "registry" => Ok(Arc::new(crate::registry::Registry::new(location)?)),
        #[cfg(feature = "etcd")]
        "etcd" => Ok(Arc::new(crate::etcd::Etcd::new(location)?)),
        #[cfg(feature = "kubernetes")]
        "kubernetes" => Ok(Arc::new(crate::kubernetes::Kubernetes::new(location)?)),
        #[cfg(feature = "libp2p")]
        "libp2p" => Ok(Arc::new(crate::dht::Dht::new(location, folder)?)),
        #[cfg(feature = "zookeeper")]
        "zookeeper" => Ok(Arc::new(crate::zookeeper::ZooKeeper::new(location)?)),
        scheme => Err(match SCHEMES.iter().find(|(known, _)| *known == scheme) {
            Some((_, feature)) => InvalidSource::NotBuilt { text: location.text.clone(), feature },
            None => InvalidSource::Unknown(location.text.clone()),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(text: &str) -> String {
        Sources::read(&[text], None).err().expect("refused").to_string()
    }

    #[tokio::test]
    async fn addresses_come_in_any_number_of_texts() {
        let sources = Sources::read(&["a:1,b:2", "", " c:3  d, "], None).expect("sources");
        assert_eq!(sources.candidates().await, ["a:1", "b:2", "c:3", "d:7946"]);
        assert!(!sources.is_empty());
        assert!(Sources::read(&["", " , "], None).expect("nothing").is_empty());
    }

    #[test]
    fn source_counts_before_its_first_answer() {
        assert!(!Sources::read(&["registry://127.0.0.1:1/x"], None).expect("a source").is_empty());
    }

    #[test]
    fn errors_of_invalid_sources_show_the_correct_form() {
        assert!(error("gopher://a:1").contains("dns+srv://"));
        assert!(error("a/b").contains("host:port"));
        assert!(error("dns://a").contains("dns://name:port"));
        assert!(error("dns://a:1,b:2").contains("separate sources by spaces"));
        assert!(error("registry://a:1").contains("/name"));
        assert!(error("dns://a:1?servr=x").contains("servr"));
        assert!(Sources::read(&vec!["registry://a:1/n"; SOURCES_MAX + 1], None).is_err());
    }

    #[cfg(not(feature = "etcd"))]
    #[test]
    fn error_names_the_missing_feature() {
        assert!(error("etcd://a:1/p").contains("--features etcd"));
    }

    #[test]
    fn only_some_sources_accept_announcements() {
        assert!(Sources::read_for_announcing(&["registry://a:1/n"], None).is_ok());
        for deaf in ["a:1", "dns://a:1", "registry://a:1/n b:2"] {
            assert!(Sources::read_for_announcing(&[deaf], None).is_err(), "{deaf}");
        }
    }

    #[test]
    fn long_lists_do_not_crowd_out_other_sources() {
        let liar: Vec<String> = (1..=2000).map(|port| format!("liar:{port}")).collect();
        let all = in_turn(vec![vec![], liar, vec!["a:1".to_owned(), "liar:1".to_owned(), "b:1".to_owned()]]);
        assert_eq!(all.len(), CANDIDATES_MAX);
        assert_eq!(all.iter().position(|address| address == "b:1"), Some(4));
        assert_eq!(all.iter().filter(|address| *address == "liar:1").count(), 1);
    }
}
