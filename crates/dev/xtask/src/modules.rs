//! Which module of a crate may use which: the plan of each room, checked.
//!
//! Each crate lists its modules from the lowest to the highest. A module uses only those before it, and the one that it is joined
//! to by `+`. Files in the folder of a module belong to it, unless the list names them.

use std::collections::BTreeSet;

use anyhow::{Result, bail};

use crate::circles::{Imports, imports};
use crate::crates::{self, Crate};

/// The modules of each crate, in their order.
const MODULES: &[(&str, &str)] = &[
    (
        "routes",
        "replies kv txn limiter body target waiting lock queue regions collections names logs federation diagnosis transfers backups rewinds blobs envoy compatibility routes",
    ),
    (
        "backup",
        "error key overlap watchdog target files splices layers manifest size_limits cluster blobs archive pin verify prune omissions timeline window moment follow upload archiver replay create restore rewind schedule fuzzing",
    ),
    (
        "blobs",
        "limits error range files metrics mount folder step message ledger book disk holder peers dropped pins host catalog leases journal sender fetcher mover write_access writer reader bucket settings expiry snapshot backup status view survey tidy sweep audits credits transfers blobs",
    ),
    (
        "catalog",
        "erasure/code erasure/shape erasure/hash erasure/table erasure/encoder erasure/placement erasure record request tables extents pins trash bodies snapshots journal names uploads settings tags lifecycle service tests",
    ),
    (
        "federation",
        "limits metrics roster passport invitation state store log message greeting remote vote_queues proposals federation names listing redis membership redemption joining catch_up sweep data_links witness session upkeep status install placement formation",
    ),
    (
        "bootstrap",
        "courier registration rival error identity introduction bootstrap recovery copies waiting admission succeeding joining authority dialled searching starting",
    ),
    (
        "bench",
        "figures processes syncs protobuf template client grpc+protocol load nats s3 cluster nodes distance distant_target regions setup confined system measure scenarios table report manual driver released training",
    ),
    (
        "client",
        "output local credentials tls connection transfer/progress transfer/cluster transfer/report transfer/server transfer/buckets transfer/fetch transfer/pipeline transfer/file transfer/loader transfer/patch transfer/sink transfer/records transfer/compare transfer/left_behind transfer/loss transfer/standing transfer/primary transfer/feed transfer/interrupts transfer/follow transfer/export transfer/import transfer",
    ),
    ("clients", "pool budget clients load quotas"),
    ("code-speed", ""),
    (
        "coordination",
        "lock/request lock/value lock/service lock limiter/rule limiter/ledger limiter/judge limiter/redis+limiter/service limiter txn/program txn/outcome txn/request txn/write_set txn/events txn/service txn",
    ),
    ("features", ""),
    ("local", "byte_size grammar secrets socket_file sockets"),
    ("bench-program", "store"),
    (
        "core",
        "bucket machine_memory open_files settings hooks port_tls certificate reload lifecycle node builder collections error events handles start host logs scans",
    ),
    ("formats", "double geo hyperloglog rdb resp/parse resp/sink resp/reply resp"),
    (
        "scripts",
        "limits host digest flags number header run native buffer catch compiler pattern strings bit random records msgpack json resp_reader resp_writer redis registration globals engine script library tests",
    ),
    (
        "types",
        "encoding fault reply members node pages tree walk recount ordered_map table list set hash sorted_set stream rewrites call command indexing conversion commands tests",
    ),
    (
        "s3",
        "error text xml checksum target addressing form_data form_policy signature chunks request_body payload range conditions cors policy tags lifecycle parts operation metrics metadata response call settings buckets download acl attributes upload form deletion listing multipart login gateway",
    ),
    ("interchange", "text command writes native aof json manifest fit steps replay changes digest"),
    ("input", "address boolean number duration rate size text field"),
    ("interfaces", "tree openapi proto generated library commands node record markdown pages"),
    (
        "kv",
        "bits bitwise common_runs comparison decimal payload request forwarded key execute+precondition events redis+service tests",
    ),
    (
        "logstore",
        "tlog/hash tlog/text tlog/tree tlog/frontier tlog/tile tlog/bundle tlog/key tlog/checkpoint tlog/proof tlog request records log service tests",
    ),
    (
        "logs",
        "limits metrics journal store name note appender cluster_log values bucket_log witness cosigning log system_note logs history install",
    ),
    ("queue", "limits header receipt refusal record saved request queue service tests"),
    (
        "layout-group",
        "engine/courier engine/encoding engine/error engine/machine engine/types engine/status engine/store engine/lineage engine/state engine/messages engine/recover engine/peers engine/group+engine/members engine/propose engine/sample engine machine members group propose recover",
    ),
    (
        "discovery",
        "incident resolv_conf address backoff discovery location seeds source announcement dns etcd follower http kubernetes zookeeper book registry dht sources",
    ),
    (
        "http",
        "base64 handler bytes_field watch_pages body disconnection connections pauses failure decoded cors hosts openapi bodies explorer dashboard grpc+measured access json memory parameters call_options stream error_format refusal guard registry routes status stops users policy layout+buckets conversions key_usage tokens upgrade key_path watch channels services router port side_port",
    ),
    (
        "harness",
        "binary copies disk link place plan recorded story wait client process proxy cluster workload report storm run bin",
    ),
    (
        "membership",
        "awareness founding known member replay seal settings suspicion message broadcasts table machine",
    ),
    (
        "model",
        "backoff bug causality cursor feature identity key_events limits copies mutant outcome parts pattern record_name position quorum room time floor trace versions bucket size_limits saved_queue state_kind",
    ),
    ("http-client", "error response_first body connection request tests"),
    (
        "names",
        "mutant members message register proposer acceptor/claim acceptor/keys acceptor/record acceptor/gate acceptor/request acceptor/service acceptor",
    ),
    ("oracle", "entry commands history cases table bounds"),
    ("merges", "case replica custom redis run search"),
    (
        "node",
        "channels/counts channels/peers channels/census channels/demand channels/hub channels/publisher channels/inbox channels/key_events channels process skipped_release added_metrics write_observers history plan move_progress liveness settings service_table application running adopt shard_status status reconciling readiness inbox node+internals stops rivals applications conversions fences keys key_usage export explain conflicts host tokens own_bucket databases users backups backup_schedule rewinds upgrades administrator builder+start capabilities events scans",
    ),
    (
        "peering",
        "authority clock disputes gossip health moved_members newer_members peer_rooms questions starts trust this_node clocks metrics stalls peering+deadlines clock_rounds gossip_workers presence serving start_proof members traces/sampler traces/recorder traces",
    ),
    (
        "repair",
        "deleted heal metrics upgrade wholeness anti_entropy in_sync upkeep headers sweep purge moves hints spread handoff backup conversion journal global room rebuild watchdog repair",
    ),
    (
        "redis",
        "test_node slots spec admit reader time_slice write reply digest executor/effects executor/message lua upgrade server executor commands+session reference input blocking connection inspect port",
    ),
    ("replica", "pressure budget failure syncer bucket stand_in stores view"),
    ("replication", "exchange hint quorums read tree unsent write"),
    (
        "requests",
        "labels time_slice absences tenures failure target hot_keys metrics operation+batching/list local_node protocol call batching/mailbox params batch stand_ins in_flight batching/forming batching/prefetch batching/shared acks copies execution+requests+on_demand+memory claims batching/read_set batching/replica read write forward batching/start durability ranges replies permission admission search commit fence entrance held_back transaction turn batching own_writes",
    ),
    ("ring", "placement layout objections succession reconciler"),
    ("samples", "layouts"),
    (
        "server",
        "huge_pages warm_up give_back machine_memory open_files audit_log table owner panics threads http settings log disk_key data_dir client demo shell sidecar top transfer recover clone start cli",
    ),
    ("raft", "voters log message raft"),
    (
        "raft-host",
        "clock holds step group coordinated message load sizes watch_index metrics generations waiters wake_ups host store job queues replica+shard admin forward transactions fill poll backup watch splitter unsafe_recovery reachability node_heartbeats receive supervise shards",
    ),
    ("slipring", ""),
    ("accounts", "vocabulary glob rights passwords selector tokens users gates logins caller accounts"),
    (
        "security",
        "small_file validity pem_files pinned secret authority tls client_authority certificate token credentials issued local client_tls",
    ),
    (
        "service",
        "varint cell order cell/sloppy losers query bundle codec redis key_event keyspace ledger contract cells",
    ),
    (
        "sim",
        "bin history journal plan violation check network pure report workload guest host ledger shrink world operator supervisor faults recovery run time forming drills conversion pairs kit fields limits channels strong transactions collections swaps availability logs federation merging one_client sloppy blobs hunt",
    ),
    (
        "storage",
        "files ballast disk_space engine faults journal lock machine_memory fields lsm_files memory open_files private seal sealed_file format_numbers error format meta_check meta_file mark meta packed spaces watched disk+old_formats migration data_dir",
    ),
    (
        "tasks",
        "block_in_place brief_wait coarse_sleep company let_others_run lock log_limit boxed opaque incidents tasks",
    ),
    ("telemetry", "incident messages collector variables config connection delivery spans metrics export"),
    ("transport", "cluster_link identity incident keepalive link transport streams tcp p2p tls"),
    (
        "wire",
        "frame greeting backup batch claim handoff inspect usage publish purge reply request sorted message order question status",
    ),
    (
        "xtask",
        "tally steps shell tools workspace build git patches crates edges flaky fuzz processes tidy circles web clients+e2e histories kube sources mutants sbom package book modules subjects release small_program lint apps install soak simulation step suite parts full changed runs",
    ),
];

