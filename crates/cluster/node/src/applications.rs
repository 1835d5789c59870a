//! The applications of a node, and the parts of the node that they may use.

use std::any::Any;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use slipring_accounts::{KeyUse, Right, check};
use slipring_model::{AuthorityId, BucketId, BucketPolicy, Error, ErrorKind, NodeId, Position};
use slipring_repair::{OtherClusters, UnsentKeys};
use slipring_replica::Class;
use slipring_ring::{Command, SealedAuthority};
use slipring_security::Secret;
use slipring_transport::{ClusterLink, LinkListener, NodeKey};
use slipring_wire::ToApplication;

use crate::application::Application;
use crate::internals::Internals;
use crate::node::Node;
use crate::running::Running;
use crate::service_table::{RedisAnswer, RedisOutcome, ServiceCommand};

/// The beginning of each statement that an application signs. No certificate begins like it.
const STATEMENT: &[u8] = b"slipring: statement of an application\0";

/// A signature of a cluster's authority.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct AuthoritySignature {
    key: [u8; 32],
    signature: Vec<u8>,
}

impl AuthoritySignature {
    /// The authority that has signed this statement. `None` if the signature belongs to another statement.
    #[must_use]
    pub fn signer_of(&self, statement: &[u8]) -> Option<AuthorityId> {
        let is_signed = slipring_transport::is_signed_by(
            NodeId(self.key),
            &[STATEMENT, statement].concat(),
            &self.signature,
        );
        is_signed.then(|| AuthorityId(slipring_security::sha256(&self.key)))
    }
}

impl Node {
    /// Runs a worker until the node stops. If it panics, the node ends.
    pub fn run_worker(&self, name: &'static str, worker: impl Future<Output = ()> + Send + 'static) {
        self.running.local.peering.tasks.run(name, worker);
    }

    /// Runs a short task, without the caller of the current request. If it panics, the node ends.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.running.local.peering.tasks.spawn(name, task);
    }

    /// Runs a short piece of work within the budget of background work. Urgent work restores lost redundancy.
    pub async fn in_background<R>(&self, is_urgent: bool, piece: impl FnOnce() -> R) -> R {
        let class = if is_urgent { Class::Recovery } else { Class::Upkeep };
        self.running.local.stores.budget.run(class, piece).await
    }

    /// A key that all members have, and no client or backup. `None` if the cluster has no authority.
    #[must_use]
    pub fn cluster_secret(&self, purpose: &str) -> Option<Secret> {
        Some(self.running.local.peering.own.trust.seal()?.derive(&format!("application: {purpose}")))
    }

    /// Random bytes, good for secrets. In the simulator, they follow from the seed.
    #[must_use]
    pub fn random<const N: usize>(&self) -> [u8; N] {
        self.running.local.peering.own.entropy.bytes()
    }

    /// Refuses work on many keys of an application's bucket, because its keys are not those of clients.
    pub(crate) fn check_no_application(&self, bucket: BucketId) -> Result<(), Error> {
        let Some(application) = self.application_of(bucket) else { return Ok(()) };
        let message = format!(
            "the keys of this bucket belong to the service \"{}\", so they cannot be scanned, watched or cleared; nothing was \
             done: use the commands of that service",
            application.service()
        );
        Err(Error::new(ErrorKind::Invalid, message))
    }

    /// Passes a Redis command that its own service has refused to the application of the bucket, if there is one.
    #[cold]
    pub(crate) fn redis_of_application(
        &self,
        bucket: BucketId,
        command: &ServiceCommand,
        arguments: &[Bytes],
    ) -> Option<RedisAnswer> {
        let reply = self.application_of(bucket)?.redis(command.name, arguments);
        // An answer must be `Sync`, which a shared future is.
        let outcome = reply.shared().map(|reply| Ok(RedisOutcome { reply: reply?, lookup: None }));
        Some(RedisAnswer::Pending(Box::pin(outcome)))
    }

    pub(crate) fn application_of(&self, bucket: BucketId) -> Option<Arc<dyn Application>> {
        let view = self.running.local.routing.load();
        let service = view.bucket(bucket)?.bucket.policy.service.as_str();
        self.running.applications.read().iter().filter_map(Weak::upgrade).find(|one| one.service() == service)
    }
}

