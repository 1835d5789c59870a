//! Which clients hear of a changed key, and when.

use std::sync::Arc;

use super::super::Server;
use super::super::clients::Ends;
use super::super::listeners::Listening;
use super::*;
use crate::executor::effects::Digest;

const BUCKET: BucketId = BucketId(0);

fn key(text: &'static str) -> Key {
    (BUCKET, Bytes::from_static(text.as_bytes()))
}

struct Fixture {
    server: Arc<Server>,
    memory: ClientMemory,
}

impl Fixture {
    fn new() -> Self {
        let limits = slipring_node::ClientLimits::default();
        let catalogue = crate::commands::catalogue(&[]).expect("the built-in commands");
        let server = Arc::new(Server::new(
            (&limits, &Default::default(), Default::default()),
            catalogue,
            Some(Default::default()),
        ));
        Self { server, memory: ClientMemory::new(1_000_000) }
    }

    /// A client that tracks keys, with its id.
    fn client(&self, prefixes: &[&'static str]) -> (u64, Listening) {
        let registration =
            self.server.clients.register(Ends::from("a:1".to_owned())).expect("below the limit");
        registration.client.relabel(|label| label.is_resp3 = true);
        let listening = Listening::new(Arc::clone(&self.server), Arc::clone(&registration.client));
        let prefixes = prefixes.iter().copied().map(key).collect();
        self.server.tracking.add(listening.listener.clone(), &self.memory, prefixes, None);
        (registration.client.id, listening)
    }
}

/// The keys in the client's messages; `*` means all keys.
fn received(listening: &mut Listening) -> Vec<String> {
    let mut keys = Vec::new();
    while let Some(line) = listening.try_next() {
        let text = String::from_utf8(line.to_vec()).expect("text");
        let last = text.trim_end().rsplit("\r\n").next().expect("a line");
        keys.push(if last == "_" { "*".to_owned() } else { last.to_owned() });
    }
    keys
}

#[test]
fn client_gets_one_message_for_a_key_that_it_read() {
    let fixture = Fixture::new();
    let tracking = &fixture.server.tracking;
    let ((one, mut first), (_, mut second)) = (fixture.client(&[]), fixture.client(&[]));
    tracking.read(one, key("a"), Copies::OnlyHere);
    tracking.changed(BUCKET, b"b");
    tracking.changed(BucketId(1), b"a");
    tracking.changed(BUCKET, b"a");
    tracking.changed(BUCKET, b"a");
    assert_eq!((received(&mut first), received(&mut second)), (vec!["a".to_owned()], Vec::new()));
    assert_eq!(fixture.memory.bytes(), 0, "no key is tracked and no message waits");
}

#[test]
fn keys_are_invalidated_if_changes_may_be_missed() {
    let fixture = Fixture::new();
    let tracking = &fixture.server.tracking;
    let (id, mut client) = fixture.client(&[]);
    tracking.read(id, key("held"), Copies::OnlyHere);
    tracking.read(id, key("elsewhere"), Copies::Elsewhere);
    tracking.read(id, key("brief"), Copies::OnlyHere);
    tracking.expires(key("brief"), 500);
    assert!(tracking.sweep(499, true) && received(&mut client).is_empty());
    assert!(tracking.sweep(500, true));
    assert_eq!(received(&mut client), ["elsewhere", "brief"]);
    assert!(tracking.sweep(501, false));
    assert_eq!(received(&mut client), ["*"]);
    assert!(tracking.sweep(502, false) && received(&mut client).is_empty(), "no key is left to invalidate");
}

#[test]
fn client_with_prefixes_gets_messages_for_unread_keys() {
    let fixture = Fixture::new();
    let (_, mut client) = fixture.client(&["user:", "x"]);
    for changed in ["user:1", "other", "x", "use"] {
        fixture.server.tracking.changed(BUCKET, changed.as_bytes());
    }
    assert_eq!(received(&mut client), ["user:1", "x"]);
    assert!(fixture.server.tracking.sweep(0, false));
    assert_eq!(received(&mut client), ["*"], "any key may have changed");
}

#[test]
fn change_during_a_script_invalidates_the_key_that_it_read() {
    let fixture = Fixture::new();
    let tracking = &fixture.server.tracking;
    let (id, mut client) = fixture.client(&[]);
    tracking.changed(BUCKET, b"quiet");
    let since = tracking.change_count();
    tracking.changed(BUCKET, b"raced");
    tracking.has_read(id, key("quiet"), Copies::OnlyHere, since);
    tracking.has_read(id, key("raced"), Copies::OnlyHere, since);
    assert_eq!(received(&mut client), ["raced"]);
    tracking.changed(BUCKET, b"quiet");
    assert_eq!(received(&mut client), ["quiet"]);
}

#[test]
fn sweep_sends_the_broadcasts_of_a_writer_that_has_gone() {
    let fixture = Fixture::new();
    let tracking = &fixture.server.tracking;
    let (_, mut client) = fixture.client(&[""]);
    assert!(tracking.hold_broadcasts(77, [key("held"), key("unchanged")].into_iter(), true));
    tracking.changed(BUCKET, b"held");
    tracking.changed(BUCKET, b"other");
    tracking.release_broadcasts(78);
    assert_eq!(received(&mut client), ["other"]);
    tracking.sweep(0, true);
    assert_eq!(received(&mut client), ["held"]);
    assert_eq!(tracking.table.lock().held_back_bytes, 0);
}

#[test]
fn noloop_withholds_only_the_own_change() {
    // `w` begins the client's write, and `.` ends it. `r` is a read, `s` a script's read, and `t` a sweep.
    // The reply says that the write has left `X` or `Y`, has changed the key in another way (`C`), or surely has (`S`).
    // The copy stores `x`, `y`, or `p`, which has the digest of `x` and pages. `c` is a change without a header.
    for (steps, prefixes, messages) in [
        ("rwxS.", &[][..], 0),
        ("rwx.", &[], 1),
        ("rwS.x", &[], 1),
        ("wrxS.", &[], 1),
        ("wxS.", &["a"], 0),
        ("wxxS.", &["a"], 1),
        ("rwxXs.", &[], 0),
        ("wXs.x", &[], 0),
        ("wXs.xy", &[], 1),
        ("wXs.y", &[], 1),
        ("wxyXs.", &[], 1),
        ("wcXs.", &[], 1),
        ("rwX.p", &[], 0),
        ("wX.rp", &[], 1),
        ("wC.y", &["a"], 0),
        ("wCC.yy", &["a"], 1),
        ("wXY.xytt", &["a"], 0),
        ("wXY.ytt", &["a"], 0),
        ("wXY.xtt", &["a"], 1),
        ("wX.ttx", &["a"], 1),
        ("rwytt", &[], 1),
    ] {
        let fixture = Fixture::new();
        let (tracking, (id, mut client)) = (&fixture.server.tracking, fixture.client(prefixes));
        let digest = |step: char| Digest::of(&[u8::from(step.eq_ignore_ascii_case(&'y'))], None);
        for step in steps.chars() {
            match step {
                'w' => tracking.begin_own_write(id, BUCKET, b"a"),
                '.' => tracking.end_own_writes(id),
                'r' => tracking.read(id, key("a"), Copies::OnlyHere),
                's' => tracking.has_read(id, key("a"), Copies::OnlyHere, 0),
                't' => assert!(tracking.sweep(0, true)),
                'X' | 'Y' => tracking.expect_own_change(id, key("a"), Effect::Left(digest(step))),
                'C' => tracking.expect_own_change(id, key("a"), Effect::Changed),
                'S' => tracking.suppress_invalidation(id, key("a")),
                'c' => tracking.changed(BUCKET, b"a"),
                _ => {
                    let header = Stored { digest: digest(step), is_whole: step != 'p', expires_at: None };
                    tracking.stored(BUCKET, b"a", header);
                }
            }
        }
        assert_eq!(received(&mut client).len(), messages, "{steps}");
    }
}

#[test]
fn repeated_reads_of_a_key_use_no_more_memory() {
    let fixture = Fixture::new();
    let tracking = &fixture.server.tracking;
    let (id, _client) = fixture.client(&[]);
    for at_ms in 1..100 {
        tracking.read(id, key("a"), Copies::Elsewhere);
        tracking.expires(key("a"), at_ms);
        if at_ms % 2 == 0 {
            tracking.changed(BUCKET, b"a");
        }
    }
    let table = tracking.table.lock();
    assert_eq!((table.keys.len(), table.ends.len(), table.remote[0].len()), (1, 1, 1));
}

#[test]
fn table_is_empty_once_clients_have_left() {
    let fixture = Fixture::new();
    let tracking = &fixture.server.tracking;
    let (id, client) = fixture.client(&[]);
    tracking.read(id, key("a"), Copies::OnlyHere);
    drop(client);
    assert!(tracking.is_empty() && fixture.memory.bytes() == 0);
    assert!(!tracking.sweep(0, true), "no client tracks keys");
}

#[test]
fn full_memory_invalidates_all_keys() {
    let fixture = Fixture { memory: ClientMemory::new(3 * KEY_BYTES), ..Fixture::new() };
    let (id, mut client) = fixture.client(&[]);
    for name in ["a", "b", "c"] {
        fixture.server.tracking.read(id, key(name), Copies::OnlyHere);
    }
    assert_eq!(received(&mut client), ["*"]);
    fixture.server.tracking.changed(BUCKET, b"c");
    assert_eq!(received(&mut client), ["c"]);
}
