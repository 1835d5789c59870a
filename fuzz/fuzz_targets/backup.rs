//! Any bytes are a manifest or a file of a backup with records in order, or an error.
#![no_main]

mod seeds;

use libfuzzer_sys::fuzz_target;
use slipring_backup::fuzzing::{examples, read};

/// A profile, and the replies of a metadata service and of STS.
const CREDENTIALS: [&str; 3] = [
    "[profile a]\naws_access_key_id = 'b' ; c\ns3 =\n  endpoint_url = d\n",
    r#"{"AccessKeyId":"a","SecretAccessKey":"b","Token":"c","Expiration":"2030-01-01T00:00:00+00:00"}"#,
    "<AccessKeyId>a</AccessKeyId><SecretAccessKey>b</SecretAccessKey><Expiration>2030-01-01T00:00:00Z</Expiration>",
];

fuzz_target!(init: seeds::plant(examples().into_iter().chain(CREDENTIALS.map(Vec::from))), |bytes: &[u8]| {
    let _ = read(bytes);
});
