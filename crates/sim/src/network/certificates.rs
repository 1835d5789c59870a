//! Certificates on the simulated network. There is no TLS, but the nodes sign and check real certificates.
//!
//! The checks have the order of the real handshake. Certificates use the clock of the machine. They are valid for months and
//! appear in no frame, so runs still repeat.

use std::time::SystemTime;

use slipring_security::{Credentials, Distrust, Examined};

use super::{Life, Network, State};

impl Network {
    /// Makes the process of a host show its key without the authority. Open connections stay.
    pub(crate) fn uncertify(&self, host: usize) {
        if let Some(life) = &mut self.state.lock().port(host).life {
            life.is_uncertified = true;
        }
    }

    /// Whether the node of a host accepts the certificate of these credentials.
    pub(crate) fn trusts(&self, host: usize, other: &Credentials) -> bool {
        let state = self.state.lock();
        state.life(host).is_some_and(|life| examine(&life.credentials, other, false).distrust.is_none())
    }
}

impl State {
    /// Whether two hosts accept each other's certificates.
    pub(super) fn trust_each_other(&self, a: usize, b: usize) -> bool {
        let Some((a, b)) = self.protected(a, b) else { return true };
        a.examine(b).distrust.is_none() && b.examine(a).distrust.is_none()
    }

    /// Checks whether one host may ask another one a question.
    pub(super) fn check_question(&self, from: usize, to: usize) -> Result<(), Distrust> {
        let Some((asker, answerer)) = self.protected(from, to) else { return Ok(()) };
        let examined = asker.examine(answerer);
        asker.credentials.check_guest(&examined, None)?;
        let token = asker.credentials.token().filter(|_| examined.distrust.is_none());
        answerer.credentials.check_guest(&answerer.examine(asker), token.map(|token| &token.secret))
    }

    /// The processes of two hosts, if both run and their cluster has certificates.
    fn protected(&self, a: usize, b: usize) -> Option<(&Life, &Life)> {
        self.life(a).zip(self.life(b)).filter(|(life, _)| life.credentials.token().is_some())
    }

    fn life(&self, host: usize) -> Option<&Life> {
        self.ports.get(host)?.life.as_ref()
    }
}

impl Life {
    fn examine(&self, other: &Self) -> Examined {
        examine(&self.credentials, &other.credentials, other.is_uncertified)
    }
}

fn examine(by: &Credentials, other: &Credentials, is_uncertified: bool) -> Examined {
    let mut chain = other.certificate(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()).cert.clone();
    if is_uncertified {
        chain.truncate(1);
    }
    by.examine(&chain).expect("the certificate has the key of a node")
}
