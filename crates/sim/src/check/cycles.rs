//! Decides whether transactions on lists are strictly serializable, by a search for a cycle among their dependencies.
//!
//! Clients only append, and each element is unique. So one read of a list reveals the order of all its earlier writes, and the
//! dependencies follow without a search through orders.
//!
//! Source: Kingsbury and Alvaro, "Elle: inferring isolation anomalies from experimental observations" (2020).

#![expect(clippy::indexing_slicing, reason = "each index is a node of the graph, or lies within a window")]

use std::collections::BTreeMap;

use crate::violation::Violation;

/// A transaction as its client has seen it. Times come from one counter, so no two are equal.
#[derive(Clone, Debug)]
pub(crate) struct Transaction {
    pub(crate) client: String,
    pub(crate) start: u64,
    pub(crate) end: End,
    /// The index of the transaction before it in its pipeline.
    pub(crate) follows: Option<usize>,
    /// It has reads only if it is done.
    pub(crate) steps: Vec<Step>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum End {
    Done(u64),
    Rejected,
    /// It may take effect at any later time.
    Unknown,
}

#[derive(Clone, Debug)]
pub(crate) enum Step {
    Append(String, u64),
    Read(String, Vec<u64>),
}

/// Why one node of the graph precedes another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Edge {
    Overwritten,
    ReadBy,
    /// The first has read a list without the element of the second.
    Missed,
    Time,
    Pipeline,
}

/// The transactions, and then one node for the end of each that is done. Each has its predecessors.
struct Graph(Vec<Vec<(usize, Edge)>>);

/// Fails unless one order of the transactions explains all reads, and respects real time and pipelines.
pub(crate) fn check(history: &[Transaction]) -> Result<(), Violation> {
    let mut writers = BTreeMap::<&str, BTreeMap<u64, usize>>::new();
    let mut reads = BTreeMap::<&str, Vec<(usize, &[u64])>>::new();
    for (index, transaction) in history.iter().enumerate() {
        check_own_steps(transaction)?;
        for step in &transaction.steps {
            match step {
                Step::Append(key, element) => _ = writers.entry(key).or_default().insert(*element, index),
                Step::Read(key, list) => reads.entry(key).or_default().push((index, list)),
            }
        }
    }
    let mut graph = Graph::of_times(history);
    for (key, reads) in reads {
        graph.add_list(history, key, &reads, writers.remove(key).unwrap_or_default())?;
    }
    let Some(cycle) = graph.find_cycle() else { return Ok(()) };
    let describe =
        |(node, edge): &(usize, Edge)| Some(format!("{:?}\n  then, by {edge:?}:", history.get(*node)?));
    let story: Vec<String> = cycle.iter().filter_map(describe).collect();
    Err(Violation::new("cycles", format!("no order explains these:\n{} the first one", story.join("\n"))))
}

/// A transaction sees its own appends in their order, and no other change between its steps.
fn check_own_steps(transaction: &Transaction) -> Result<(), Violation> {
    let mut known = BTreeMap::<&str, (bool, Vec<u64>)>::new();
    for step in &transaction.steps {
        match step {
            Step::Append(key, element) => {
                let (_, list) = known.entry(key).or_default();
                if list.contains(element) {
                    return Err(broken(transaction, "has read its own later append"));
                }
                list.push(*element);
            }
            Step::Read(key, list) => {
                let (is_whole, expected) = known.insert(key, (true, list.clone())).unwrap_or_default();
                if !list.ends_with(&expected) || is_whole && list.len() != expected.len() {
                    return Err(broken(transaction, "contradicts its own steps"));
                }
            }
        }
    }
    Ok(())
}

fn broken(transaction: &Transaction, problem: &str) -> Violation {
    Violation::new("lists", format!("a transaction of {} {problem}: {transaction:?}", transaction.client))
}

impl Graph {
    fn of_times(history: &[Transaction]) -> Self {
        let end_of =
            |index: usize| if let End::Done(end) = history[index].end { Some((end, index)) } else { None };
        let mut ends: Vec<(u64, usize)> = (0..history.len()).filter_map(end_of).collect();
        ends.sort_unstable();
        let mut graph = Self(vec![Vec::new(); history.len() + ends.len()]);
        for (node, (_, index)) in (history.len()..).zip(&ends) {
            graph.add(*index, node, Edge::Time);
            if node > history.len() {
                graph.add(node - 1, node, Edge::Time);
            }
        }
        for (index, transaction) in history.iter().enumerate() {
            if let Some(last) = ends.partition_point(|(end, _)| *end < transaction.start).checked_sub(1) {
                graph.add(history.len() + last, index, Edge::Time);
            }
            if let Some((_, earlier)) = transaction.follows.and_then(end_of) {
                graph.add(earlier, index, Edge::Pipeline);
            }
        }
        graph
    }

