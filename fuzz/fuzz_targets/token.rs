//! Any text is a token, which survives its own encoding, or an error. Any bytes are a certificate that is refused.
#![no_main]

mod seeds;

use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use slipring_model::{AuthorityId, ClusterId};
use slipring_security::{Authority, NODE_NAME, Secret, Token, check, node_of};

const NOW: Duration = Duration::from_secs(1_800_000_000);

fn examples() -> Vec<Vec<u8>> {
    let cluster = Some((ClusterId([2; 16]), AuthorityId([3; 32])));
    let tokens =
        [cluster, None].map(|cluster| Token { secret: Secret([1; 32]), cluster }.to_string().into_bytes());
    let authority = Authority::from_seed(&Secret([4; 32]));
    let chain = authority.certify(&Secret([5; 32]), &[NODE_NAME], NOW).expect("a valid name");
    tokens.into_iter().chain(chain.iter().map(|certificate| certificate.to_vec())).collect()
}

fuzz_target!(init: seeds::plant(examples()), |bytes: &[u8]| {
    if let Ok(token) = String::from_utf8_lossy(bytes).parse::<Token>() {
        assert_eq!(token.to_string().parse(), Ok(token));
    }
    let certificate = bytes.into();
    let _ = node_of(&certificate);
    assert!(check(&[certificate.clone(), certificate], &[AuthorityId([3; 32])], NOW).is_err());
});
