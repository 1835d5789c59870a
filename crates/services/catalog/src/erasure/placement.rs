//! The nodes for the shards of an extent.
//!
//! Each extent ranks the nodes by weighted rendezvous hashing, so a new node takes over only its own share. A zone gets no more shards
//! than the code may lose, where the zones allow that.
//!
//! A node without reputation ranks last for most extents. So it gets fewer shards only where other nodes can give the same code.
//!
//! Invariant: a plan never leaves an extent with less redundancy than it has, unless the cluster has too few nodes for more.
//! Source: Schindelhauer and Schomaker, "Weighted distributed hash tables" (2005).

use slipring_model::NodeId;

use crate::erasure::code::Code;
use crate::erasure::hash::Hash;

/// A node without reputation keeps its rank for one extent in this many. Without shards, no audit could restore its reputation.
const PROBATION_SHARE: u8 = 8;

/// A node that should hold shards. It is up, or has been away for a short time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub node: NodeId,
    /// Its zone.
    pub zone: String,
    /// Its weight, at least 1.
    pub weight: u32,
    /// Whether it takes a new shard now.
    pub accepts: bool,
    /// Whether it has a good reputation.
    pub is_trusted: bool,
}

/// The state of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// Its node has it.
    Good,
    /// Its node has not answered for a short time.
    Away,
    /// Its node has it, and must give it away.
    Leaving,
    /// Its node has not answered for long, and may still return.
    Overdue,
    /// It is missing or damaged, or its node is no member.
    Lost,
}

/// The next code of an extent, and the nodes of its new shards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The code.
    pub code: Code,
    /// The node of each shard that must be written. With `None`, the present shard stays.
    pub targets: Vec<Option<NodeId>>,
}

/// The members, in the order of one extent.
pub struct Candidates<'m> {
    ranked: Vec<&'m Member>,
    ignores_reputation: bool,
}

impl<'m> Candidates<'m> {
    /// Ranks the members for the extent with this id.
    #[must_use]
    pub fn of(extent: &[u8], members: &'m [Member]) -> Self {
        let mut ranked: Vec<_> = members.iter().map(|member| (distance(extent, member), member)).collect();
        ranked.sort_by(|one, other| one.0.total_cmp(&other.0));
        let [draw, ..] = Hash::of(extent).0;
        Self {
            ranked: ranked.into_iter().map(|(_, member)| member).collect(),
            ignores_reputation: draw.is_multiple_of(PROBATION_SHARE),
        }
    }

    /// The plan for all shards on the members that accept one. `None` if no member does.
    #[must_use]
    pub fn plan(&self) -> Option<Plan> {
        let accepting: Vec<&Member> = self.order(&[]).into_iter().filter(|member| member.accepts).collect();
        let code = Code::for_nodes(accepting.len());
        let targets = spread(code, &accepting).into_iter().map(Some).collect();
        (!accepting.is_empty()).then_some(Plan { code, targets })
    }

    /// The plan that repairs, drains, widens or balances an extent. `None` if no plan makes it better.
    #[must_use]
    pub fn replan(&self, code: Code, shards: &[(NodeId, Health)]) -> Option<Plan> {
        let count = |states: &[Health]| shards.iter().filter(|(_, health)| states.contains(health)).count();
        let stays =
            |node: NodeId| shards.contains(&(node, Health::Good)) || shards.contains(&(node, Health::Away));
        let mut pool: Vec<&Member> =
            self.order(shards).into_iter().filter(|member| member.accepts || stays(member.node)).collect();
        let spare = count(&[Health::Good, Health::Away, Health::Leaving]).checked_sub(code.data());
        let is_better = |fresh: &Plan| {
            let is_best = fresh.code.parity() >= Code::for_nodes(self.ranked.len()).parity();
            match pool.len() >= code.shards() {
                true => fresh.code.shards() > code.shards(),
                false => {
                    Some(fresh.code.parity()) > spare
                        || is_best && count(&[Health::Leaving, Health::Lost]) > 0
                }
            }
        };
        if let Some(fresh) = self.plan().filter(is_better) {
            return Some(fresh);
        }
        // While a member is away or full, the ranks would move shards there and back.
        if self.ranked.iter().any(|member| !member.accepts) {
            pool.sort_by_key(|member| !stays(member.node));
        }
        let chosen = spread(code, &pool);
        let mut free = chosen.iter().copied().filter(|node| !stays(*node));
        let mut targets = vec![None; shards.len()];
        // With too few nodes, the shards that cannot be read come first.
        for is_readable in [false, true] {
            for (target, (node, health)) in targets.iter_mut().zip(shards) {
                let is_kept = matches!(health, Health::Good | Health::Away) && chosen.contains(node);
                if !is_kept && is_readable != matches!(health, Health::Overdue | Health::Lost) {
                    *target = free.next();
                }
            }
        }
        targets.iter().any(Option::is_some).then_some(Plan { code, targets })
    }