impl Internals<'_> {
    /// Adds an application. The node does not keep it alive, so its workers must.
    pub fn add_application<A: Application>(self, application: &Arc<A>) {
        self.node.running.applications.write().push(Arc::downgrade(application) as Weak<dyn Application>);
    }

    /// The application of this type. `None` if the node has none, or has stopped.
    #[must_use]
    pub fn application<A: Application>(self) -> Option<Arc<A>> {
        let all = self.node.running.applications.read();
        all.iter()
            .filter_map(Weak::upgrade)
            .find_map(|one| (one as Arc<dyn Any + Send + Sync>).downcast().ok())
    }

    /// Whether a bucket belongs to an [`Application`].
    #[must_use]
    pub fn is_application_bucket(self, bucket: BucketId) -> bool {
        self.node.application_of(bucket).is_some()
    }

    /// Creates a bucket for an application, without a check of the caller's rights. Does nothing if a bucket has that name.
    ///
    /// # Errors
    /// Those of [`Node::propose`].
    pub async fn create_application_bucket(
        self,
        name: &str,
        policy: BucketPolicy,
    ) -> Result<BucketId, Error> {
        self.node.create_once(name, policy).await
    }

    /// Asks the application with a service on a member, which may be this node. `data` travels beside the question.
    ///
    /// # Errors
    /// That of [`Application::answer`]. `Unavailable`: no answer came in time, so the member may have done the work.
    pub async fn ask_application(
        self,
        (member, service): (NodeId, &str),
        (question, data): (Bytes, Bytes),
        patience: Duration,
    ) -> Result<Bytes, Error> {
        const SILENT: &str = "the node does not answer";
        let question = ToApplication { service: service.to_owned(), question, data };
        if member == self.node.id() {
            let answer = tokio::time::timeout(patience, self.node.running.answer_application(question));
            return answer.await.unwrap_or_else(|_| Err(Error::unavailable(SILENT)));
        }
        self.node
            .running
            .local
            .peering
            .ask(member, question, patience)
            .await
            .map_err(|reason| reason.or(SILENT))
    }

    /// Says whether this node keeps files of an application. A node that leaves stays a member while it does.
    ///
    /// # Errors
    /// Those of [`Node::propose`].
    pub async fn keep_files(self, keeps: bool) -> Result<(), Error> {
        let routing = &self.node.running.local.routing;
        if let slipring_ring::Applied::Changed { epoch } =
            routing.propose(Command::Keep { node: self.node.id(), keeps }).await?
        {
            routing.at_least(epoch, self.node.running.local.timeouts.request).await;
        }
        Ok(())
    }

    /// Data that expired before this Unix millisecond may be deleted for good. `None` while too few clocks confirm the time.
    #[must_use]
    pub fn confirmed_ms(self) -> Option<u64> {
        self.node.running.local.peering.time.drop_ms()
    }

    /// Notes that an application serves a client without a request to a bucket, so that background work rests.
    pub fn note_serving(self) {
        self.node.running.local.stores.budget.serves();
    }

    /// Signs a statement as a present or former authority of the cluster. `None` if this node cannot open it.
    #[must_use]
    pub fn sign_as(self, authority: &SealedAuthority, statement: &[u8]) -> Option<AuthoritySignature> {
        let key = NodeKey::from_seed(&self.node.running.local.peering.own.trust.open(authority)?.0)?;
        Some(AuthoritySignature { key: key.node().0, signature: key.sign(&[STATEMENT, statement].concat()) })
    }

    /// Opens a link to the peer port of a node of another cluster.
    pub fn open_link(self, address: String) -> BoxFuture<'static, Result<Arc<dyn ClusterLink>, String>> {
        self.node.running.local.peering.transport().open_link(address)
    }

    /// Passes the links that other clusters open to `listener`. Only the first call has an effect.
    pub fn accept_links(self, listener: Weak<dyn LinkListener>) {
        self.node.running.local.peering.transport().accept_links(listener);
    }

    /// Lets global buckets reach the other clusters. Only the first call has an effect.
    pub fn connect_clusters(self, clusters: Weak<dyn OtherClusters>) {
        self.node.running.repair.global().connect(clusters);
    }

    /// Answers a question about global buckets. The caller must have checked that it comes from a member of the federation.
    ///
    /// # Errors
    /// `Unavailable`: this node serves no copy.
    pub async fn answer_cluster(self, question: &[u8]) -> Result<Bytes, Error> {
        self.node.running.repair.global().answer(&self.node.running.requests, question).await
    }

    /// Whether this node has learned the global buckets of another member of the federation.
    #[must_use]
    pub fn has_heard_cluster(self, member: u32) -> bool {
        self.node.running.repair.global().has_heard(member)
    }

    /// Records whether this cluster is excluded from its federation, and so rejects writes to global buckets.
    ///
    /// # Errors
    /// The layout group has not agreed.
    pub async fn set_excluded(self, is_excluded: bool) -> Result<(), Error> {
        self.node.running.repair.global().set_excluded(is_excluded).await
    }

    /// The time for which the oldest expired value of a global bucket has kept its space on this node.
    #[must_use]
    pub fn expiry_wait(self, bucket: BucketId) -> Duration {
        self.node.running.repair.global().expiry_wait(bucket)
    }

    /// One page of the keys of a global bucket with writes that other clusters may lack. It contains only keys that the caller may
    /// read.
    ///
    /// # Errors
    /// `Forbidden`: the caller may not read the bucket. `Invalid`: the bucket is not global. `Unavailable`: too few replicas answer.
    pub async fn unsent_keys(self, bucket: BucketId, from: Position) -> Result<UnsentKeys, Error> {
        check(Right::Read, Some(bucket), &[], &[])?;
        self.node.check_no_application(bucket)?;
        let mut page = self.node.running.repair.global().unsent_keys(bucket, from).await?;
        page.keys.retain(|key| check(Right::Read, Some(bucket), &[(key, KeyUse::READS)], &[]).is_ok());
        Ok(page)
    }
}

impl Running {
    pub(crate) fn applications(&self) -> Vec<Arc<dyn Application>> {
        self.applications.read().iter().filter_map(Weak::upgrade).collect()
    }

    pub(crate) async fn answer_application(&self, asked: ToApplication) -> Result<Bytes, Error> {
        let ToApplication { service, question, data } = asked;
        self.local.peering.check_disk()?;
        let application = self.applications().into_iter().find(|one| one.service() == service);
        let missing =
            || Error::unavailable(format!("the node is starting, or lacks the application \"{service}\""));
        application.ok_or_else(missing)?.answer(question, data).await
    }
}
