//! Drawing the faults that every run may have.

use fastrand::Rng;

use super::{Fault, Plan};

/// One seed in this many has a host that sleeps for hours.
const SEEDS_PER_SLEEP: u64 = 150;
/// One seed in this many has clients that send pipelines.
const SEEDS_PER_PIPELINES: u8 = 3;

/// The run that faults are drawn for.
#[derive(Clone, Copy)]
pub(super) struct Draw {
    pub(super) seed: u64,
    /// How many hosts form the cluster.
    pub(super) hosts: usize,
    pub(super) storm_ms: u64,
}

impl Draw {
    /// Random numbers for one kind of fault. Each kind has its own `salt`, so that a new kind changes no other one.
    pub(super) fn rng(self, salt: u64) -> Rng {
        Rng::with_seed(self.seed ^ salt)
    }
}

/// The data that a run may lose: drawn once, so that its checkers can still promise something.
#[derive(Clone, Copy)]
struct Stakes {
    /// The hosts that may lose unsynced data.
    power: Power,
    /// Whether wall clocks may be wrong.
    is_skewed: bool,
    /// The host that may lose its directory, or get an old or damaged one.
    lost: Option<usize>,
}

#[derive(Clone, Copy)]
enum Power {
    Safe,
    Prone(usize),
    AllProne,
}

/// Some faults of any kind, and one for the data directory of a host in some seeds.
pub(super) fn faults(draw: Draw) -> Vec<(u64, Fault)> {
    let Draw { hosts, storm_ms, .. } = draw;
    let mut rng = draw.rng(0x0070_6c61_6e00);
    let power = match rng.u8(..3) {
        0 => Power::Safe,
        1 => Power::Prone(rng.usize(..hosts)),
        _ => Power::AllProne,
    };
    let stakes = Stakes {
        power,
        is_skewed: rng.u8(..3) == 0,
        lost: (rng.u8(..4) == 0 && matches!(power, Power::Safe)).then(|| rng.usize(..hosts)),
    };
    let mut faults: Vec<(u64, Fault)> = (0..rng.usize(4..12))
        .filter_map(|_| {
            let at_ms = rng.u64(..storm_ms);
            fault(&mut rng, hosts, stakes).map(|fault| (at_ms, fault))
        })
        .collect();
    if let Some(host) = stakes.lost {
        let at_ms = rng.u64(storm_ms / 2..storm_ms);
        let down_ms = rng.u64(50..1_000);
        let fault = match rng.u8(..3) {
            0 => Fault::LoseDirectory { host, down_ms },
            1 => Fault::RollBack { host, down_ms },
            _ => Fault::FlipBits { host, bits: rng.u8(1..20) },
        };
        faults.push((at_ms, fault));
    }
    if draw.rng(0x7069_7065).u8(..SEEDS_PER_PIPELINES) == 0 {
        faults.push((0, Fault::Pipeline));
    }
    faults
}

/// One fault; none if the stakes forbid the kind that was drawn.
fn fault(rng: &mut Rng, hosts: usize, stakes: Stakes) -> Option<Fault> {
    let host = rng.usize(..hosts);
    let other = (host + rng.usize(1..hosts)) % hosts;
    let (from, to) = (host, other);
    let for_ms = rng.u64(100..3_500);
    let down_ms = rng.u64(50..3_000);
    let is_prone = match stakes.power {
        Power::Safe => false,
        Power::Prone(prone) => prone == host,
        Power::AllProne => true,
    };
    Some(match rng.u8(..18) {
        0..=2 => Fault::Kill { host, down_ms, loses_power: is_prone && rng.bool() },
        3 => Fault::KillAll { down_ms, loses_power: matches!(stakes.power, Power::AllProne) && rng.bool() },
        4 | 5 => Fault::Cut { from, to, for_ms },
        6 => Fault::Isolate { host, for_ms },
        7 => Fault::Slow { from, to, by_ms: rng.u64(10..400), for_ms },
        8 => Fault::Reset { a: host, b: other },
        9 => Fault::Pause { host, for_ms },
        10 => Fault::Flap { from, to, every_ms: rng.u64(20..600), for_ms },
        11 => Fault::Lose { from, to, percent: rng.u8(5..60), for_ms },
        12 => Fault::SlowDisk { host, by_ms: rng.u64(5..300), for_ms },
        13 => Fault::FillDisk { host, down_ms },
        14 if stakes.is_skewed => Fault::Skew { host, by_ms: rng.i64(-400..400) },
        15 if stakes.is_skewed => Fault::Drift { host, ms_per_s: rng.i64(-40..40) },
        16 | 17 if is_prone => Fault::FailDisk { host, down_ms },
        _ => return None,
    })
}

/// Lets a host sleep for hours, in a few seeds.
pub(super) fn sleep(plan: &mut Plan, draw: Draw) {
    let Draw { hosts, storm_ms, .. } = draw;
    let mut rng = draw.rng(0x0073_6c65_6570);
    // A clock that drifts for hours would excuse too much.
    let is_drifting = plan.has(|fault| matches!(fault, Fault::Drift { .. }));
    if rng.u64(..SEEDS_PER_SLEEP) == 0 && !is_drifting {
        let host = rng.usize(..hosts);
        let at_ms = rng.u64(storm_ms / 4..storm_ms);
        plan.add(at_ms, Fault::Sleep { host, for_ms: rng.u64(2..4) * 1_800_000 });
    }
}

/// Pauses two hosts, mostly so briefly that their peers still count on them.
pub(super) fn pause(plan: &mut Plan, draw: Draw) {
    let mut rng = draw.rng(0x0070_6175_7365);
    for _ in 0..2 {
        let fault = Fault::Pause { host: rng.usize(..draw.hosts), for_ms: rng.u64(100..1_200) };
        plan.add(rng.u64(..draw.storm_ms), fault);
    }
}

/// Lets a disk hang in some seeds, and damages a table in some others.
pub(super) fn sicken_disks(plan: &mut Plan, draw: Draw) {
    let mut rng = draw.rng(0x7369_636b);
    let (host, at_ms) = (rng.usize(..draw.hosts), rng.u64(..draw.storm_ms));
    // A rebuild needs the other copies.
    let loses_copies = plan.has(|fault| {
        use Fault::{FlipBits, LoseDirectory, LoseMajority, Respread, RollBack};
        matches!(
            fault,
            Respread { .. } | LoseMajority { .. } | LoseDirectory { .. } | RollBack { .. } | FlipBits { .. }
        )
    });
    let loses_copies = loses_copies || hosts_with_data(plan, draw) < 2;
    match rng.u8(..8) {
        0 => plan.add(at_ms, Fault::HangDisk { host, for_ms: rng.u64(500..4_000) }),
        1 if !loses_copies => plan.add(at_ms, Fault::DamageTable { host }),
        _ => {}
    }
}

/// How many of the first hosts are neither drained nor leave. A partition can come down to as few copies.
fn hosts_with_data(plan: &Plan, draw: Draw) -> usize {
    let is_emptied = |this: usize| {
        plan.has(|fault| matches!(fault, Fault::Drain { host, .. } | Fault::Leave { host } if *host == this))
    };
    (0..draw.hosts).filter(|host| !is_emptied(*host)).count()
}