    fn add_list(
        &mut self,
        history: &[Transaction],
        key: &str,
        reads: &[(usize, &[u64])],
        mut writers: BTreeMap<u64, usize>,
    ) -> Result<(), Violation> {
        let Some(&(witness, longest)) = reads.iter().max_by_key(|(_, list)| list.len()) else {
            return Ok(());
        };
        let mut order = Vec::with_capacity(longest.len());
        for element in longest {
            let writer = writers.remove(element).filter(|writer| history[*writer].end != End::Rejected);
            let problem = || {
                format!("has found {element} in {key} twice, or although no transaction may have appended it")
            };
            order.push(writer.ok_or_else(|| broken(&history[witness], &problem()))?);
        }
        for (writers, elements) in
            order.windows(2).zip(longest.windows(2)).filter(|(pair, _)| pair[0] == pair[1])
        {
            let writer = &history[writers[0]];
            let place = |element| {
                writer.steps.iter().position(
                    |step| matches!(step, Step::Append(own, other) if own == key && *other == element),
                )
            };
            if place(elements[0]) > place(elements[1]) {
                return Err(broken(writer, "has appended in another order than its own"));
            }
        }
        // A transaction with an unknown outcome has committed if any of its elements was seen, so its others count too.
        let unseen: Vec<usize> =
            writers.into_values().filter(|writer| history[*writer].end != End::Rejected).collect();
        for pair in order.windows(2) {
            self.add(pair[0], pair[1], Edge::Overwritten);
        }
        for (last, writer) in
            order.last().into_iter().flat_map(|last| unseen.iter().map(move |writer| (last, writer)))
        {
            self.add(*last, *writer, Edge::Overwritten);
        }
        for &(reader, list) in reads {
            if !longest.starts_with(list) {
                return Err(broken(
                    &history[reader],
                    &format!("has read {key} in another order than {longest:?}"),
                ));
            }
            if let Some(last) = list.len().checked_sub(1) {
                self.add(order[last], reader, Edge::ReadBy);
            }
            for writer in order.get(list.len()).map_or(&unseen[..], std::slice::from_ref) {
                self.add(reader, *writer, Edge::Missed);
            }
        }
        Ok(())
    }

    fn add(&mut self, from: usize, to: usize, edge: Edge) {
        if from != to {
            self.0[to].push((from, edge));
        }
    }

    /// The nodes of a cycle in their order, each with its edge to the next.
    fn find_cycle(&self) -> Option<Vec<(usize, Edge)>> {
        // Nodes without successors cannot be on a cycle, so they go until none is left.
        let mut successors = vec![0; self.0.len()];
        for (from, _) in self.0.iter().flatten() {
            successors[*from] += 1;
        }
        let mut free: Vec<usize> = (0..self.0.len()).filter(|node| successors[*node] == 0).collect();
        while let Some(node) = free.pop() {
            for (from, _) in &self.0[node] {
                successors[*from] -= 1;
                free.extend((successors[*from] == 0).then_some(*from));
            }
        }
        let mut next = BTreeMap::new();
        for (to, predecessors) in self.0.iter().enumerate().filter(|(to, _)| successors[*to] > 0) {
            for (from, edge) in predecessors {
                next.entry(*from).or_insert((to, *edge));
            }
        }
        // Each node that is left has a successor that is left, so any walk ends in a cycle.
        let mut walk: Vec<(usize, Edge)> = Vec::new();
        let mut node = *next.keys().next()?;
        loop {
            if let Some(start) = walk.iter().position(|(seen, _)| *seen == node) {
                return Some(walk.split_off(start));
            }
            walk.push((node, next[&node].1));
            node = next[&node].0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(key: &str, element: u64) -> Step {
        Step::Append(key.to_owned(), element)
    }

    fn read(key: &str, list: &[u64]) -> Step {
        Step::Read(key.to_owned(), list.to_vec())
    }

    fn ran(start: u64, end: End, steps: &[Step]) -> Transaction {
        Transaction { client: "client".to_owned(), start, end, follows: None, steps: steps.to_vec() }
    }

    fn verdict(history: &[Transaction]) -> Option<&'static str> {
        check(history).err().map(|violation| violation.checker)
    }

    #[test]
    fn anomalies_are_found() {
        let both = [append("a", 1), append("b", 2)];
        let half = ran(1, End::Done(8), &[read("a", &[1]), read("b", &[])]);
        assert_eq!(verdict(&[ran(0, End::Done(9), &both), half.clone()]), Some("cycles"));
        assert_eq!(verdict(&[ran(0, End::Unknown, &both), half.clone()]), Some("cycles"));
        assert_eq!(verdict(&[ran(0, End::Rejected, &both), half]), Some("lists"));
        let skew = [
            ran(0, End::Done(9), &[read("a", &[]), append("b", 1)]),
            ran(1, End::Done(8), &[read("b", &[]), append("a", 2)]),
        ];
        assert_eq!(verdict(&skew), Some("cycles"));
        let stale =
            |start| [ran(0, End::Done(2), &[append("a", 1)]), ran(start, End::Done(4), &[read("a", &[])])];
        assert_eq!([verdict(&stale(1)), verdict(&stale(3))], [None, Some("cycles")]);
        let mut overtaken = stale(1);
        overtaken[1].follows = Some(0);
        assert_eq!(verdict(&overtaken), Some("cycles"));
        assert_eq!(
            verdict(&[ran(0, End::Unknown, &[append("a", 1)]), ran(1, End::Done(2), &[read("a", &[1, 1])])]),
            Some("lists")
        );
        assert_eq!(verdict(&[ran(0, End::Done(1), &[append("a", 1), read("a", &[])])]), Some("lists"));
    }

    #[test]
    fn serial_histories_pass() {
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut lists = BTreeMap::<&str, Vec<u64>>::new();
            let mut history = Vec::new();
            for number in 1..30 {
                let end = random
                    .choice([End::Done(10 * number + random.clone().u64(1..40)), End::Unknown, End::Rejected])
                    .expect("an end");
                let takes_effect = matches!(end, End::Done(_)) || end == End::Unknown && random.bool();
                let mut steps = Vec::new();
                for element in 4 * number..4 * number + 4 {
                    let key = random.choice(["a", "b", "c"]).expect("a key");
                    let list = lists.entry(key).or_default();
                    if matches!(end, End::Done(_)) && random.bool() {
                        steps.push(read(key, list));
                    } else {
                        steps.push(append(key, element));
                        list.extend(takes_effect.then_some(element));
                    }
                }
                history.push(ran((10 * number).saturating_sub(random.u64(..40)), end, &steps));
            }
            assert_eq!(check(&history), Ok(()), "seed {seed}");
        }
    }
}
