//! Requests on the first cells of a key, in the order of its service.
//!
//! Each replica keeps the order of its own copy, and the copies may differ. So a quorum of replicas first names the cells, and
//! then the request reads all of them as any other does. No other cell can be among the first if it comes after the last
//! one that any replica has named. If too few remain, the search starts again with more cells.
//!
//! Source: Fagin, Lotem and Naor, "Optimal aggregation algorithms for middleware" (PODS 2001): the threshold algorithm.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use slipring_model::{BucketId, Error, ErrorKind, NodeId, Position, limits};
use slipring_replica::{first_of, is_damage};
use slipring_service::{Access, Found, Place, Search};
use slipring_tasks::Boxed;
use slipring_wire::{First, Places};
use tokio::sync::oneshot;

use crate::call::{CallOptions, dropped};
use crate::copies::{held, wait_for_copy};
use crate::failure::{moving, too_few, unreachable};
use crate::labels::check_epoch;
use crate::operation::transaction::{Owner, QuorumTransaction};
use crate::operation::{Operation, Steps};
use crate::params::RequestParams;
use crate::requests::Requests;
use crate::target::Target;

/// How many more cells the first search names than the request needs. Each further search names more.
const MORE: usize = 16;

/// Runs a request on the first cells of a key.
pub(crate) fn start(
    requests: &Arc<Requests>,
    operation: Box<dyn Operation>,
    params: RequestParams,
    options: CallOptions,
) {
    let own = Arc::clone(requests);
    requests.local.peering.tasks.spawn("search", async move {
        let mut steps = Steps::inline([operation]);
        let result = run(&own, &mut steps, params, options).await;
        for mut step in steps {
            step.answer(result.clone(), &own.local.peering, &own.clients.memory);
        }
    });
}

/// `steps` contains the request, except while it runs.
async fn run(
    requests: &Arc<Requests>,
    steps: &mut Steps,
    params: RequestParams,
    options: CallOptions,
) -> Result<(), Error> {
    let mut more = MORE;
    loop {
        let step = steps.first_mut().expect("each run returns the request");
        let (search, _) = step.search().expect("the request was admitted as a search");
        let position = Position::of(step.key());
        let deeper = Search { limit: search.limit + more, ..search };
        let epoch = requests.local.routing.load().epoch();
        let found = match find(requests, (params.bucket, step.key()), &deeper, options.read_acks).await {
            Err(error) if requests.local.is_layout_change(&error, epoch, params.deadline).await => continue,
            found => found?,
        };
        step.set_found(found);
        let (owner, outcome) = oneshot::channel();
        let view = requests.local.view();
        check_epoch(&view, params.bucket, params.epoch)?;
        let target = Target::of(&view, params.bucket, position)?;
        let mut transaction =
            QuorumTransaction::new(std::mem::take(steps), false, Some(Owner::Search(owner)));
        transaction._waiting =
            Some(requests.accept(requests.can_answer_now(target, Access::ReadModifyWrite)));
        // The time of the search counts for a write, or it could begin long after its client has given up.
        let mut own = requests.params(target, Access::ReadModifyWrite, &options, requests.local.now());
        if !params.is_read {
            own.deadline = params.deadline;
        }
        requests.start_transaction(target, own.for_transaction(&transaction), transaction);
        drop(view);
        let (returned, result) = outcome.await.map_err(|_| dropped())?;
        *steps = returned;
        match result {
            Err(Error { kind: ErrorKind::Conflict, .. }) if more < limits::SEARCH_CELLS_MAX => more *= 8,
            Err(Error { kind: ErrorKind::Conflict, message }) => return Err(Error::unavailable(message)),
            result => return result,
        }
    }
}

