//! A real etcd that demands TLS, a client's certificate or a password.

use std::process::Command;

use slipring_discovery::{Discovery, Sources};
use tempfile::TempDir;

use crate::announced::announced;
use crate::etcd::Etcd;
use crate::expect::{expect, sources};
use crate::log::Log;
use crate::process::text;

const PASSWORD: &str = "hush & hush";

/// Two authorities, `ca` and `stranger`, and the certificates `server` and `client` from the first one.
struct Files(TempDir);

impl Files {
    fn new() -> Self {
        let files = Self(tempfile::tempdir().expect("a folder"));
        let signed =
            "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1";
        for (name, more) in [("ca", ""), ("stranger", ""), ("server", signed), ("client", signed)] {
            let line = format!(
                "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /O={name} \
                 -keyout {name}.key -out {name}.crt {more}"
            );
            let done = Command::new("openssl").args(line.split_whitespace()).current_dir(&files.0).output();
            let done = done.expect("openssl");
            assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
        }
        files
    }

    fn path(&self, name: &str) -> String {
        text(&self.0.path().join(name)).to_owned()
    }

    fn write(&self, name: &str, content: &str) -> String {
        std::fs::write(self.path(name), content).expect("it is written");
        self.path(name)
    }

    fn server_flags(&self) -> Vec<String> {
        vec![
            format!("--cert-file={}", self.path("server.crt")),
            format!("--key-file={}", self.path("server.key")),
        ]
    }
}

/// Creates the user `root`, and makes the server demand a login. `url` is the start of the server's URLs.
fn demand_login(url: &str, password: &str, curl_flags: &[&str]) {
    for (method, body) in [
        ("user/add", format!(r#"{{"name":"root","password":"{password}"}}"#)),
        ("role/add", r#"{"name":"root"}"#.to_owned()),
        ("user/grant", r#"{"user":"root","role":"root"}"#.to_owned()),
        ("enable", "{}".to_owned()),
    ] {
        let url = format!("{url}/v3/auth/{method}");
        let done =
            Command::new("curl").args(["-sSf", "-d", &body, &url]).args(curl_flags).output().expect("curl");
        assert!(done.status.success(), "{method}: {}", String::from_utf8_lossy(&done.stderr));
    }
}

/// Announces, watches and withdraws an address.
async fn use_source(source: &str) {
    let watcher = sources(source);
    expect(&watcher, &[]).await;
    let node = announced(source, "10.0.0.1:1");
    expect(&watcher, &["10.0.0.1:1"]).await;
    node.withdraw().await;
    expect(&watcher, &[]).await;
}

/// Waits until a source has failed with these words.
async fn expect_refusal(log: &Log, source: &str, words: &str) {
    let refused = sources(source);
    assert!(refused.candidates().await.is_empty());
    log.expect_failure(&[source, words]).await;
}

#[tokio::test]
async fn both_sides_prove_themselves_by_certificates() {
    let (files, log) = (Files::new(), Log::keep());
    let demand = ["--client-cert-auth".to_owned(), format!("--trusted-ca-file={}", files.path("ca.crt"))];
    let etcd = Etcd::with_tls([files.server_flags(), demand.to_vec()].concat());
    let own = format!("cert={}&key={}", files.path("client.crt"), files.path("client.key"));
    let source = |options: String| etcd.source(&format!("ring?{options}"));
    use_source(&source(format!("ca={}&{own}", files.path("ca.crt")))).await;
    expect_refusal(&log, &source(format!("ca={}&{own}", files.path("stranger.crt"))), "UnknownIssuer").await;
}

#[tokio::test]
async fn password_is_read_again_and_is_never_logged() {
    let (files, log) = (Files::new(), Log::keep());
    let (etcd, authority) = (Etcd::with_tls(files.server_flags()), files.path("ca.crt"));
    let path = files.write("password", "hush, but wrong");
    let source = etcd.source(&format!("ring?ca={authority}&user=root&password-file={path}"));
    // The server needs no login yet.
    use_source(&source).await;
    demand_login(&format!("https://127.0.0.1:{}", etcd.port), PASSWORD, &["--cacert", &authority]);

    let node = announced(&source, "10.0.0.2:1");
    assert!(node.candidates().await.is_empty());
    log.expect_failure(&["authentication failed"]).await;
    files.write("password", &format!("\u{feff}{PASSWORD}\r\n"));
    expect(&node, &["10.0.0.2:1"]).await;
    node.withdraw().await;
    use_source(&source).await;
    assert!(!log.failures().concat().contains("hush") && !node.places().concat().contains("hush"));
}

#[tokio::test]
async fn password_may_be_in_a_variable() {
    let (etcd, log) = (Etcd::start(), Log::keep());
    // A test cannot set a variable safely, so it uses one that Cargo sets.
    demand_login(&format!("http://127.0.0.1:{}", etcd.port), env!("CARGO_PKG_NAME"), &[]);
    use_source(&etcd.source("ring?user=root&password-env=CARGO_PKG_NAME")).await;
    expect_refusal(&log, &etcd.source("ring"), "user name is empty").await;
}

#[test]
fn wrong_options_are_refused_at_the_start() {
    let files = Files::new();
    let (empty, missing) = (files.write("empty", "\n"), files.path("missing"));
    for (options, advice) in [
        (format!("ca={empty}"), "has no certificate"),
        (format!("cert={}", files.path("client.crt")), "need each other"),
        ("user=root".to_owned(), "either password-file= or password-env="),
        (format!("password-file={empty}"), "needs user="),
        (format!("user=root&password-file={empty}"), "has no password"),
        (format!("user=root&password-file={missing}"), "cannot read the password from the file"),
        (
            "user=root&password-env=NO_SUCH_PASSWORD".to_owned(),
            "the variable NO_SUCH_PASSWORD: it is not set",
        ),
    ] {
        let error =
            Sources::read(&[format!("etcd://127.0.0.1:1/ring?{options}")], None).err().expect("refused");
        assert!(error.to_string().contains(advice), "{error}");
    }
}
