//! Proof that the simulator finds bugs: each planted mistake is caught within its number of seeds.

use parking_lot::Mutex;
use slipring_sim::internals::HUNTS;

#[test]
fn mutants_are_caught() {
    let hunts = Mutex::new(HUNTS.iter());
    let survivors = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..2 {
            scope.spawn(|| {
                while let Some(hunt) = { hunts.lock().next() } {
                    match hunt.run() {
                        Some(report) => println!("{:?}: seed {}: {report}", hunt.mutant, report.seed),
                        None => survivors.lock().push(hunt.mutant),
                    }
                }
            });
        }
    });
    assert_eq!(survivors.into_inner(), [], "mutants that survived");
}