/// Asks a quorum of replicas for the first cells of a key.
fn find<'a>(
    requests: &'a Arc<Requests>,
    (bucket, key): (BucketId, &'a Bytes),
    search: &'a Search,
    read_acks: Option<u8>,
) -> Boxed<'a, Result<Found, Error>> {
    Boxed::new(async move {
        let (local, view) = (&requests.local, requests.local.view());
        let place = Target::of(&view, bucket, Position::of(key))?.place;
        let needed = place.read_quorums(read_acks);
        let first = First { bucket, epoch: view.epoch(), key: key.clone(), search: search.clone() };
        let ask = async |node: NodeId| {
            let answer = if node == local.me {
                first_here(requests, &first).await
            } else {
                let silent = "a replica did not answer the search in time; try again";
                let asked = local.peering.ask(node, first.clone(), local.timeouts.request).await;
                asked.map_err(|unanswered| unanswered.or(silent))
            };
            (node, answer)
        };
        let answers: FuturesUnordered<_> = place.members().map(ask).collect();
        // As for other requests, a node that serves alone uses its own copy only if no other replica answers.
        let last_resort = FuturesUnordered::new();
        if needed.is_met(|node| node == local.me) && local.may_serve_alone(&view, bucket, place) {
            last_resort.push(async { (local.me, first_in_own_copy(requests, &first).await) });
        }
        let mut answers = answers.chain(last_resort);
        let (mut found, mut answered, mut refusal) = (Found::default(), Vec::new(), None::<Error>);
        while let Some((node, answer)) = answers.next().await {
            let Places { places, is_whole } = match answer {
                Ok(answer) => answer,
                Err(error) => {
                    refusal = refusal.filter(|earlier| !is_damage(earlier)).or(Some(error));
                    continue;
                }
            };
            answered.push(node);
            if let Some(last) = places.last().filter(|_| !is_whole) {
                found.until = Some(found.until.map_or_else(|| last.clone(), |until| until.min(last.clone())));
            }
            found.subkeys.extend(places.into_iter().map(|(_, subkey)| subkey));
            if needed.is_met(|node| answered.contains(&node)) {
                found.subkeys.sort_unstable();
                found.subkeys.dedup();
                return Ok(found);
            }
        }
        let is_reachable = |node| node == local.me || local.peering.is_reachable(node);
        if !needed.is_met(is_reachable) {
            return Err(unreachable(needed.shortfall(is_reachable)));
        }
        // A damaged copy is repaired from the others. So the client hears of damage only if all replicas report it.
        let refusal = refusal.filter(|error| !is_damage(error) || answered.is_empty());
        Err(refusal.unwrap_or_else(|| too_few(needed.shortfall(|node| answered.contains(&node)))))
    })
}

/// Returns the first cells in this node's copy of a key.
///
/// # Errors
/// - `Unavailable`: this node has no valid copy for the layout of the request, or it is still reading the cells of a large key.
/// - `Invalid`: the key has too many cells.
pub fn first_here<'a>(requests: &'a Requests, first: &'a First) -> Boxed<'a, Result<Places, Error>> {
    Boxed::new(async move {
        requests.local.peering.check_may_serve()?;
        first_in_own_copy(requests, first).await
    })
}

fn first_in_own_copy<'a>(requests: &'a Requests, first: &'a First) -> Boxed<'a, Result<Places, Error>> {
    Boxed::new(async move {
        let (local, position) = (&requests.local, Position::of(&first.key));
        wait_for_copy(local, first.bucket, first.epoch, position).await?;
        let deadline = local.now().after(local.timeouts.request);
        while local.now() < deadline {
            if let Some((places, is_whole)) = look(requests, first, position)? {
                let is_valid = requests.still_holds(first.epoch, (first.bucket, position));
                return if is_valid { Ok(Places { places, is_whole }) } else { Err(moving()) };
            }
            tokio::task::yield_now().await;
        }
        Err(Error::unavailable(
            "a replica still reads the cells of this large key for the first search; try again",
        ))
    })
}

/// Reads on in this node's copy. Returns the places, and whether no other cells follow, once all cells were read.
fn look(requests: &Requests, first: &First, position: Position) -> Result<Option<(Vec<Place>, bool)>, Error> {
    let view = requests.local.view();
    let bucket = held(&requests.local, &view, first.bucket, position).map_err(|_| moving())?;
    let rules = requests.services.rules(&bucket.bucket.policy.service)?;
    let limit = first.search.limit.min(2 * limits::SEARCH_CELLS_MAX);
    first_of(&bucket.bucket, &first.key, &Search { limit, ..first.search.clone() }, rules)
}
