//! A distant target for backups: just enough of S3, in memory, with a delay before each reply. It checks no signature.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread::{sleep, spawn};
use std::time::Duration;

use anyhow::{Context, Result};
use parking_lot::Mutex;

pub(crate) const ADDRESS: &str = "s3://store/backups";
const BUCKET_PATH: &str = "/store/";
const ROUND_TRIP: Duration = Duration::from_millis(150);

type Objects = Mutex<BTreeMap<String, Vec<u8>>>;

/// Listens until the process ends. Returns the environment variables that lead a node to it.
pub(crate) fn start() -> Result<Vec<String>> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let endpoint = format!("http://{}", listener.local_addr()?);
    let objects = Arc::<Objects>::default();
    spawn(move || {
        while let Ok((caller, _)) = listener.accept() {
            let objects = Arc::clone(&objects);
            // A node repeats a request that has failed.
            spawn(move || drop(serve(caller, &objects)));
        }
    });
    let key = ["AWS_ACCESS_KEY_ID=bench", "AWS_SECRET_ACCESS_KEY=bench"].map(str::to_owned);
    Ok([format!("AWS_ENDPOINT_URL_S3={endpoint}")].into_iter().chain(key).collect())
}

/// Answers the only request of a connection.
fn serve(mut caller: TcpStream, objects: &Objects) -> Result<()> {
    let mut reader = BufReader::new(&caller);
    let mut lines = reader.by_ref().lines();
    let request = lines.next().context("no request")??;
    let mut length = 0;
    for line in lines.map_while(Result::ok).take_while(|line| !line.is_empty()) {
        if let Some(number) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = number.trim().parse()?;
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body)?;
    // One round trip opens the connection, and one carries the request.
    sleep(2 * ROUND_TRIP);
    let (status, reply) = answer(&request, body, &mut objects.lock()).context("no request of S3")?;
    let head = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", reply.len());
    Ok(caller.write_all(&[head.as_bytes(), &reply].concat())?)
}

fn answer(
    request: &str,
    body: Vec<u8>,
    objects: &mut BTreeMap<String, Vec<u8>>,
) -> Option<(&'static str, Vec<u8>)> {
    let mut words = request.split(' ');
    let method = words.next()?;
    let (name, query) = words.next()?.strip_prefix(BUCKET_PATH)?.split_once('?')?;
    let reply = match method {
        "PUT" => {
            objects.insert(name.to_owned(), body);
            Vec::new()
        }
        "DELETE" => {
            objects.remove(name);
            Vec::new()
        }
        _ if name.is_empty() => {
            let prefix = query.split('&').find_map(|pair| pair.strip_prefix("prefix="))?.replace("%2F", "/");
            let mut list = "<ListBucketResult xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">".to_owned();
            for (name, bytes) in objects.iter().filter(|(name, _)| name.starts_with(&prefix)) {
                list.push_str(&format!(
                    "<Contents><Key>{name}</Key><Size>{}</Size><ETag>0</ETag>\
                     <LastModified>1970-01-01T00:00:00Z</LastModified></Contents>",
                    bytes.len()
                ));
            }
            (list + "</ListBucketResult>").into_bytes()
        }
        _ => match objects.get(name) {
            Some(bytes) => bytes.clone(),
            None => return Some(("404 Not Found", b"<Error><Code>NoSuchKey</Code></Error>".to_vec())),
        },
    };
    Some(("200 OK", reply))
}
