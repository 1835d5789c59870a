//! The services that a node runs, for requests that peers forward.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use slipring_model::{BucketPolicy, Error, ErrorKind, limits};
use slipring_service::{Consistency, Rules, Service};

use crate::batching::list::{Kind, Lists};
use crate::commands::{Commands, Decoder};
use crate::operation::forwarder::Forwarder;
use crate::operation::run::{contain, transcode};
use crate::operation::transaction::{Encoded, Owner, QuorumTransaction};
use crate::operation::{Client, Operation, Steps, Typed};
use crate::requests::item::batch::BatchItem;

/// Decodes the requests of one service that peers forward.
pub(crate) trait Reader: Send + Sync {
    /// Adds a request to the list that `lists` chooses.
    fn read_into(
        &self,
        lists: &mut dyn Lists,
        key: Bytes,
        request: Bytes,
        client: Forwarder,
    ) -> Result<(), Error>;

    /// Decodes a request that has no client.
    fn read_step(&self, key: Bytes, request: Bytes) -> Result<Box<dyn Operation>, Error>;

    /// Present if its requests are batches of commands.
    fn of_batches(&self) -> Option<&dyn BatchReader> {
        None
    }

    fn rules(&self) -> &'static dyn Rules;

    fn needs(&self) -> Consistency;
}

/// Decodes the batches that peers forward to the leader of a shard.
pub(crate) trait BatchReader {
    /// `name` is that of the header of the first key.
    fn read_batch(&self, name: Bytes, commands: &Bytes) -> Result<Box<BatchItem>, Error>;
}

struct Of<S: 'static>(&'static S);

/// A replica with another version of the service may read a request that this one cannot, now or after a deployment.
pub(crate) fn for_another_node(error: Error) -> Error {
    if error.kind == ErrorKind::Invalid { Error::unavailable(error.message) } else { error }
}

impl Services {
    /// Decodes the requests of a transaction. `reader` is that of its bucket.
    pub(crate) fn read_transaction(
        &self,
        reader: &dyn Reader,
        bytes: &[u8],
        client: &Forwarder,
    ) -> Result<QuorumTransaction, Error> {
        let (transaction, service): (Encoded, _) = postcard::take_from_bytes(bytes)
            .map_err(|_| Error::new(ErrorKind::Invalid, "a peer sent an invalid transaction"))?;
        let reader =
            if service.is_empty() { reader } else { self.reader(&String::from_utf8_lossy(service))? };
        let mut steps = Steps::with_capacity(transaction.requests.len());
        for (key, request, found) in transaction.requests {
            let mut step = reader.read_step(key, request)?;
            if let Some(found) = found {
                step.set_found(found);
            }
            steps.push(step);
        }
        if steps.is_empty() {
            return Err(Error::new(ErrorKind::Invalid, "a peer sent a transaction without requests"));
        }
        Ok(QuorumTransaction::new(steps, transaction.is_all_or_none, Some(Owner::Peer(client.clone()))))
    }
}

impl<S: Service> Of<S> {
    #[inline(always)]
    fn decode(&self, bytes: Bytes) -> Result<S::Request, Error> {
        let request = transcode(S::NAME, || self.0.decode_request(bytes)).map_err(for_another_node)?;
        // The sender may run another version. Later calls get the same request, so they cannot panic in a task of the node.
        contain(S::NAME, || (self.0.access(&request), self.0.footprint(&request), self.0.query(&request)))?;
        Ok(request)
    }
}

impl<S: Service> Reader for Of<S> {
    fn read_into(
        &self,
        lists: &mut dyn Lists,
        key: Bytes,
        request: Bytes,
        client: Forwarder,
    ) -> Result<(), Error> {
        let request = self.decode(request)?;
        let list = lists.choose(self.0.access(&request), Kind::of::<Typed<S>>());
        list.push(Typed::<S>::new(self.0, key, request, Some(Client::Peer(client)), None));
        Ok(())
    }

    fn read_step(&self, key: Bytes, request: Bytes) -> Result<Box<dyn Operation>, Error> {
        Ok(Box::new(Typed::<S>::new(self.0, key, self.decode(request)?, None, None)))
    }

    fn rules(&self) -> &'static dyn Rules {
        self.0
    }

    fn needs(&self) -> Consistency {
        S::NEEDS
    }
}

/// The services that a node runs, by name.
#[derive(Clone, Default)]
pub struct Services(BTreeMap<&'static str, Arc<dyn Reader>>);

impl Services {
    /// Adds a service.
    pub fn add<S: Service>(&mut self, service: &'static S) {
        self.0.insert(S::NAME, Arc::new(Of(service)));
    }

    /// Adds the commands of a gateway.
    pub fn add_commands<C: Commands>(
        &mut self,
        decode: impl Fn(&Bytes) -> Result<C, Error> + Send + Sync + 'static,
    ) {
        self.0.insert(C::NAME, Arc::new(Decoder(decode)));
    }

    /// Decodes the requests of a service that peers forward.
    pub(crate) fn reader(&self, service: &str) -> Result<&(dyn Reader + 'static), Error> {
        // Another replica may run it.
        self.0.get(service).map(AsRef::as_ref).ok_or_else(|| {
            Error::unavailable(format!(
                "a replica does not run the service \"{service}\"; nothing was done: try again, and see `slipring status`"
            ))
        })
    }

    /// The rules of a service for its cells.
    pub(crate) fn rules(&self, service: &str) -> Result<&'static dyn Rules, Error> {
        self.reader(service).map(Reader::rules)
    }

    /// Checks that this node runs the service of a bucket, and that the bucket meets the needs of the service.
    ///
    /// # Errors
    /// `Invalid`: one of the two is not so.
    pub fn check(&self, policy: &BucketPolicy) -> Result<(), Error> {
        let service: String = policy.service.chars().take(limits::BUCKET_NAME_BYTES_MAX).collect();
        let Some(reader) = self.0.get(policy.service.as_str()) else {
            let services: Vec<_> = self.0.keys().copied().collect();
            let message = format!(
                "this node does not run the service \"{service}\"; nothing was done: ask a node that runs it, or choose one of {}",
                services.join(", ")
            );
            return Err(Error::new(ErrorKind::Invalid, message));
        };
        let missing = match reader.needs() {
            needed if needed <= Consistency::of(policy) => return Ok(()),
            Consistency::Linearizable => "a linearizable bucket: use the preset strong",
            _ => {
                "a bucket in which reads see all acknowledged writes: read_acks and write_acks together must be more than \
                 replicas"
            }
        };
        let message = format!("the service \"{service}\" needs {missing}; nothing was done");
        Err(Error::new(ErrorKind::Invalid, message))
    }
}
