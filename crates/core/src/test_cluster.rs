//! Real nodes in one process, for the tests of a program.

use std::time::Duration;

use crate::{Builder, Node, StartError};

/// The life of the token with which a node joins.
const TOKEN_LIFE: Duration = Duration::from_secs(3_600);

/// A cluster for a test. Its nodes are [in memory](Node::in_memory), and talk over free ports of loopback. Dropping it kills them.
///
/// The nodes have the numbers 0, 1, 2 and so on, in the order of their starts. They need a runtime of tokio with several threads.
pub struct TestCluster {
    configure: Box<dyn Fn(Builder) -> Builder + Send + Sync>,
    nodes: Vec<Node>,
}

impl TestCluster {
    /// Starts `count` nodes, and waits until all copies and votes are in place. `configure` adds your services and settings to each.
    ///
    /// # Errors
    /// Those of [`Builder::start`].
    pub async fn start(
        count: usize,
        configure: impl Fn(Builder) -> Builder + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        let mut cluster = Self { configure: Box::new(configure), nodes: Vec::new() };
        for _ in 0..count {
            cluster.add().await?;
        }
        for node in &cluster.nodes {
            node.wait_until_whole(count).await;
        }
        Ok(cluster)
    }

    /// The node with this number.
    ///
    /// # Panics
    /// There is none.
    #[must_use]
    #[track_caller]
    pub fn node(&self, number: usize) -> &Node {
        let Some(node) = self.nodes.get(number) else {
            panic!("there is no node {number}: the cluster has started {} nodes", self.nodes.len());
        };
        node
    }

    /// Ends a node as a crash would, for good. It stays a member, and its handles fail with `Unavailable`.
    ///
    /// # Panics
    /// As [`Self::node`].
    #[track_caller]
    pub fn kill(&self, number: usize) {
        self.node(number).kill();
    }

    /// Starts one more node, and returns its number. Its share of the data may still be on its way.
    ///
    /// # Errors
    /// Those of [`Builder::start`]. Also fails if too many nodes are killed to admit another.
    pub async fn add(&mut self) -> Result<usize, StartError> {
        let mut builder = (self.configure)(Node::in_memory());
        if let Some(first) = self.nodes.first() {
            let member = self.nodes.iter().find(|node| node.stopped().borrow().is_none()).unwrap_or(first);
            let token = member.create_token(1, TOKEN_LIFE, false).await;
            let token =
                token.map_err(|error| StartError::Token(format!("the cluster admits no node: {error}")))?;
            builder = builder.join(&member.addresses().peer).token(token);
        }
        self.nodes.push(builder.start().await?);
        Ok(self.nodes.len() - 1)
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        for node in &self.nodes {
            node.kill();
        }
    }
}

impl std::fmt::Debug for TestCluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TestCluster").field("nodes", &self.nodes).finish_non_exhaustive()
    }
}