    /// The nodes of the present shards keep their ranks. So a sound shard stays, and an emptied disk gets its own shards back.
    fn order(&self, shards: &[(NodeId, Health)]) -> Vec<&'m Member> {
        let keeps_rank = |member: &Member| {
            member.is_trusted
                || self.ignores_reputation
                || shards.iter().any(|(node, _)| *node == member.node)
        };
        let mut order = self.ranked.clone();
        order.sort_by_key(|member| !keeps_rank(member));
        order
    }
}

/// Takes the first members, with as few as possible in one zone.
fn spread(code: Code, members: &[&Member]) -> Vec<NodeId> {
    let mut chosen: Vec<&Member> = Vec::new();
    for zone_max in code.parity().max(1)..=code.shards() {
        for member in members {
            let in_zone = chosen.iter().filter(|other| other.zone == member.zone).count();
            if chosen.len() < code.shards() && in_zone < zone_max && !chosen.contains(member) {
                chosen.push(member);
            }
        }
    }
    chosen.into_iter().map(|member| member.node).collect()
}

fn distance(extent: &[u8], member: &Member) -> f64 {
    let [a, b, c, d, e, f, ..] = Hash::of(&[extent, &member.node.0].concat()).0;
    let uniform = (u64::from_le_bytes([a, b, c, d, e, f, 0, 0]) + 1) as f64 / (1_u64 << 48) as f64;
    -uniform.ln() / f64::from(member.weight.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(count: u8, zones: u8) -> Vec<Member> {
        let member = |n| Member {
            node: NodeId([n; 32]),
            zone: (n % zones).to_string(),
            weight: 1,
            accepts: true,
            is_trusted: true,
        };
        (0..count).map(member).collect()
    }

    fn placed(extent: u32, members: &[Member]) -> (Code, Vec<(NodeId, Health)>) {
        let Plan { code, targets } = Candidates::of(&extent.to_le_bytes(), members).plan().expect("a plan");
        (code, targets.into_iter().flatten().map(|node| (node, Health::Good)).collect())
    }

    #[test]
    fn zone_gets_no_more_shards_than_may_be_lost() {
        for extent in 0..200 {
            let (code, shards) = placed(extent, &members(9, 3));
            assert_eq!(code.to_string(), "4+2");
            for zone in 0..3 {
                assert_eq!(shards.iter().filter(|(node, _)| node.0[0] % 3 == zone).count(), 2);
            }
        }
    }

    #[test]
    fn new_node_takes_over_only_its_share() {
        let (before, after) = (members(9, 1), members(10, 1));
        let moved = (0..1000_u32).flat_map(|extent| {
            let (code, shards) = placed(extent, &before);
            Candidates::of(&extent.to_le_bytes(), &after).replan(code, &shards)
        });
        let targets: Vec<NodeId> = moved.flat_map(|plan| plan.targets).flatten().collect();
        assert!(targets.iter().all(|node| *node == NodeId([9; 32])));
        assert!((540..660).contains(&targets.len()), "{}", targets.len());
    }

    #[test]
    fn emptied_node_gets_its_shards_back_without_reputation() {
        for extent in 0..400_u32 {
            let mut members = members(2 + (extent % 8) as u8, 1);
            let (code, mut shards) = placed(extent, &members);
            let emptied = shards[0].0;
            members[usize::from(emptied.0[0])].is_trusted = false;
            let candidates = Candidates::of(&extent.to_le_bytes(), &members);
            assert_eq!(candidates.plan().map(|plan| plan.code), Some(code));
            assert_eq!(candidates.replan(code, &shards), None);
            shards[0].1 = Health::Lost;
            let mut targets = vec![None; code.shards()];
            targets[0] = Some(emptied);
            assert_eq!(candidates.replan(code, &shards), Some(Plan { code, targets }));
        }
    }

    #[test]
    fn spare_node_without_reputation_gets_few_new_shards() {
        let mut members = members(7, 1);
        members[0].is_trusted = false;
        let shards = (0..1000).flat_map(|extent| placed(extent, &members).1);
        let count = shards.filter(|(node, _)| *node == members[0].node).count();
        assert!((70..150).contains(&count), "{count}");
    }

    #[test]
    fn short_absence_moves_nothing() {
        for count in 2..9 {
            let mut members = members(count, 1);
            let (code, mut shards) = placed(7, &members);
            shards[0].1 = Health::Away;
            members[usize::from(shards[0].0.0[0])].accepts = false;
            assert_eq!(Candidates::of(&7_u32.to_le_bytes(), &members).replan(code, &shards), None);
        }
    }

    #[test]
    fn plans_keep_redundancy_and_come_to_an_end() {
        for seed in 0..5000_u32 {
            let mut random = fastrand::Rng::with_seed(seed.into());
            let mut all = members(10, random.u8(1..5));
            let (mut code, mut shards) = placed(seed, &all[..random.usize(1..9)]);
            let states =
                [Health::Good, Health::Good, Health::Away, Health::Leaving, Health::Overdue, Health::Lost];
            shards.iter_mut().for_each(|shard| shard.1 = states[random.usize(..6)]);
            all.retain_mut(|member| {
                let health = shards.iter().find(|shard| shard.0 == member.node).map(|shard| shard.1);
                member.accepts = health != Some(Health::Away) && random.u8(..5) > 0;
                member.is_trusted = random.u8(..4) > 0;
                match health {
                    Some(Health::Good | Health::Away) => true,
                    Some(Health::Leaving | Health::Overdue) => false,
                    _ => random.bool(),
                }
            });
            let spare = |code: Code, shards: &[(NodeId, Health)]| {
                let readable =
                    shards.iter().filter(|shard| !matches!(shard.1, Health::Overdue | Health::Lost));
                readable.count() as isize - code.data() as isize
            };
            let candidates = Candidates::of(&seed.to_le_bytes(), &all);
            for round in 0.. {
                let Some(plan) = candidates.replan(code, &shards) else { break };
                assert!(round < 3, "seed {seed} keeps moving");
                let least = spare(code, &shards).min(Code::for_nodes(all.len()).parity() as isize);
                let new = |(index, target): (usize, &Option<NodeId>)| match target {
                    Some(node) => {
                        assert!(
                            all.iter().any(|member| member.node == *node && member.accepts),
                            "seed {seed}"
                        );
                        (*node, Health::Good)
                    }
                    None => shards[index],
                };
                (code, shards) = (plan.code, plan.targets.iter().enumerate().map(new).collect());
                assert!(shards.len() == code.shards() && spare(code, &shards) >= least, "seed {seed}");
                let good = || shards.iter().filter(|shard| shard.1 == Health::Good);
                assert!(
                    good().all(|shard| good().filter(|other| other.0 == shard.0).count() == 1),
                    "seed {seed}"
                );
            }
        }
    }
}