/// Fails if a module is not listed, or uses one that comes after it.
pub(crate) fn check() -> Result<()> {
    let mut wrong = Vec::new();
    for Crate { name, folder, .. } in crates::all()? {
        match MODULES.iter().find(|(known, _)| *known == name) {
            Some((_, order)) => wrong.extend(faults(&name, order, &imports(&folder.join("src"))?)),
            None => wrong.push(format!("{name}: list its modules in modules.rs")),
        }
    }
    wrong.sort();
    if wrong.is_empty() { Ok(()) } else { bail!("modules:\n  {}", wrong.join("\n  ")) }
}

fn faults(name: &str, order: &str, imports: &Imports) -> Vec<String> {
    let rank = |module: &str| order.split(' ').position(|group| group.split('+').any(|one| one == module));
    let unit = |module: &[String]| {
        let file = module.get(..2).map(|path| path.join("/")).filter(|file| rank(file).is_some());
        file.or_else(|| module.first().cloned())
    };
    let edges: BTreeSet<(String, String)> = imports
        .iter()
        .filter(|(from, _)| from.last().is_none_or(|file| file != "tests"))
        .flat_map(|(from, targets)| targets.iter().map(move |to| (from, to)))
        .filter_map(|(from, to)| Some((unit(from)?, unit(to)?)))
        .filter(|(from, to)| from != to)
        .collect();
    let unlisted = imports.keys().filter_map(|module| module.first()).filter(|module| rank(module).is_none());
    let unlisted: BTreeSet<&String> = unlisted.collect();
    let unlisted = unlisted.into_iter().map(|module| format!("{name}: {module} is not in modules.rs"));
    let upward = edges.iter().filter(|(from, to)| rank(from) < rank(to));
    let upward = upward.map(|(from, to)| format!("{name}: {from} must not use {to}, which comes after it"));
    unlisted.chain(upward).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn module_uses_only_modules_before_it() {
        let module = |path: &str| path.split('/').map(str::to_owned).collect::<Vec<_>>();
        let edge = |from: &str, to: &str| (module(from), BTreeSet::from([module(to)]));
        let imports = |edges: Vec<_>| edges.into_iter().collect::<Imports>();
        let good =
            imports(vec![edge("b/part", "a"), edge("c", "d"), edge("d", "c/part"), edge("a", "a/part")]);
        assert_eq!(faults("x", "a b c+d", &good), Vec::<String>::new());
        let bad = faults("x", "a b", &imports(vec![edge("a", "b"), edge("z", "a")]));
        let [unlisted, upward, below] = bad.as_slice() else { panic!("{bad:?}") };
        assert_eq!(unlisted, "x: z is not in modules.rs");
        assert_eq!(upward, "x: a must not use b, which comes after it");
        assert_eq!(
            below, "x: z must not use a, which comes after it",
            "a module that is not listed is below all"
        );
    }
}
